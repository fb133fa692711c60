//! Strict signing: a voter signs one growing history, also across restarts, snapshots and changes of the voters.
//!
//! Any two sets of signers that a client accepts share two voters, and so an honest one. All such checkpoints between two
//! cold starts therefore lie on one history. `docs/design/compromised-node.md` has the argument.

use super::{Inner, Log};
use crate::checkpoints::{Applied, Recent};
use crate::fencing::{Fence, Refusal};
use crate::format::audit::{Audit, CountColdStart, Finding, Memory};
use crate::format::level::FeatureLevel;
use crate::runtime;
use crate::util::lock;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;
use synod_proof::strict::{Claim, Past, confirmations_needed};
use synod_proof::{Checkpoint, Voter};
use synod_wire::{SessionPublic, Term, Token};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

const INTERVAL: Duration = Duration::from_millis(200);
/// The pause between two attempts to get confirmed while somebody waits for a signature.
const INTERVAL_MIN: Duration = Duration::from_millis(5);
const WRITE_WITHIN: Duration = Duration::from_secs(2);
/// How long a session waits for silent voters before it asks for a cold start, which stopped applications must approve.
const COLD_START_AFTER: Duration = Duration::from_secs(10);
/// The leader counts no cold start if a majority signs within this time.
const SIGN_WITHIN: Duration = Duration::from_millis(500);
/// The log lags behind the chain, so this many earlier lists of voters still count.
const LISTS_MAX: usize = 64;

pub(super) const UNCONFIRMED: &str = "too few other voters have confirmed this node's log since it started or the \
    voters changed. Start or replace the missing voters. If all are running below feature level 3, run synod upgrade";
const UNSEEN: &str = "the log's voters are not those that this node has seen on the chain";
const UNPROVED: &str = "this node has installed a snapshot, and has no proof yet that it extends the earlier log. If \
    this lasts after the Merkle leaves are fetched, the log has forked: restart this node";

/// The rules of strict signing. The simulation waives each in turn, to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    not(all(feature = "simulation", debug_assertions)),
    allow(unreachable_pub)
)]
pub enum Rule {
    /// A new session signs only after a quorum of the other voters has confirmed its log.
    Restart,
    /// A session that too few voters can confirm signs only once the log has counted a cold start.
    ColdStart,
    /// An installed snapshot must extend what this session had applied.
    Snapshot,
    /// The voters must be a list that this node has seen on the chain.
    VoterList,
}

#[derive(Default)]
pub(super) struct Strict {
    /// This session signs checkpoints from this size on.
    signs_from: Option<u64>,
    /// The size at which the list of voters began under which this session is confirmed.
    listed_at: u64,
    /// This session had been confirmed before it lost the proof of a snapshot.
    has_signed: bool,
    /// The lists that this node has seen on the chain.
    lists: VecDeque<BTreeMap<Token, SessionPublic>>,
    /// Since when only a cold start could have confirmed this session.
    stuck_since: Option<Instant>,
    wake: Arc<Notify>,
    #[cfg(all(feature = "simulation", debug_assertions))]
    waived: Option<Rule>,
}

impl Strict {
    #[cfg_attr(
        not(all(feature = "simulation", debug_assertions)),
        allow(unused_variables, clippy::unused_self)
    )]
    fn enforces(&self, rule: Rule) -> bool {
        #[cfg(all(feature = "simulation", debug_assertions))]
        return self.waived != Some(rule);
        #[cfg(not(all(feature = "simulation", debug_assertions)))]
        true
    }

    /// Asks for a confirmation at once.
    pub(super) fn hurry(&self) {
        self.wake.notify_one();
    }

    /// Records the contract's voters. Those before the first election may be too few to contain two honest ones.
    pub(super) fn see(&mut self, fence: &Fence) {
        let voters = fence.voter_keys();
        if self.lists.back() != Some(&voters) && fence.read(|it| it.term) != Term(0) {
            if self.lists.len() == LISTS_MAX {
                self.lists.pop_front();
            }
            self.lists.push_back(voters);
        }
    }

    /// This node may sign the entry if its memory is intact. After an error it may not even confirm it to others.
    pub(super) fn check(&self, recent: &Recent, entry: &Applied) -> Result<Memory, &'static str> {
        let is_seen = self
            .lists
            .iter()
            .rev()
            .any(|list| is_list(&entry.epoch.voters, list));
        if self.enforces(Rule::VoterList) && !is_seen {
            return Err(UNSEEN);
        }
        match self.signs_from {
            None if self.enforces(Rule::Restart) => Ok(Memory::Lost),
            Some(from) if entry.checkpoint().size < from => {
                Err("the entry precedes this session's confirmation")
            }
            _ if recent.unproved.is_some() && self.enforces(Rule::Snapshot) => Err(UNPROVED),
            Some(_) if entry.epoch.listed_at > self.listed_at => Ok(Memory::Earlier),
            Some(_) | None => Ok(Memory::Intact),
        }
    }
}

