//! This node's own checkpoints of its most recent entries. Apply stores only a root and a time for each entry. The
//! other fields change with control entries, so consecutive entries share them.

use crate::format::level::FeatureLevel;
use crate::state::LogState;
use std::collections::VecDeque;
use std::sync::Arc;
use synod_proof::{Checkpoint, Voter};
use synod_wire::Hash;

/// A node can sign this many of its newest entries.
pub const RECENT_MAX: usize = 1_024;

/// A run of entries with the same voters, cold starts and recoveries.
pub struct Epoch {
    /// The checkpoint at its first entry that this node has applied.
    pub first: Checkpoint,
    pub voters: Vec<Voter>,
}

impl Epoch {
    /// `None` if the state has no checkpoint: below feature level 2, or before Genesis.
    fn of(state: &LogState, root: Hash) -> Option<Self> {
        if state.level < FeatureLevel::V2 {
            return None;
        }
        let voters = state.voters();
        let first = Checkpoint {
            cluster: state.cluster?,
            log_id: state.log_id?,
            size: state.applied_index,
            root,
            voters_hash: Voter::hash(&voters),
            cold_starts: state.cold_starts,
            recoveries: state.recoveries,
            recovery_term: state.recovery_term(),
            time_ms: state.log_time_ms,
        };
        Some(Self { first, voters })
    }

    fn continues(&self, earlier: &Self) -> bool {
        let key = |it: &Checkpoint| (it.voters_hash, it.cold_starts, it.recoveries);
        key(&self.first) == key(&earlier.first)
    }
}

/// One applied entry.
#[derive(Clone)]
pub struct Applied {
    pub epoch: Arc<Epoch>,
    size: u64,
    root: Hash,
    time_ms: u64,
    /// This node's signature, so that peers cannot make it sign more often than it applies entries.
    pub signature: Option<[u8; 64]>,
}

impl Applied {
    pub fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            size: self.size,
            root: self.root,
            time_ms: self.time_ms,
            ..self.epoch.first
        }
    }
}

/// The newest entries, oldest first.
#[derive(Default)]
pub struct Recent(VecDeque<Applied>);

impl Recent {
    /// Records the state after an entry. `is_control` says that the entry may have changed the voters or the term.
    pub fn applied(&mut self, state: &LogState, root: Hash, is_control: bool) {
        let epoch = match self.0.back().map(|last| Arc::clone(&last.epoch)) {
            Some(current) if !is_control => current,
            current => {
                let Some(new) = Epoch::of(state, root) else {
                    return;
                };
                let current = current.filter(|current| new.continues(current));
                current.unwrap_or_else(|| Arc::new(new))
            }
        };
        if self.0.len() == RECENT_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Applied {
            epoch,
            size: state.applied_index,
            root,
            time_ms: state.log_time_ms,
            signature: None,
        });
    }

    /// A snapshot has replaced the state.
    pub fn installed(&mut self, state: &LogState) {
        self.0.clear();
        self.applied(state, state.tree.root(), true);
    }

    pub fn newest(&self) -> Option<&Applied> {
        self.0.back()
    }

    pub fn at(&mut self, size: u64) -> Option<&mut Applied> {
        let position = self.0.binary_search_by_key(&size, |it| it.size).ok()?;
        self.0.get_mut(position)
    }
}
