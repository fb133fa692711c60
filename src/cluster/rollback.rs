//! Rollback tolerance: how many votes a cold start needs when some restarted voters may have stale disks.
//!
//! Every acknowledged write is on a majority of the voters. A ballot is given only for a log that is at least as new as
//! the signer's own. So the winner has every acknowledged write if each majority contains a signer whose log can be
//! trusted. The rule is checked for the voter sets in the candidate's log: a later set would have been committed by a
//! majority of these, and the trusted signer among them would have refused.
//!
//! The winner then needs the Raft vote of every signer, because a signer's promise can end and a stale disk can have
//! forgotten a Raft term.

use crate::Cluster;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use synod_wire::message::Voice;
use synod_wire::{LogPosition, Term, Token};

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

/// A winner stands for the next term while it still tries to start its own, and a reorganisation can bring back an
/// earlier one.
const CANDIDACIES_MAX: usize = 16;

/// This node's latest candidacies.
#[derive(Debug, Default)]
pub(crate) struct Candidacies(BTreeMap<Term, Candidacy>);

#[derive(Debug, Default)]
pub(crate) struct Candidacy {
    /// Ballots were requested as a cold start at least once.
    pub is_cold: bool,
    /// The Raft votes that the last certificate needs in that case.
    pub signers: BTreeSet<Token>,
}

impl Candidacies {
    pub fn entry(&mut self, term: Term) -> &mut Candidacy {
        if self.0.len() >= CANDIDACIES_MAX && !self.0.contains_key(&term) {
            self.0.pop_first();
        }
        self.0.entry(term).or_default()
    }

    pub fn cold(&self, term: Term) -> Option<&Candidacy> {
        self.0.get(&term).filter(|candidacy| candidacy.is_cold)
    }
}

impl RollbackTolerance {
    pub(crate) const NONE: Self = Self::Disks(0);

    /// Whether every majority of `voters` contains a signer whose log can be trusted.
    fn covers(self, voters: &BTreeSet<Token>, votes: &Votes) -> bool {
        let stale_max = match self {
            Self::Default => 1,
            Self::Disks(disks) => usize::try_from(disks).unwrap_or(usize::MAX),
            Self::All => usize::MAX,
        };
        let voices = voters.iter().filter_map(|token| votes.get(token));
        let by_disk = voices.clone().filter(|it| **it == Voice::Disk).count();
        let trusted = voices.count() - by_disk.min(stale_max);
        trusted >= voters.len().div_ceil(2)
    }
}

impl Cluster {
    /// Call this before the first event.
    pub fn set_rollback_tolerance(&mut self, tolerance: RollbackTolerance) {
        self.tolerance = tolerance;
    }

    /// The tolerance in force for the present voters. Never [`RollbackTolerance::Default`].
    pub fn rollback_tolerance(&self) -> RollbackTolerance {
        match self.tolerance {
            RollbackTolerance::Default => {
                RollbackTolerance::Disks((self.all_voters().len() > 1).into())
            }
            fixed @ (RollbackTolerance::Disks(_) | RollbackTolerance::All) => fixed,
        }
    }

    /// Whether the candidate counts this ballot at all.
    pub(crate) fn counts_ballot(&self, from: Token, voice: Voice) -> bool {
        let trusts_disks = self.tolerance != RollbackTolerance::All || self.resumes();
        voice != Voice::Disk || trusts_disks && !self.has_stale_disk(from)
    }

    /// The voters whose Raft votes this node needs to start the term that it has won, even if a majority has voted for
    /// it. Empty unless it won a cold start.
    pub fn required_votes(&self) -> BTreeSet<Token> {
        // The log alone does not show that the term has begun, because its TermStart may predate a reorganisation.
        let is_starting = |term: &Term| self.announced != Some(*term);
        let term = self.won().filter(is_starting);
        let term = term.filter(|term| self.must_rule_out_loss(*term));
        let candidacy = term.and_then(|term| self.candidacies.cold(term));
        candidacy.map(|it| it.signers.clone()).unwrap_or_default()
    }

    /// The future [`Self::required_votes`] for a certificate with these votes. An ordinary certificate needs them too,
    /// because it can be mined after its candidate has asked again as a cold start.
    pub(crate) fn votes_to_require(&self, votes: &Votes) -> BTreeSet<Token> {
        let mut voters = self.log_voters();
        if self.resumes() {
            voters.clear();
        } else if self.suffice(votes) {
            voters.retain(|token| votes.contains_key(token));
        }
        voters
    }

    /// Whether these votes are enough to rule out a lost write.
    pub(crate) fn rules_out_loss(&self, term: Term, votes: &Votes) -> bool {
        !self.must_rule_out_loss(term) || self.resumes() || self.suffice(votes)
    }

