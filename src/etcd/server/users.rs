//! What the program that mounts the API needs in order to recognise users.

use super::Etcd;
use crate::node::Denied;
use crate::passwords;
use std::time::Duration;
use synod_kv::Identity;

/// After this, the client is better off with another node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

impl Etcd {
    /// Whether users and roles are enforced, as far as this node has applied the log.
    pub fn enforces_roles(&self) -> bool {
        let log = self.0.shared.log.get();
        log.is_some_and(|log| log.shared.read_local(|kv| kv.auth().is_enabled()))
    }

    /// Who a user's session token claims to be. `None` for any other text.
    pub fn claim(token: &str) -> Option<Identity> {
        passwords::claim(token)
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
