//! What the program that mounts the API needs in order to recognise users.

use super::Etcd;
use crate::node::Denied;
use crate::passwords;
use std::time::Duration;
use synod_kv::{Action, AuthError, Identity, Kv};
use synod_log::Handle;

/// After this, the client is better off with another node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// A user who is refused waits this long for a change that another node has made. Prometheus waits for ten seconds.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// What a user presents to a route outside this API.
pub enum Credential {
    /// A name and its password.
    Password {
        /// The user.
        name: String,
        /// The password as it was typed.
        password: String,
    },
    /// The token of an earlier login.
    Session(String),
    /// The user that a client certificate names.
    Certificate(Identity),
}

impl Credential {
    /// `None` unless the text has the form of a user's session token.
    pub fn session(token: &str) -> Option<Self> {
        passwords::claim(token).map(|_| Self::Session(token.to_owned()))
    }
}

impl Etcd {
    /// Whether users and roles are enforced, as far as this node has applied the log.
    pub fn enforces_roles(&self) -> bool {
        let log = self.0.shared.log.get();
        log.is_some_and(|log| log.shared.read_local(|kv| kv.auth().is_enabled()))
    }

    /// Who a user's session token claims to be. `None` for any other text.
    pub fn claim(token: &str) -> Option<Identity> {
        Some(match passwords::claim(token)? {
            Identity::Session { name, verifier } => Identity::Login { name, verifier },
            claim => claim,
        })
    }

    /// Checks a claim against this node's applied state. Each request checks it again when it reads or writes.
    pub fn check_session(&self, claim: &Identity) -> Result<(), Denied> {
        let log = self.0.shared.readable_log().ok_or(Denied::NotReady)?;
        log.shared
            .read_local(|kv| kv.auth().check_user(claim))
            .map_err(|_| Denied::InvalidToken)
    }

    /// Like [`Self::check_session`], once this node knows every session that another may have issued.
    pub async fn confirm_session(&self, claim: &Identity) -> Result<(), Denied> {
        let log = self.0.shared.readable_log().ok_or(Denied::NotReady)?;
        log.shared
            .read_barrier(None, CATCH_UP_TIMEOUT)
            .await
            .map_err(|_| Denied::NotReady)?;
        self.check_session(claim)
    }
}

/// Users of the routes outside this API. These checks need no quorum. Only permissions need a node that has caught up.
impl Etcd {
    /// Whether the credential names a user, as far as that shows without hashing or waiting.
    pub fn is_known(&self, credential: &Credential) -> bool {
        let user = match credential {
            Credential::Password { .. } => None,
            Credential::Session(token) => Self::claim(token),
            Credential::Certificate(user) => Some(user.clone()),
        };
        user.zip(self.0.shared.log.get())
            .is_some_and(|(user, log)| {
                log.shared
                    .read_local(|kv| kv.auth().check_user(&user).is_ok())
            })
    }

    /// The user, if it may do this. A missing permission is [`Denied::Forbidden`].
    pub async fn admit_user(
        &self,
        credential: &Credential,
        action: Action<'_>,
    ) -> Result<Identity, Denied> {
        let shared = &self.0.shared;
        let log = &shared.log.get().ok_or(Denied::NotReady)?.shared;
        if !matches!(action, Action::AsUser) {
            shared.readable_log().ok_or(Denied::NotReady)?;
        }
        match self.check_credential(log, credential, action).await {
            Err(Denied::BadPassword | Denied::InvalidToken | Denied::Forbidden(_)) => {}
            decided => return decided,
        }
        shared.readable_log().ok_or(Denied::NotReady)?;
        log.read_barrier(None, RECHECK_TIMEOUT).await.ok();
        self.check_credential(log, credential, action).await
    }

    async fn check_credential(
        &self,
        log: &Handle<Kv>,
        credential: &Credential,
        action: Action<'_>,
    ) -> Result<Identity, Denied> {
        let shared = &self.0.shared;
        let user = match credential {
            // A node that is catching up may not have applied `auth enable` yet, without which a certificate opens everything.
            Credential::Certificate(_)
                if shared.readable_log().is_none() && !self.enforces_roles() =>
            {
                return Err(Denied::NotReady);
            }
            Credential::Certificate(user) => Some(user.clone()),
            Credential::Session(token) => Self::claim(token),
            Credential::Password { name, password } => {
                let stored = log.read_local(|kv| kv.auth().stored_password(name).copied());
                let stored = stored.ok_or(Denied::BadPassword)?;
                let checking = shared.passwords.log_in(name, password.clone(), stored);
                let checked = tokio::time::timeout(shared.settings.request_timeout, checking).await;
                let token = checked
                    .ok()
                    .and_then(Result::ok)
                    .ok_or(Denied::TooManyRequests)?;
                Self::claim(&token.ok_or(Denied::BadPassword)?)
            }
        };
        let user = user.ok_or(Denied::InvalidToken)?;
        match log.read_local(|kv| kv.authorize(&user, action)) {
            Ok(()) => Ok(user),
            Err(synod_kv::Error::Auth(AuthError::InvalidToken)) => Err(Denied::InvalidToken),
            Err(why) => Err(Denied::Forbidden(why.message().to_owned())),
        }
    }
}
