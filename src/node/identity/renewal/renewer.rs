//! The background task that renews the registration. It takes the quotes and sends the transactions that [`Renewal`]
//! asks for. The driver learns the new expiry from the chain.

use super::{Effect, Event, Renewal};
use crate::clock::unix_seconds;
use crate::identity::attester::{AttestError, Attester};
use crate::identity::boot::{block_for_quote, view_from};
use crate::observe::alerts::{Alert, Notifier};
use crate::observe::messages::Severity;
use crate::observe::metrics::Metrics;
use crate::observe::status::SharedStatus;
use futures_util::future::{BoxFuture, FutureExt, pending};
use std::sync::Arc;
use std::time::Duration;
use synod_chain::{Chain, ChainError, Wallet};
use synod_wire::{ChainView, Incarnation, Member, Token};

/// [`Renewal`] counts whole seconds.
const TICK: Duration = Duration::from_millis(500);

pub(crate) struct Renewer {
    pub token: Token,
    pub incarnation: Incarnation,
    pub attester: Arc<Attester>,
    pub chain: Chain,
    pub wallet: Arc<Wallet>,
    pub notifier: Arc<Notifier>,
    pub status: Arc<SharedStatus>,
    pub metrics: Arc<Metrics>,
}

enum Failed {
    Transient(String),
    /// Only a new registration helps.
    Permanent(String),
}

impl From<ChainError> for Failed {
    fn from(why: ChainError) -> Self {
        match &why {
            ChainError::Reverted { reason, .. }
                if reason.starts_with("Expired") || reason.starts_with("IncarnationWrong") =>
            {
                Self::Permanent(why.to_string())
            }
            _ => Self::Transient(why.to_string()),
        }
    }
}

impl From<AttestError> for Failed {
    fn from(why: AttestError) -> Self {
        Self::Transient(why.to_string())
    }
}

/// A revert comes from an endpoint's gas estimate, which may be wrong. It is not final while the contract lists the
/// registration as valid.
fn confirmed(why: Failed, listed: Option<&Member>, now: u64) -> Failed {
    match why {
        Failed::Permanent(why) if listed.is_some_and(|member| member.expires_at > now) => {
            Failed::Transient(why)
        }
        why => why,
    }
}

impl Renewer {
    /// Returns only when the node must register again, with the reason.
    pub(crate) async fn run(self, registered_until: u64) -> String {
        let mut renewal = Renewal::new(self.now(), registered_until);
        self.metrics.evidence_until(registered_until);
        let mut in_flight: Option<BoxFuture<'_, Event>> = None;
        loop {
            renewal.handle(self.now(), Event::Tick);
            while let Some(effect) = renewal.poll() {
                match effect {
                    Effect::Renew => in_flight = Some(self.attempt(renewal.until()).boxed()),
                    Effect::Warn(text) | Effect::Expired(text) => {
                        self.notifier.report(self.token, Severity::Warn, &text);
                        self.notifier.alert(Alert::AttestationExpires, &text);
                    }
                    Effect::Recovered(text) => {
                        self.notifier.report(self.token, Severity::Info, &text)
                    }
                    Effect::BootAnew(why) => {
                        return format!(
                            "the registration of token {} (incarnation {}) has ended and cannot be renewed ({why}); \
                         this node must register again",
                            self.token, self.incarnation
                        );
                    }
                }
            }
            let attempt = async {
                match in_flight.as_mut() {
                    Some(attempt) => attempt.await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = tokio::time::sleep(TICK) => {}
                event = attempt => {
                    in_flight = None;
                    renewal.handle(self.now(), event);
                }
            }
        }
    }

    /// Expiry is judged by block time: whichever clock is ahead counts.
    fn now(&self) -> u64 {
        let block = self
            .status
            .update(|status| status.view.as_ref().map(|view| view.block.time));
        block.unwrap_or(0).max(unix_seconds())
    }

    async fn attempt(&self, until: u64) -> Event {
        let outcome = self.renew(until).await;
        self.metrics.renewal(outcome.is_ok());
        match outcome {
            Ok(until) => {
                self.metrics.evidence_until(until);
                Event::Renewed { until }
            }
            Err(Failed::Transient(why)) => {
                tracing::info!("cannot renew the registration: {why}");
                Event::Failed { why }
            }
            Err(Failed::Permanent(why)) => Event::Ended { why },
        }
    }

    /// Returns the new expiry.
    async fn renew(&self, until: u64) -> Result<u64, Failed> {
        let member = self.look(0).await?;
        // A transaction may be mined although its receipt was lost.
        if member.expires_at > until && self.settle(&member) {
            return Ok(member.expires_at);
        }
        let block = block_for_quote(&self.chain).await?;
        let lifetime = self.chain.max_lifetime_s().await?;
        let held = self.attester.for_block(block, lifetime).await?;
        if held.expires_at <= member.expires_at {
            return Err(Failed::Transient(format!(
                "new evidence would not extend the registration: it expires at {}, and the new evidence at {}. The \
                 collateral or the policy's max_age_s sets this limit; give the node newer collateral",
                member.expires_at, held.expires_at
            )));
        }
        let (token, incarnation, hash) = (self.token, self.incarnation, held.hash);
        let renew = self
            .chain
            .renew(&self.wallet, token, incarnation, hash, held.expires_at);
        let sent = match renew.await {
            Ok(sent) => sent,
            Err(why) => {
                // Without a view, nothing confirms that the registration has ended.
                let Ok(view) = self.chain.view().await else {
                    return Err(Failed::Transient(why.to_string()));
                };
                return match self.listed(&view) {
                    Some(member) if member.evidence_hash == held.hash && self.settle(member) => {
                        Ok(member.expires_at)
                    }
                    listed => Err(confirmed(why.into(), listed, self.now())),
                };
            }
        };
        let member = self.look(sent.block).await?;
        if !self.settle(&member) {
            return Err(Failed::Transient(format!(
                "expected evidence {} on the contract, found {}",
                held.hash, member.evidence_hash
            )));
        }
        Ok(member.expires_at)
    }

    fn listed<'a>(&self, view: &'a ChainView) -> Option<&'a Member> {
        let member = view.member(self.token);
        member.filter(|member| member.incarnation == self.incarnation)
    }

    /// The registration of this boot, as the contract has it at `block` or later.
    async fn look(&self, block: u64) -> Result<Member, Failed> {
        let view = view_from(&self.chain, block).await?;
        match self.listed(&view).cloned() {
            Some(member) => Ok(member),
            // the driver sees the same and says who took over
            None => Err(Failed::Transient(format!(
                "token {} has no registration of incarnation {} any more",
                self.token, self.incarnation
            ))),
        }
    }

    /// Serves the evidence that the contract lists from now on. False if it is not from this process.
    fn settle(&self, member: &Member) -> bool {
        let Some(held) = self.attester.adopt(member.evidence_hash) else {
            return false;
        };
        let shown = self.attester.shown(&held.verdict);
        self.status.update(|status| status.attestation = shown);
        tracing::info!(evidence = %held.hash, until = member.expires_at, "the registration is renewed");
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::member;

    #[test]
    fn expiry_error_is_not_final_while_the_contract_lists_the_registration() {
        let listed = Member {
            expires_at: 20,
            ..member(Token(1), 1)
        };
        let ends = |listed, now| {
            let why = Failed::Permanent("Expired".to_owned());
            matches!(confirmed(why, listed, now), Failed::Permanent(_))
        };
        assert!(!ends(Some(&listed), 19));
        assert!(ends(Some(&listed), 20), "its time is over");
        assert!(ends(None, 19), "another boot has taken over");
    }
}