impl Log {
    /// Turns on strict signing. Call it once, before [`Self::sign_with`], with the contract's term at this session's
    /// registration.
    pub fn sign_strictly(&self, registered_term: Term) {
        let strict = Strict {
            // Nothing can have been signed before the first election.
            signs_from: (registered_term == Term(0)).then_some(0),
            ..Strict::default()
        };
        let wake = Arc::clone(&strict.wake);
        *lock(&self.0.strict) = Some(strict);
        runtime::spawn(run(Arc::downgrade(&self.0), wake));
    }

    /// Whether [`Self::sign_strictly`] was called.
    pub fn signs_strictly(&self) -> bool {
        lock(&self.0.strict).is_some()
    }

    /// Turns one rule off, so that the simulation can show that it is needed.
    #[cfg(all(feature = "simulation", debug_assertions))]
    pub fn waive(&self, rule: Option<Rule>) {
        if let Some(strict) = &mut *lock(&self.0.strict) {
            strict.waived = rule;
        }
    }

    pub(super) async fn count_cold_start(&self, entry: CountColdStart) -> Result<(), Refusal> {
        self.ensure_level(FeatureLevel::V3)
            .map_err(Refusal::NotDone)?;
        self.0.accepts_writes()?;
        let is_due =
            || self.signs_strictly() && self.0.log_state(|state| state.cold_starts) == entry.0;
        // The voter that asks may only lack a link to one of the others.
        let size = *self.0.out.applied.index.borrow();
        if is_due() && self.checkpoint(size, SIGN_WITHIN).await.is_err() && is_due() {
            self.append(vec![Ok(entry.encode())], WRITE_WITHIN)
                .await
                .remove(0)?;
            tracing::warn!(
                "counted a cold start, because too few voters remember what they have signed"
            );
        }
        Ok(())
    }

    /// Asks the other voters whether they have this node's newest checkpoint, unless it may sign that already.
    async fn confirm_session(&self) -> Option<()> {
        let (log, recent) = (&self.0, &self.0.out.applied.checkpoints);
        let (installs, size, counted_before) = {
            let recent = lock(recent);
            let size = recent.newest()?.checkpoint().size;
            (recent.installs, size, recent.listing()?.cold_starts)
        };
        let (entry, memory) = log.own_entry(size).ok()?;
        let (own, voters) = (entry.checkpoint(), &entry.epoch.voters);
        let (lists, has_signed, is_counted) = {
            let (strict, recent) = (lock(&log.strict), lock(recent));
            let strict = strict.as_ref().filter(|_| memory != Memory::Intact)?;
            recent
                .listing()
                .filter(|it| it.size == entry.epoch.listed_at)?;
            let is_counted = own.cold_starts > counted_before || !strict.enforces(Rule::ColdStart);
            (
                recent.lists_since(strict.listed_at),
                strict.has_signed,
                is_counted,
            )
        };
        let claim = Claim {
            own: *voters.iter().find(|it| it.token == log.token)?,
            voters,
            past: match (memory, &lists) {
                (Memory::Earlier, Some(lists)) => Past::Lists(lists),
                (Memory::Earlier, None) => Past::History,
                _ if has_signed => Past::Forgotten {
                    has_seen_later_list: !is_list(voters, &log.out.fence.voter_keys()),
                },
                _ => Past::Nothing,
            },
            has_anchor: self.contains_anchor(&own).await,
            is_counted,
        };
        let reports = self.reports(&claim, &own).await;
        if !claim.is_confirmed(&reports) {
            return self
                .ask_for_cold_start(&claim, &reports, own.cold_starts)
                .await;
        }
        let mut strict = lock(&log.strict);
        let strict = strict.as_mut().filter(|_| lock(recent).accept(installs))?;
        (strict.signs_from, strict.listed_at) = (Some(size), entry.epoch.listed_at);
        strict.stuck_since = None;
        if memory == Memory::Lost {
            tracing::info!(
                size,
                "the other voters have confirmed this node's log, so it signs checkpoints"
            );
        }
        Some(())
    }

    async fn contains_anchor(&self, own: &Checkpoint) -> bool {
        match self.0.out.fence.anchor() {
            None => false,
            Some(Some(it)) if own.recovery_term <= it.mined_in => {
                it.size <= own.size && self.root_at(it.size).await == Ok(it.root)
            }
            Some(_) => true,
        }
    }

