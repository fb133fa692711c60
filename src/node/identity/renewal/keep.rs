//! Does what [`Renewal`] says: quotes, transactions, lines for people. Runs beside the driver; the driver learns of a new
//! end as of everything else, by reading the chain.

use super::{Effect, Event, Renewal};
use crate::clock::wall_seconds;
use crate::identity::attester::{AttestError, Attester};
use crate::identity::boot::{block_for_quote, view_from};
use crate::observe::alerts::Alert;
use crate::observe::alerts::Notifier;
use crate::observe::metrics::Metrics;
use crate::observe::status::SharedStatus;
use futures_util::future::{BoxFuture, FutureExt, pending};
use std::sync::Arc;
use std::time::Duration;
use synod_chain::{Chain, ChainError, Wallet};
use synod_wire::{ChainView, Incarnation, Member, Token};

/// Between two looks at the clock. The machine counts seconds.
const TICK: Duration = Duration::from_millis(500);

/// Everything that renewing takes.
pub struct Renewer {
    /// Which token.
    pub token: Token,
    /// Of this boot.
    pub incarnation: Incarnation,
    /// Makes the evidence.
    pub attester: Arc<Attester>,
    /// The contract.
    pub chain: Chain,
    /// Pays.
    pub wallet: Arc<Wallet>,
    /// Hears the lines.
    pub notifier: Arc<Notifier>,
    /// Shows the verdict; knows the newest block.
    pub board: Arc<SharedStatus>,
    /// Counts, and shows the end.
    pub metrics: Arc<Metrics>,
}

/// Why a renewal did not come about.
enum Failed {
    /// It may next time.
    Now(String),
    /// Never for this boot.
    ForGood(String),
}

impl From<ChainError> for Failed {
    fn from(why: ChainError) -> Self {
        match &why {
            ChainError::Reverted { reason, .. }
                if reason.starts_with("Expired") || reason.starts_with("IncarnationWrong") =>
            {
                Self::ForGood(why.to_string())
            }
            _ => Self::Now(why.to_string()),
        }
    }
}

impl From<AttestError> for Failed {
    fn from(why: AttestError) -> Self {
        Self::Now(why.to_string())
    }
}

/// A transaction is refused by an endpoint's estimate, which may lie: what the contract lists has not ended before its time.
fn weighed(why: Failed, listed: Option<&Member>, now: u64) -> Failed {
    match why {
        Failed::ForGood(why) if listed.is_some_and(|member| member.expires_at > now) => {
            Failed::Now(why)
        }
        why => why,
    }
}

/// Keeps the registration of this boot alive. Ends only when a new boot is needed, and says why.
pub async fn keep(keeper: Renewer, registered_until: u64) -> String {
    let mut renewal = Renewal::new(keeper.now(), registered_until);
    keeper.metrics.evidence_until(registered_until);
    let mut under_way: Option<BoxFuture<'_, Event>> = None;
    loop {
        renewal.handle(keeper.now(), Event::Tick);
        while let Some(effect) = renewal.poll() {
            match effect {
                Effect::Renew => under_way = Some(keeper.attempt(renewal.until()).boxed()),
                Effect::Warn(text) | Effect::Expired(text) => {
                    tracing::warn!("{}", keeper.line(&text));
                    keeper.notifier.alert(Alert::AttestationExpires, &text);
                    keeper.notifier.say(keeper.line(&text));
                }
                Effect::Recovered(text) => {
                    tracing::info!("{}", keeper.line(&text));
                    keeper.notifier.say(keeper.line(&text));
                }
                Effect::BootAnew(why) => {
                    return format!(
                        "the registration of token {} (incarnation {}) has ended and cannot be renewed ({why}); \
                         restart this node to register again",
                        keeper.token, keeper.incarnation
                    );
                }
            }
        }
        let attempt = async {
            match under_way.as_mut() {
                Some(attempt) => attempt.await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = tokio::time::sleep(TICK) => {}
            event = attempt => {
                under_way = None;
                renewal.handle(keeper.now(), event);
            }
        }
    }
}

impl Renewer {
    /// Expiry is judged by block time: whichever clock is ahead counts.
    fn now(&self) -> u64 {
        let block = self
            .board
            .update(|facts| facts.view.as_ref().map(|view| view.block.time));
        block.unwrap_or(0).max(wall_seconds() as u64)
    }

    fn line(&self, text: &str) -> String {
        format!("Node {}: {text}", self.token)
    }

    async fn attempt(&self, until: u64) -> Event {
        let outcome = self.renew(until).await;
        self.metrics.renewal(outcome.is_ok());
        match outcome {
            Ok(until) => {
                self.metrics.evidence_until(until);
                Event::Renewed { until }
            }
            Err(Failed::Now(why)) => {
                tracing::info!("cannot renew the registration: {why}");
                Event::Failed { why }
            }
            Err(Failed::ForGood(why)) => Event::Ended { why },
        }
    }

    /// The new end.
    async fn renew(&self, until: u64) -> Result<u64, Failed> {
        let member = self.look(0).await?;
        // a transaction whose answer was lost may be mined all the same
        if member.expires_at > until && self.settle(&member) {
            return Ok(member.expires_at);
        }
        let block = block_for_quote(&self.chain).await?;
        let lifetime = self.chain.max_lifetime_s().await?;
        let held = self.attester.for_block(block, lifetime).await?;
        if held.expires_at <= member.expires_at {
            return Err(Failed::Now(format!(
                "new evidence would not extend the registration: it expires at {}, and the new evidence at {}. The \
                 collateral or the policy's max_age_s sets this limit; give the node newer collateral",
                member.expires_at, held.expires_at
            )));
        }
        let sent = self
            .chain
            .renew(
                &self.wallet,
                self.token,
                self.incarnation,
                held.hash,
                held.expires_at,
            )
            .await;
        let sent = match sent {
            Ok(sent) => sent,
            Err(why) => {
                // Without a view, nothing confirms that the registration has ended.
                let Ok(view) = self.chain.view().await else {
                    return Err(Failed::Now(why.to_string()));
                };
                return match self.listed(&view) {
                    Some(member) if member.evidence_hash == held.hash && self.settle(member) => {
                        Ok(member.expires_at)
                    }
                    listed => Err(weighed(why.into(), listed, self.now())),
                };
            }
        };
        let member = self.look(sent.block).await?;
        if !self.settle(&member) {
            return Err(Failed::Now(format!(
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
            None => Err(Failed::Now(format!(
                "token {} has no registration of incarnation {} any more",
                self.token, self.incarnation
            ))),
        }
    }

    /// The contract lists what this boot made: it is what others are shown from now on.
    fn settle(&self, member: &Member) -> bool {
        let Some(held) = self.attester.adopt(member.evidence_hash) else {
            return false;
        };
        let shown = self.attester.shown(&held.verdict);
        self.board.update(|facts| facts.attestation = shown);
        tracing::info!(evidence = %held.hash, until = member.expires_at, "the registration is renewed");
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::member;

    #[test]
    fn a_registration_that_the_contract_lists_is_not_over_because_somebody_says_so() {
        let listed = Member {
            expires_at: 20,
            ..member(Token(1), 1)
        };
        let ends = |listed, now| {
            let why = Failed::ForGood("Expired".to_owned());
            matches!(weighed(why, listed, now), Failed::ForGood(_))
        };
        assert!(!ends(Some(&listed), 19));
        assert!(ends(Some(&listed), 20), "its time is over");
        assert!(ends(None, 19), "another boot has taken over");
    }
}
