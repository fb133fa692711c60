//! Keeps a running node registered. It renews the registration, and registers a new session key once that has expired.
//! The driver decides whether the node may continue under the new key.

use crate::clock::unix_seconds;
use crate::config::Config;
use crate::contract::watcher::PollControl;
use crate::driver::commands::CommandQueue;
use crate::http::NodeBackend;
use crate::identity::adoption::Adoption;
use crate::identity::boot::{self, BootError, Identity};
use crate::identity::renewal::Renewer;
use crate::identity::session::{NextSession, PendingSession};
use crate::observe::alerts::Alert;
use crate::observe::messages::Severity;
use crate::observe::metrics::Metrics;
use crate::observe::status::{SharedStatus, waiting};
use crate::observe::webhook::Signer;
use rand_core::{OsRng, RngCore};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use synod_chain::Chain;
use synod_election::must_reregister;
use synod_log::Log;
use synod_net::links::Links;
use synod_replica::Backoff;
use synod_wire::{ChainView, Member, SessionKey, SessionPublic};
use tokio::sync::{oneshot, watch};
use zeroize::Zeroizing;

/// Between two looks at the driver's view, which cost no request.
const TICK: Duration = Duration::from_millis(250);
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// An attempt takes a quote and about 30 requests.
const PAUSE_MAX: Duration = Duration::from_secs(120);

pub(super) struct Registrar {
    pub config: Arc<Config>,
    pub identity: Arc<Identity>,
    pub chain: Chain,
    pub adoption: Arc<Adoption>,
    pub status: Arc<SharedStatus>,
    pub metrics: Arc<Metrics>,
    pub commands: Arc<CommandQueue>,
    pub polls: Arc<PollControl>,
    pub users: KeyUsers,
}

/// Everything outside the driver that signs with the session key.
#[derive(Clone)]
pub(super) struct KeyUsers {
    pub log: Log,
    pub links: Links,
    pub backend: Arc<NodeBackend>,
    pub webhook: watch::Sender<Signer>,
}

pub(super) fn sign_log_with(log: &Log, key: Arc<SessionKey>) {
    let mut note_seed = Zeroizing::new([0; 32]);
    OsRng.fill_bytes(&mut *note_seed);
    log.replace_keys(key, &note_seed);
}

impl Registrar {
    /// Returns only if no key can be generated.
    pub(super) async fn run(
        self,
        mut own: Member,
        pending: PendingSession,
    ) -> Result<Infallible, BootError> {
        loop {
            let key = Arc::new(boot::fresh_session()?);
            let (next, (done, activated)) = (key.public(), oneshot::channel());
            let (users, attester) = (self.users.clone(), self.identity.attester.clone());
            pending.set(NextSession {
                key: key.clone(),
                activate: Box::new(move |member| {
                    attester.set_session(member.session);
                    attester.adopt(member.evidence_hash);
                    sign_log_with(&users.log, key.clone());
                    users.links.set_session(member.incarnation, key.clone());
                    users.backend.session.set(key.clone());
                    users.webhook.send_replace((member.incarnation, key));
                    drop(done.send(member.clone()));
                }),
            });
            own = tokio::select! {
                Ok(member) = activated => member,
                never = self.maintain(own, next) => match never {},
            };
        }
    }

    /// Renews `own` while it lasts, and then replaces it with `next`.
    async fn maintain(&self, mut own: Member, next: SessionPublic) -> Infallible {
        let backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            // The renewer pauses for minutes during an outage, so the driver usually sees the chain return first.
            tokio::select! {
                why = self.renewer(&own).run(own.expires_at) => tracing::info!("{why}"),
                () = self.until_expired(&own) => {}
            }
            own = loop {
                match self.attempt(&own, next).await {
                    Ok(Some(renewed)) => break renewed,
                    Ok(None) => backoff.pause().await,
                    Err(why) => {
                        self.warn(&why.to_string());
                        tokio::select! {
                            () = backoff.pause() => {}
                            () = boot::until_funded(&self.config, &self.identity, &self.chain, &why) => {}
                        }
                    }
                }
            };
            backoff.pause().await;
        }
    }

    async fn until_expired(&self, own: &Member) {
        let shows_it =
            |view: &ChainView| must_reregister(view, own.token, own.session, view.block.time);
        while !self
            .status
            .look(|status| status.view.as_ref().is_some_and(shows_it))
        {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Returns the old registration if it turns out to be valid.
    async fn attempt(
        &self,
        own: &Member,
        next: SessionPublic,
    ) -> Result<Option<Member>, BootError> {
        let Self {
            config,
            identity,
            chain,
            status,
            adoption,
            ..
        } = self;
        let view = chain.view().await?;
        // A chain that mines on demand dates its next block by the clock.
        if !must_reregister(
            &view,
            own.token,
            own.session,
            view.block.time.max(unix_seconds()),
        ) {
            self.polls.ask();
            return Ok(view
                .member(own.token)
                .filter(|m| m.session == own.session)
                .cloned());
        }
        if !self.commands.is_leaving() {
            match boot::register_again(config, identity, chain, status, adoption, next).await? {
                Some(missing) => self.warn(&waiting(missing).0),
                None => self.polls.ask(),
            }
        }
        Ok(None)
    }

    fn warn(&self, why: &str) {
        let text =
            format!("the registration has expired, and this node cannot register again yet: {why}");
        let notifier = &self.commands.notifier;
        notifier.report(self.config.token, Severity::Warn, &text);
        notifier.alert(Alert::AttestationExpires, &text);
    }

    fn renewer(&self, own: &Member) -> Renewer {
        Renewer {
            token: own.token,
            incarnation: own.incarnation,
            attester: self.identity.attester.clone(),
            chain: self.chain.clone(),
            wallet: self.identity.wallet.clone(),
            notifier: self.commands.notifier.clone(),
            status: self.status.clone(),
            metrics: self.metrics.clone(),
        }
    }
}