    /// The other voters that have this checkpoint. It does not wait for more than the claim needs.
    async fn reports(&self, claim: &Claim<'_, Voter>, own: &Checkpoint) -> Vec<(Voter, Memory)> {
        let request = &Audit::Checkpoint(own.size);
        let ask = |it: Voter| async move { (it, self.0.audit(vec![it.token], request).await) };
        let mut answers = FuturesUnordered::from_iter(claim.voters.iter().copied().map(ask));
        let mut reports = Vec::new();
        while !claim.is_confirmed(&reports)
            && let Some((voter, answer)) = answers.next().await
        {
            if let [(_, Finding::Checkpoint(found, memory))] = &answer[..]
                && **found == *own
            {
                reports.push((voter, *memory));
            }
        }
        reports
    }

    async fn ask_for_cold_start(
        &self,
        claim: &Claim<'_, Voter>,
        reports: &[(Voter, Memory)],
        count: u64,
    ) -> Option<()> {
        let log = &self.0;
        let stuck_for = {
            let mut strict = lock(&log.strict);
            let since = &mut strict.as_mut()?.stuck_since;
            *since = claim
                .could_start_cold(reports)
                .then(|| since.unwrap_or_else(Instant::now));
            since.as_ref()?.elapsed()
        };
        let is_silent =
            |it: &&Voter| **it != claim.own && reports.iter().all(|(voter, _)| voter != *it);
        let silent = claim
            .voters
            .iter()
            .filter(is_silent)
            .map(|it| (*it, Memory::Intact));
        let may_wait = claim.is_confirmed(&as_if_confirmed(reports.iter().copied().chain(silent)));
        if may_wait && stuck_for < COLD_START_AFTER {
            return None;
        }
        let entry = CountColdStart(count);
        match log.out.fence.read(|state| state.leader)? {
            leader if leader == log.token => self.count_cold_start(entry).await.ok()?,
            leader => drop(log.audit(vec![leader], &Audit::CountColdStart(entry)).await),
        }
        Some(())
    }

    /// Checks that the log still has the root that it had before a snapshot.
    async fn prove_snapshot(&self) -> Option<()> {
        let recent = &self.0.out.applied.checkpoints;
        let (installs, (size, root)) = {
            let recent = lock(recent);
            (recent.installs, recent.newest().and(recent.unproved)?)
        };
        let found = match self.own_root_at(size).await {
            Ok(found) => Ok(found),
            Err(_) if self.feature_level() >= FeatureLevel::V3 => self.ask_for_root(size).await,
            Err(_) => return None,
        };
        // A quorum can replace the proof, as after a restart. The new checkpoints are larger than all signed ones.
        let needed = confirmations_needed(self.0.chain_voters().len());
        if found.is_err_and(|lacking| lacking >= needed)
            && size < self.0.out.snapshots.leaves.pruned()
        {
            tracing::info!(
                size,
                "the leaves at this node's earlier root are pruned, so the other voters have to confirm its log"
            );
            let mut strict = lock(&self.0.strict);
            let strict = strict.as_mut()?;
            (strict.signs_from, strict.has_signed) = (None, true);
        }
        (found == Ok(root) && lock(recent).accept(installs)).then_some(())
    }
}

fn is_list(voters: &[Voter], on_chain: &BTreeMap<Token, SessionPublic>) -> bool {
    voters
        .iter()
        .map(|it| (&it.token, &it.session))
        .eq(on_chain)
}

/// The reports once every voter that remembers its history is confirmed under the newest list.
fn as_if_confirmed(reports: impl Iterator<Item = (Voter, Memory)>) -> Vec<(Voter, Memory)> {
    let confirm = |(voter, memory)| match memory {
        Memory::Intact | Memory::Earlier => (voter, Memory::Intact),
        Memory::Lost => (voter, Memory::Lost),
    };
    reports.map(confirm).collect()
}

/// Runs until the log is closed or dropped.
async fn run(log: Weak<Inner>, wake: Arc<Notify>) {
    loop {
        sleep(INTERVAL_MIN).await;
        timeout(INTERVAL, wake.notified()).await.ok();
        let Some(log) = log.upgrade().filter(|log| !*log.closed.borrow()).map(Log) else {
            return;
        };
        let remembers = lock(&log.0.strict).as_mut().is_some_and(|strict| {
            strict.see(&log.0.out.fence);
            strict.signs_from.is_some()
        });
        if remembers {
            log.prove_snapshot().await;
        }
        log.confirm_session().await;
    }
}
