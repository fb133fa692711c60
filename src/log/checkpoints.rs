//! This node's own checkpoints of its most recent entries. Apply stores only a root and a time for each entry. The
//! other fields change with control entries, so consecutive entries share them.

use crate::format::level::FeatureLevel;
use crate::state::LogState;
use std::collections::VecDeque;
use std::sync::Arc;
use synod_proof::{Checkpoint, Signature, Voter};
use synod_wire::{Hash, SessionPublic, Token};

/// A node can sign this many of its newest entries.
pub(crate) const RECENT_MAX: usize = 1_024;

/// A session that was last confirmed more lists ago needs witnesses.
const LISTINGS_MAX: usize = 64;

/// A run of entries with the same voters.
pub(crate) struct Listing {
    /// The size at its first entry that this node has applied.
    pub size: u64,
    /// The cold starts at that entry, or at the last snapshot that this node has installed.
    pub cold_starts: u64,
    pub voters: Vec<Voter>,
}

/// A run of entries with the same voters, cold starts and recoveries.
pub(crate) struct Epoch {
    /// The checkpoint at its first entry that this node has applied.
    pub first: Checkpoint,
    pub voters: Vec<Voter>,
    /// The size of its [`Listing`].
    pub listed_at: u64,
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
        Some(Self {
            listed_at: first.size,
            first,
            voters,
        })
    }

    fn continues(&self, earlier: &Self) -> bool {
        let key = |it: &Checkpoint| (it.voters_hash, it.cold_starts, it.recoveries);
        key(&self.first) == key(&earlier.first)
    }
}

/// One applied entry.
#[derive(Clone)]
pub(crate) struct Applied {
    pub epoch: Arc<Epoch>,
    size: u64,
    root: Hash,
    time_ms: u64,
    /// This node's signature, so that peers cannot make it sign more often than it applies entries.
    pub signature: Option<[u8; 64]>,
    /// The signatures from a round that this node has run. They can convict a voter that also signed another history.
    pub cosignatures: Vec<Signature>,
}

impl Applied {
    pub(crate) fn lists(&self, token: Token, session: SessionPublic) -> bool {
        self.epoch
            .voters
            .iter()
            .any(|it| (it.token, it.session) == (token, session))
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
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
pub(crate) struct Recent {
    entries: VecDeque<Applied>,
    /// No size is recorded twice, so no leader can make this session contradict itself.
    highest: u64,
    /// The number of snapshots that have replaced the state.
    pub installs: u64,
    /// The size and root before a snapshot, until the log is known to extend them.
    pub unproved: Option<(u64, Hash)>,
    /// Oldest first. No listing since `listings_from` is missing.
    listings: VecDeque<Listing>,
    listings_from: u64,
}

impl Recent {
    /// Records the state after an entry. `is_control` says that the entry may have changed the voters or the term.
    pub(crate) fn applied(&mut self, state: &LogState, root: Hash, is_control: bool) {
        if state.applied_index <= self.highest {
            return;
        }
        self.highest = state.applied_index;
        let epoch = match self.entries.back().map(|last| Arc::clone(&last.epoch)) {
            Some(current) if !is_control => current,
            current => {
                let Some(new) = Epoch::of(state, root) else {
                    return;
                };
                let current = current.filter(|current| new.continues(current));
                current.unwrap_or_else(|| {
                    let listed_at = self.list(&new);
                    Arc::new(Epoch { listed_at, ..new })
                })
            }
        };
        if self.entries.len() == RECENT_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back(Applied {
            epoch,
            size: state.applied_index,
            root,
            time_ms: state.log_time_ms,
            signature: None,
            cosignatures: Vec::new(),
        });
    }

    /// Records the voters of a new epoch, and returns the size at which they began.
    fn list(&mut self, epoch: &Epoch) -> u64 {
        let Checkpoint {
            size, cold_starts, ..
        } = epoch.first;
        let follows_snapshot = self.entries.is_empty() && self.installs > 0;
        if let Some(same) = self
            .listings
            .back_mut()
            .filter(|it| it.voters == epoch.voters)
        {
            if follows_snapshot {
                same.cold_starts = cold_starts;
            }
            return same.size;
        }
        if follows_snapshot || self.listings.len() == LISTINGS_MAX {
            self.listings.clear();
            self.listings_from = size;
        }
        let voters = epoch.voters.clone();
        self.listings.push_back(Listing {
            size,
            cold_starts,
            voters,
        });
        size
    }

    pub(crate) fn listing(&self) -> Option<&Listing> {
        self.listings.back()
    }

    /// The lists of voters from the one that began at this size, without the newest. `None` if some are unknown.
    pub(crate) fn lists_since(&self, size: u64) -> Option<Vec<Vec<Voter>>> {
        let earlier = self.listings.iter().rev().skip(1);
        let lists = earlier
            .filter(|it| it.size >= size)
            .map(|it| it.voters.clone());
        (self.listings_from <= size).then(|| lists.collect())
    }

    /// A snapshot has replaced the state.
    pub(crate) fn installed(&mut self, state: &LogState) {
        self.unproved = self.unproved.or(self.newest().map(|it| (it.size, it.root)));
        self.installs += 1;
        self.entries.clear();
        self.applied(state, state.tree.root(), true);
    }

    /// Accepts the history that was checked after so many snapshots. Returns `false` if another has replaced it.
    pub(crate) fn accept(&mut self, installs: u64) -> bool {
        self.unproved.take_if(|_| self.installs == installs);
        self.installs == installs
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Applied> {
        self.entries.iter()
    }

    pub(crate) fn newest(&self) -> Option<&Applied> {
        self.entries.back()
    }

    pub(crate) fn at(&mut self, size: u64) -> Option<&mut Applied> {
        let position = self
            .entries
            .binary_search_by_key(&size, |it| it.size)
            .ok()?;
        self.entries.get_mut(position)
    }
}
