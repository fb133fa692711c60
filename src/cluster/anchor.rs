//! The cold-start rule for the anchor, which is the checkpoint in the anchor contract.
//!
//! A candidate that counts on a recovering voter must have the anchor in its own log, unless owners recover. It checks
//! this when it stands, when it has the ballots, and before it starts its term, because each step may see a later
//! block. An election among up-to-date voters needs no such check: Raft gives its winner every committed entry.

use crate::Cluster;
use crate::rollback::Votes;
use synod_wire::Term;
use synod_wire::message::{Cold, Voice};

/// How this node's log compares with the anchor, at the block of the cluster's view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnchorCheck {
    /// The log contains the anchor, or owners have given it up since it was mined, or there is none.
    #[default]
    Passed,
    /// The anchor has not been read at that block. The node neither signs, stands nor starts a term.
    Unread,
    /// The log's root at the anchored size is not known yet.
    Pending,
    /// The log has fewer entries than this anchored size.
    Short(u64),
    /// The log has another root at this anchored size.
    Forked(u64),
    /// The log's root at this anchored size cannot be computed.
    Unproven(u64),
}

impl Cluster {
    /// Call this with each view and before each tick.
    pub fn set_anchor_check(&mut self, check: AnchorCheck) {
        self.anchor_check = check;
    }

    /// Whether an election depends on the check now, so that it is worth applying uncommitted entries to a copy.
    pub fn needs_anchor_check(&self) -> bool {
        let is_cold = |term| self.candidacies.cold(term).is_some();
        self.cold_since.is_some()
            || self.starts_cold()
            || self.step.is_candidate() && self.next_term().is_some_and(is_cold)
            || self.won().is_some_and(|term| self.starts_term_cold(term))
    }

    /// The failed check, if it blocks a cold start and no longer log is present that could pass it.
    pub fn missing_anchor(&self) -> Option<AnchorCheck> {
        let (AnchorCheck::Short(size) | AnchorCheck::Forked(size) | AnchorCheck::Unproven(size)) =
            self.anchor_check
        else {
            return None;
        };
        let mut logs = self.present().into_iter().map(|(_, position, _)| position);
        let may_pass = logs.any(|log| log > self.engine.position && log.index >= size);
        (self.cold_start_is_late() && !may_pass).then_some(self.anchor_check)
    }

    pub(crate) fn passes_anchor_check(&self) -> bool {
        self.anchor_check == AnchorCheck::Passed
    }

    pub(crate) fn anchor_is_unread(&self) -> bool {
        self.anchor_check == AnchorCheck::Unread
    }

    /// How an up-to-date node asks for ballots in a cold start. It may have been cut off before the anchor was made.
    /// Then only owners can elect it, and they may need to, because its log can be the longest.
    pub(crate) fn cold_request(&self) -> Option<Cold> {
        match self.anchor_check {
            AnchorCheck::Passed => Some(Cold::Yes),
            AnchorCheck::Unread | AnchorCheck::Pending => None,
            AnchorCheck::Short(_) | AnchorCheck::Forked(_) | AnchorCheck::Unproven(_) => {
                Some(Cold::ByOwner)
            }
        }
    }

    /// Whether these votes may elect this node. To give up the anchor, every recovering signer needs its owner.
    pub(crate) fn anchor_allows_votes(&self, term: Term, votes: &Votes) -> bool {
        let has = |voice| votes.values().any(|it| *it == voice);
        let is_waived =
            self.candidacies.cold(term).is_none() || has(Voice::Owner) && !has(Voice::Disk);
        self.passes_anchor_check() || is_waived && !self.anchor_is_unread()
    }

    /// Whether the winner may create the log, request Raft votes and write its `TermStart`.
    pub(crate) fn anchor_allows_term(&self, term: Term) -> bool {
        let is_waived = !self.starts_term_cold(term) || !self.recovered.is_empty();
        self.passes_anchor_check() || is_waived && !self.anchor_is_unread()
    }

    fn starts_term_cold(&self, term: Term) -> bool {
        let is_cold =
            self.candidacies.cold(term).is_some() || !self.mute.may_speak() || !self.engine.born;
        is_cold && self.announced != Some(term)
    }
}
