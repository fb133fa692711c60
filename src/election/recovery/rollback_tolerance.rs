//! Rollback tolerance: how many votes a cold start needs when some restarted voters may have stale disks.
//!
//! Every acknowledged write is on a majority of the voters. A ballot is given only for a log that is at least as new as
//! the signer's own. So the winner has every acknowledged write if each majority contains a signer whose log can be
//! trusted. The rule is checked for the voter sets in the candidate's log: a later set would have been committed by a
//! majority of these, and the trusted signer among them would have refused.
//!
//! A damaged disk is known to be stale. It uses up the tolerance, and is never trusted.
//!
//! The winner then needs the Raft vote of every signer, because a signer's promise can end and a stale disk can have
//! forgotten a Raft term.

use crate::view::View;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use synod_wire::{Token, message::Voice};

/// The number of restarted voters whose disks may be stale without any acknowledged write being lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RollbackTolerance {
    /// One disk, or none while the cluster has a single voter.
    #[default]
    Default,
    /// This many disks.
    Disks(u32),
    /// No disk is trusted after a restart, so a cold start needs the owners.
    All,
}

impl fmt::Display for RollbackTolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("1"),
            Self::Disks(disks) => disks.fmt(f),
            Self::All => f.write_str("all"),
        }
    }
}

/// Who has signed a ballot, and in which capacity.
pub(crate) type Votes = BTreeMap<Token, Voice>;

/// Whether the signer is recovering, and its owner has decided nothing.
pub(crate) fn is_by_disk(voice: Voice) -> bool {
    match voice {
        Voice::Disk | Voice::Damaged => true,
        Voice::Full | Voice::Owner => false,
    }
}

impl RollbackTolerance {
    pub(crate) const NONE: Self = Self::Disks(0);

    /// Whether every majority of `voters` contains a signer whose log can be trusted.
    pub(super) fn covers(self, voters: &BTreeSet<Token>, votes: &Votes) -> bool {
        let stale_max = match self {
            Self::Default => 1,
            Self::Disks(disks) => usize::try_from(disks).unwrap_or(usize::MAX),
            Self::All => usize::MAX,
        };
        let voices = voters.iter().filter_map(|token| votes.get(token));
        let count = |voice| voices.clone().filter(|it| **it == voice).count();
        let (by_disk, damaged) = (count(Voice::Disk), count(Voice::Damaged));
        let trusted = voices.count() - (by_disk + damaged).min(stale_max).max(damaged);
        trusted >= voters.len().div_ceil(2)
    }

    pub(super) fn covers_raft_voters(self, view: &View, votes: &Votes) -> bool {
        let tolerance = self.in_force(view);
        match view.raft.voters.as_slice() {
            [] => tolerance.covers(&view.seats(), votes),
            sets => sets.iter().all(|set| tolerance.covers(set, votes)),
        }
    }

    /// The rule is waived if an owner has accepted a loss, and the contract's quorum is reached without any disk.
    pub(crate) fn is_met(self, view: &View, votes: &Votes) -> bool {
        let trusted = votes.iter().filter(|(_, voice)| !is_by_disk(**voice));
        let trusted = trusted.filter(|(it, _)| view.may_elect(**it)).count();
        let has_owner = votes.values().any(|voice| *voice == Voice::Owner);
        has_owner && view.is_contract_quorum(trusted) || self.covers_raft_voters(view, votes)
    }

    pub(crate) fn in_force(self, view: &View) -> Self {
        match self {
            Self::Default => Self::Disks((view.all_voters().len() > 1).into()),
            Self::Disks(_) | Self::All => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries every choice of stale disks and every majority. The signers are numbered in the order of `counts`.
    fn is_safe(voters: u32, [full, by_disk, damaged]: [u32; 3], stale_max: u32) -> bool {
        let first = |count: u32| (1_u32 << count) - 1;
        let (undamaged, subsets) = (first(full + by_disk), || 0..1_u32 << voters);
        let may_be_stale = undamaged & !first(full);
        let mut stale = subsets().filter(|set| {
            set & !may_be_stale == 0 && set.count_ones() <= stale_max.saturating_sub(damaged)
        });
        stale.all(|stale| {
            let mut majorities = subsets().filter(|set| 2 * set.count_ones() > voters);
            majorities.all(|majority| majority & undamaged & !stale != 0)
        })
    }

    #[test]
    fn votes_suffice_exactly_when_every_majority_has_a_trusted_signer() {
        for voters in 1..=7 {
            let set: BTreeSet<Token> = (0..voters).map(|id| Token(id.into())).collect();
            for (signers, stale_max) in (0..=voters).flat_map(|n| (0..=3).map(move |m| (n, m))) {
                let splits = (0..=signers).flat_map(|n| (0..=signers - n).map(move |m| (n, m)));
                for (full, damaged) in splits {
                    let counts = [full, signers - full - damaged, damaged];
                    let kinds = [Voice::Full, Voice::Disk, Voice::Damaged]
                        .into_iter()
                        .zip(counts);
                    let voices = kinds.flat_map(|(voice, count)| (0..count).map(move |_| voice));
                    let votes = set.iter().copied().zip(voices).collect();
                    assert_eq!(
                        RollbackTolerance::Disks(stale_max).covers(&set, &votes),
                        is_safe(voters, counts, stale_max),
                        "{voters} voters, signers {counts:?}, tolerance {stale_max}"
                    );
                }
            }
        }
    }
}
