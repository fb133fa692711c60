//! Verifies each signer's evidence against the caller's policy, and caches the verdicts.
//!
//! The collateral must be valid by this machine's clock, which its host controls. A host that turns the clock back can
//! pass off expired collateral, and only the policy's `min_evaluation_number` prevents that. No answer's freshness
//! depends on the clock.

mod following;

use crate::config::Config;
use crate::error::Error;
use crate::lock;
use crate::transport::{Node, Transport};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use synod_attest::Document;
use synod_attest::policy::follow::Boot;
use synod_proof::{SignedCheckpoint, VOTERS_MAX, Voter, strict};
use synod_receipt::{Signer, count_signers, distinct_instances, verify_signer};

#[derive(Default)]
pub(crate) struct Signers {
    /// Oldest first. It holds at most [`VOTERS_MAX`].
    admitted: Mutex<VecDeque<(Signer, Lifetime)>>,
    /// The contract's voters whose evidence a client that follows the cluster has asked for.
    met: Mutex<BTreeSet<Boot>>,
}

/// How long a verdict counts. It also ends by the monotonic clock, or a host that holds the wall clock back could keep
/// a processor or a release that the contract has removed.
struct Lifetime {
    /// In Unix seconds.
    period: Range<u64>,
    began: Instant,
}

impl Lifetime {
    fn includes(&self, now: u64) -> bool {
        let Range { start, end } = self.period;
        (start..end).contains(&now) && self.began.elapsed().as_secs() < end - start
    }
}

fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs()
}

/// Applies [`Config::survive_compromised_node`], for a contract with `current` voters and a checkpoint with `listed`.
fn check_tolerance<'a>(
    signers: impl IntoIterator<Item = &'a Signer>,
    current: usize,
    listed: usize,
    config: &Config,
) -> Result<(), String> {
    let describe = |it: &'a Signer| Some((&it.verdict.platform()?.ppid_hash, it.signs_strictly));
    match strict::check_signers(signers.into_iter().filter_map(describe), current, listed) {
        Err(why) if config.survive_compromised_node => Err(why.to_string()),
        Ok(()) | Err(_) => Ok(()),
    }
}

impl Signers {
    /// Returns the signers that count. It asks `node` for the evidence of each one that has no current verdict.
    pub(crate) async fn verify(
        &self,
        (voters, signed): (&[Voter], &SignedCheckpoint),
        transport: &Transport,
        node: &Node,
        config: &Config,
    ) -> Result<Vec<Signer>, Error> {
        let listed = signed.voters.len();
        if let Some(follower) = transport.follower() {
            let count = following::Count {
                signers: self,
                follower,
                transport,
                node,
                config,
                listed,
            };
            return count.verify(voters).await;
        }
        let (mut signers, now) = (Vec::new(), now());
        for voter in voters {
            signers.push(match self.cached(voter, now) {
                Some(signer) => signer,
                None => self.appraise(voter, transport, node, now).await?,
            });
        }
        let count = count_signers(&signers, voters.len(), &config.policy, config.signer_quorum);
        if count.has_quorum == Some(false) {
            return Err(Error::Untrusted(format!(
                "the number of processors among its signers is {}, which is below the policy's signer_quorum. Run \
                 synod doctor on a node",
                count.processors
            )));
        }
        // The other voters may sign again soon.
        check_tolerance(&signers, listed, listed, config).map_err(Error::Unavailable)?;
        match distinct_instances(&signers) {
            true => Ok(signers),
            false => Err(Error::Untrusted(
                "two of its signers run in one virtual machine".to_owned(),
            )),
        }
    }

    async fn appraise(
        &self,
        voter: &Voter,
        transport: &Transport,
        node: &Node,
        now: u64,
    ) -> Result<Signer, Error> {
        let body = transport.evidence(node, voter.token, voter.session).await?;
        let config = transport.config_for(&body, now).await?;
        self.admit(&body, voter, &config, now)
    }

    fn admit(
        &self,
        body: &[u8],
        voter: &Voter,
        config: &Config,
        now: u64,
    ) -> Result<Signer, Error> {
        let untrusted = |why: &dyn ToString| {
            let (token, why) = (voter.token, crate::transport::printable(&why.to_string()));
            Error::Untrusted(format!(
                "the evidence of node {token} fails: {why}. Check the policy with synod verify, and this machine's clock"
            ))
        };
        let document = Document::parse(body).map_err(|why| untrusted(&why))?;
        let policy = &config.policy;
        let signer = verify_signer(
            &document,
            voter,
            config.chain_id,
            config.contract,
            policy,
            now,
        );
        let platform = signer.verdict.platform();
        let platform = platform.filter(|_| signer.verdict.is_admissible());
        let platform = platform.ok_or_else(|| untrusted(&signer.verdict))?;
        let until = now.saturating_add(policy.verdict_lifetime_s);
        let mut cache = lock(&self.admitted);
        cache.retain(|(known, _)| known.session != voter.session);
        if cache.len() >= VOTERS_MAX {
            cache.pop_front();
        }
        let lifetime = Lifetime {
            period: signer.verified_at..until.min(platform.collateral_until),
            began: Instant::now(),
        };
        cache.push_back((signer.clone(), lifetime));
        Ok(signer)
    }

    fn cached(&self, voter: &Voter, now: u64) -> Option<Signer> {
        let is_current = |(signer, lifetime): &&(Signer, Lifetime)| {
            (signer.token, signer.session) == (voter.token, voter.session) && lifetime.includes(now)
        };
        let cache = lock(&self.admitted);
        cache
            .iter()
            .find(is_current)
            .map(|(signer, _)| signer.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_verdict_expires_while_the_wall_clock_stands_still() {
        let aged = |seconds| Lifetime {
            period: 1_000..1_010,
            began: Instant::now() - Duration::from_secs(seconds),
        };
        assert!(aged(0).includes(1_000) && !aged(10).includes(1_000));
        assert!(!aged(0).includes(999) && !aged(0).includes(1_010));
    }
}
