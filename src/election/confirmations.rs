//! What this node has observed for the rules in `reorganisation.rs`.

use synod_wire::{ChainView, Term, Token};

/// What the rules need to know from the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumStatus {
    /// The size of the smallest voter set whose winner may wait for confirmations. It depends on the feature level,
    /// because a voter that does not expect the wait would start another election.
    pub waits_from_voters: Option<usize>,
    /// A majority would vote for this node, and only the extra vote is missing.
    pub lacks_extra_vote: bool,
    /// When this leader sent the newest request that a quorum has acknowledged.
    pub confirmed_at: Option<u64>,
    /// This node gives no Raft vote in a term before this one.
    pub bound_to: Term,
}

/// Counts the blocks after the contract's last election.
#[derive(Default)]
pub(crate) struct Confirmations {
    /// 0 turns all rules off.
    pub needed: u64,
    /// The block in which this node first saw the election. The contract's own number is the parent chain's on Arbitrum.
    since: Option<u64>,
    pub count: u64,
    /// The chain has been reorganised since the last view.
    pub has_turned: bool,
    pub was_removed: bool,
    /// The last term that the present branch of the chain has shown without a winner.
    pub vacant_term: Option<Term>,
    pub facts: QuorumStatus,
    /// When this node last saw a new session of any member.
    pub session_seen_at: u64,
    /// A winner's time to become leader starts no earlier than this.
    pub waited_at: u64,
}

pub(crate) fn election(chain: &ChainView) -> (Term, Option<Token>, u64) {
    (chain.term, chain.leader, chain.elected_block)
}

impl Confirmations {
    pub(crate) fn on_chain(&mut self, now: u64, old: Option<&ChainView>, new: &ChainView) {
        if old.map(election) != Some(election(new)) {
            (self.since, self.count) = (None, 0);
        }
        // A view from before a reorganisation has the block number 0.
        if let block @ 1.. = new.block.number {
            self.count = self
                .count
                .max(block.saturating_sub(*self.since.get_or_insert(block)));
        }
        let known = |token| Some(old?.member(token)?.session);
        if new
            .members
            .iter()
            .any(|it| known(it.token) != Some(it.session))
        {
            self.session_seen_at = now;
        }
    }

    pub(crate) fn are_missing(&self) -> bool {
        self.count < self.needed
    }
}