    /// This applies to every candidate that has asked as a cold start in this term, even if all ballots that arrived
    /// are from unmuted voters. A muted voter whose ballot got lost still grants its Raft vote.
    pub(crate) fn must_rule_out_loss(&self, term: Term) -> bool {
        self.candidacies.cold(term).is_some()
            && self.rollback_tolerance() != RollbackTolerance::NONE
    }

    fn suffice(&self, votes: &Votes) -> bool {
        self.owners_decide(votes) || self.covers_log_voters(self.rollback_tolerance(), votes)
    }

    /// Predicts from heartbeats whether a candidate with this log could collect enough votes. A ballot for a hopeless
    /// candidate would only make its signer reject a leader that returns.
    pub(crate) fn cold_start_could_succeed(&self, position: LogPosition) -> bool {
        let mut votes = self.possible_votes();
        votes.retain(|token, _| self.position_of(*token) <= position);
        self.could_suffice(&votes)
    }

    /// The voter sets in this node's log may be stale, so the seats are an alternative.
    pub(crate) fn could_suffice(&self, votes: &Votes) -> bool {
        match self.rollback_tolerance() {
            RollbackTolerance::NONE => true,
            RollbackTolerance::All => false,
            tolerance @ (RollbackTolerance::Default | RollbackTolerance::Disks(_)) => {
                tolerance.covers(&self.voters(), votes) || self.covers_log_voters(tolerance, votes)
            }
        }
    }

    /// The votes of all voters that are present, if no owner steps in.
    pub(crate) fn possible_votes(&self) -> Votes {
        let present = self.all_voters().into_iter();
        let present = present.filter(|token| self.is_present(*token));
        let voice = |token| match self.speaks(token) {
            true => Voice::Full,
            false => Voice::Disk,
        };
        present.map(|token| (token, voice(token))).collect()
    }

    /// Whether a cold start could finish with the ballots of these voters alone.
    pub(crate) fn cold_start_could_finish_with(&self, signs: impl Fn(Token) -> bool) -> bool {
        let (tolerance, mut votes) = (self.rollback_tolerance(), self.possible_votes());
        votes.retain(|token, _| signs(*token));
        self.log_majority(|token| signs(token) || self.speaks(token))
            && (tolerance == RollbackTolerance::NONE || self.covers_log_voters(tolerance, &votes))
    }

    fn covers_log_voters(&self, tolerance: RollbackTolerance, votes: &Votes) -> bool {
        match self.engine.voters.as_slice() {
            [] => tolerance.covers(&self.voters(), votes),
            sets => sets.iter().all(|set| tolerance.covers(set, votes)),
        }
    }

    /// An owner has accepted a loss, and the contract's quorum is reached without any disk.
    fn owners_decide(&self, votes: &Votes) -> bool {
        let counts =
            |(token, voice): &(&Token, &Voice)| **voice != Voice::Disk && self.may_elect(**token);
        let quorum = self.chain.as_ref().map_or(u64::MAX, |view| view.quorum());
        votes.values().any(|voice| *voice == Voice::Owner)
            && votes.iter().filter(counts).count() as u64 >= quorum
    }

    /// This process has led the contract's newest term, so its log has every acknowledged write.
    pub(crate) fn resumes(&self) -> bool {
        let has_led = |term| self.engine.log_term == Some((term, self.me.token));
        self.mute.may_speak() && self.won().is_some_and(has_led)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries every choice of stale disks and every majority.
    fn is_safe(voters: u32, full: u32, by_disk: u32, stale_max: u32) -> bool {
        let (full, signers) = ((1_u32 << full) - 1, (1_u32 << (full + by_disk)) - 1);
        let subsets = || 0..1_u32 << voters;
        let mut stale =
            subsets().filter(|set| set & !(signers & !full) == 0 && set.count_ones() <= stale_max);
        stale.all(|stale| {
            let mut majorities = subsets().filter(|set| 2 * set.count_ones() > voters);
            majorities.all(|majority| majority & signers & !stale != 0)
        })
    }

    #[test]
    fn votes_suffice_exactly_when_every_majority_has_a_trusted_signer() {
        for voters in 1..=7 {
            let set: BTreeSet<Token> = (0..voters).map(|id| Token(id.into())).collect();
            for (signers, stale_max) in (0..=voters).flat_map(|n| (0..=3).map(move |m| (n, m))) {
                for full in 0..=signers {
                    let voice = |id| if id < full { Voice::Full } else { Voice::Disk };
                    let votes = (0..signers).map(|id| (Token(id.into()), voice(id)));
                    assert_eq!(
                        RollbackTolerance::Disks(stale_max).covers(&set, &votes.collect()),
                        is_safe(voters, full, signers - full, stale_max),
                        "{voters} voters, {signers} signers, {full} unmuted, tolerance {stale_max}"
                    );
                }
            }
        }
    }
}
