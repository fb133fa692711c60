//! Strict signing: a voter signs one growing history, also across restarts and snapshots.
//!
//! Two majorities of an even number of voters share two of them, and so an honest one. All signed checkpoints between
//! two cold starts therefore lie on one history. `docs/design/compromised-node.md` has the argument.

use super::{Inner, Log};
use crate::checkpoints::{Applied, Recent};
use crate::fencing::Refusal;
use crate::format::audit::{Audit, CountColdStart, Finding, Memory};
use crate::format::level::FeatureLevel;
use crate::runtime;
use crate::util::lock;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;
use synod_wire::{SessionPublic, Term, Token};

const INTERVAL: Duration = Duration::from_millis(200);
const WRITE_WITHIN: Duration = Duration::from_secs(2);
/// The log lags behind the chain, so this many earlier lists of voters still count.
const LISTS_MAX: usize = 64;

pub(super) const UNCONFIRMED: &str = "too few other voters have confirmed this node's log since it started. Start \
    or replace the missing voters. If all are running below feature level 3, run synod upgrade";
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
    /// The confirmation of another new session counts only once the log has counted a cold start.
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
    lists: VecDeque<BTreeMap<Token, SessionPublic>>,
    /// The number of installed snapshots, and the cold starts at the first entry since then that lists this session.
    listed_at: Option<(u64, u64)>,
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
        if self.waived == Some(rule) {
            return false;
        }
        true
    }

    pub(super) fn see(&mut self, voters: BTreeMap<Token, SessionPublic>) {
        if self.lists.back() != Some(&voters) {
            if self.lists.len() == LISTS_MAX {
                self.lists.pop_front();
            }
            self.lists.push_back(voters);
        }
    }

    /// This node may sign the entry if its memory is intact. After an error it may not even confirm it to others.
    pub(super) fn check(&self, recent: &Recent, entry: &Applied) -> Result<Memory, &'static str> {
        let voters = || entry.epoch.voters.iter().map(|it| (&it.token, &it.session));
        if self.enforces(Rule::VoterList) && !self.lists.iter().rev().any(|list| voters().eq(list))
        {
            return Err(UNSEEN);
        }
        match self.signs_from {
            None if self.enforces(Rule::Restart) => Ok(Memory::Lost),
            Some(from) if entry.checkpoint().size < from => {
                Err("the entry precedes this session's confirmation")
            }
            _ if recent.unproved.is_some() && self.enforces(Rule::Snapshot) => Err(UNPROVED),
            Some(_) | None => Ok(Memory::Intact),
        }
    }
}

impl Log {
    /// Turns on strict signing. Call it once, before [`Self::sign_with`], with the contract's term at this session's
    /// registration.
    pub fn sign_strictly(&self, registered_term: Term) {
        *lock(&self.0.strict) = Some(Strict {
            // Nothing can have been signed before the first election.
            signs_from: (registered_term == Term(0)).then_some(0),
            ..Strict::default()
        });
        runtime::spawn(run(Arc::downgrade(&self.0)));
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
        if self.signs_strictly() && self.0.log_state(|state| state.cold_starts) == entry.0 {
            self.append(vec![Ok(entry.encode())], WRITE_WITHIN)
                .await
                .remove(0)?;
            tracing::warn!(
                "counted a cold start, because too few voters remember what they have signed"
            );
        }
        Ok(())
    }

    /// Asks the other voters whether they have this node's newest checkpoint. It lists this session, so no earlier
    /// session of this node signs anything that extends it.
    async fn confirm_session(&self) -> Option<()> {
        let (log, recent) = (&self.0, &self.0.out.applied.checkpoints);
        let session = log.signing_keys().ok()?.session.public();
        let (installs, first, size) = {
            let recent = lock(recent);
            let first = recent.iter().find(|it| it.lists(log.token, session))?;
            (
                recent.installs,
                first.checkpoint(),
                recent.newest()?.checkpoint().size,
            )
        };
        let (entry, _) = log.own_entry(size).ok()?;
        let own = entry.checkpoint();
        let is_counted = {
            let mut strict = lock(&log.strict);
            let strict = strict.as_mut()?;
            strict.listed_at.take_if(|(at, _)| *at != installs);
            let (_, before) = *strict
                .listed_at
                .get_or_insert((installs, first.cold_starts));
            own.cold_starts > before || !strict.enforces(Rule::ColdStart)
        };
        let voters: Vec<Token> = entry.epoch.voters.iter().map(|it| it.token).collect();
        let others = voters.len() - 1;
        let needed = confirmations_needed(voters.len());
        let answers = log.audit(voters, &Audit::Checkpoint(size)).await;
        let [intact, lost] = [Memory::Intact, Memory::Lost].map(|wanted| {
            let agrees = |it: &Finding| matches!(it, Finding::Checkpoint(found, memory) if **found == own && *memory == wanted);
            answers.iter().filter(|(_, it)| agrees(it)).count()
        });
        if intact >= needed || is_counted && intact + lost >= needed {
            let is_current = lock(recent).accept(installs);
            if is_current {
                lock(&log.strict).as_mut()?.signs_from = Some(size);
                tracing::info!(
                    size,
                    "the other voters have confirmed this node's log, so it signs checkpoints"
                );
            }
        } else if intact + lost >= needed && others - lost < needed {
            // Waiting for the silent voters would not help.
            let entry = CountColdStart(own.cold_starts);
            match log.out.fence.read(|state| state.leader)? {
                leader if leader == log.token => self.count_cold_start(entry).await.ok()?,
                leader => drop(log.audit(vec![leader], &Audit::CountColdStart(entry)).await),
            }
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
            lock(&self.0.strict).as_mut()?.signs_from = None;
        }
        (found == Ok(root) && lock(recent).accept(installs)).then_some(())
    }
}

/// As many other voters as a majority has, or all of them.
fn confirmations_needed(voters: usize) -> usize {
    voters.saturating_sub(1).min(voters / 2 + 1)
}

/// Runs until the log is closed or dropped.
async fn run(log: Weak<Inner>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(log) = log.upgrade().filter(|log| !*log.closed.borrow()) else {
            return;
        };
        let is_confirmed = lock(&log.strict).as_mut().is_some_and(|strict| {
            strict.see(log.out.fence.voter_keys());
            strict.signs_from.is_some()
        });
        match is_confirmed {
            true => Log(log).prove_snapshot().await,
            false => Log(log).confirm_session().await,
        };
    }
}
