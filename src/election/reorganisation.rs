//! Keeps a reorganisation and one stale disk from reviving a replaced leader. docs/design/reorganisations.md explains the
//! rules, and `tests/model/reorganisations` checks them.

use crate::confirmations::{Confirmations, QuorumStatus, election};
use crate::view::View;
use crate::{Cluster, RollbackTolerance};
use std::collections::BTreeSet;
use synod_wire::{ChainView, Term, Token, message::Role};

impl View {
    /// Notes whether a reorganisation has removed or moved the election in which this node acts. `new` includes any
    /// election that it defers.
    pub(crate) fn check_election(&mut self, new: &ChainView) {
        let has_turned = new.block.number > 0 && std::mem::take(&mut self.confirmations.has_turned);
        if has_turned
            && self.chain.as_ref().map(election) != Some(election(new))
            && self.odd_voter_sets().next().is_some()
        {
            (self.confirmations.was_removed, self.confirmations.waited_at) = (true, self.now);
        }
    }

    /// Remembers a term without a winner. `new` includes any election that this node defers.
    pub(crate) fn check_vacancy(&mut self, new: &ChainView) {
        let vacant = &mut self.confirmations.vacant_term;
        *vacant = match new.leader {
            None => Some(new.term),
            Some(_) => vacant.filter(|it| *it < new.term),
        };
    }

    /// The leader of the log's last term, unless another node may have won a term between that and the present one.
    fn previous_leader(&self) -> Option<Token> {
        let (term, leader) = self.raft.log_term?;
        let mut between = (term.0..self.highest_term().0).skip(1).map(Term);
        let is_vacant = |it| Some(it) == self.confirmations.vacant_term;
        between.all(is_vacant).then_some(leader)
    }

    /// The voter sets in which two majorities can share a single voter.
    fn odd_voter_sets(&self) -> impl Iterator<Item = &BTreeSet<Token>> {
        let Confirmations { needed, facts, .. } = self.confirmations;
        let leads_round = self.round.is_some_and(|it| it.leader == self.me.token);
        let smallest = (facts.waits_from_voters).filter(|_| needed > 0 && !leads_round);
        (self.raft.voters.iter())
            .filter(move |set| smallest.is_some_and(|it| set.len() >= it) && set.len() % 2 == 1)
    }

    /// Whether a winner that sends no appends may be waiting for confirmations. One that gives up reports itself as a
    /// candidate. It may have begun to count later than this node, so it gets more than twice the blocks.
    pub(crate) fn may_be_waiting(&self, winner: Token) -> bool {
        self.confirmations.count / 2 <= self.confirmations.needed
            && self.round.is_none()
            && self.odd_voter_sets().next().is_some()
            && self.role_of(winner) == Some(Role::Follower)
    }

    /// Whether a quorum has acknowledged this leader since the last restart of any member. A replaced leader would
    /// otherwise give a stale disk its vote back. This compares the order of events, so it holds with any clock.
    pub(crate) fn may_answer_join(&self) -> bool {
        let it = &self.confirmations;
        it.needed == 0
            || self.raft_voters().len() < 3
            || it.facts.confirmed_at > Some(it.session_seen_at)
    }
}

impl Cluster {
    /// Sets the number of blocks after which an election is taken to stay. Call it after
    /// [`Self::set_rollback_tolerance`], and before the first event.
    pub fn set_confirmations(&mut self, blocks: u64) {
        let trusts_disks = self.recovery.tolerance == RollbackTolerance::NONE;
        self.view.confirmations.needed = if trusts_disks { 0 } else { blocks };
    }

    /// Call this before each tick.
    pub fn set_quorum_status(&mut self, now: u64, facts: QuorumStatus) {
        self.view.confirmations.facts = facts;
        if facts.lacks_extra_vote && !self.view.chain_silent && !self.is_resuming() {
            self.view.confirmations.waited_at = now;
        }
    }

    /// The voter sets in which a new Raft term needs one vote more than a majority, and the voter that waives this.
    pub fn extra_vote(&self) -> Option<(Vec<BTreeSet<Token>>, Option<Token>)> {
        let (view, is_resuming) = (&self.view, self.is_resuming());
        let is_needed = view.confirmations.are_missing() || is_resuming;
        let sets = Vec::from_iter(view.odd_voter_sets().filter(|_| is_needed).cloned());
        (!sets.is_empty()).then_some((sets, view.previous_leader().filter(|_| !is_resuming)))
    }

    /// Returns true once if the last view ends this node's Raft term. The previous leader may have won a later one while
    /// the chain lacked this node's election.
    pub fn take_removed_election(&mut self) -> bool {
        std::mem::take(&mut self.view.confirmations.was_removed)
    }

    /// Whether the winner has had its usual time to become leader, and waits for a vote or for confirmations.
    pub fn awaits_confirmations(&self) -> bool {
        let view = &self.view;
        let is_waiting = |winner| match winner == view.me.token {
            true => view.confirmations.facts.lacks_extra_vote,
            false => view.may_be_waiting(winner),
        };
        view.now - view.term_since >= view.settings.grace_ms()
            && view.leader().is_some_and(is_waiting)
    }

    /// Whether this node must reject every leader for now. Among three voters, a lost disk alone would give a replaced
    /// leader its majority. It therefore waits for an answer to its JOIN, or for its owner. A damaged disk counts
    /// as a stale one, against which the extra vote protects.
    pub fn withholds_acknowledgements(&self) -> bool {
        let view = &self.view;
        let is_lost = view.me.lost && !self.mute().may_vote() && !self.recovery.join.is_answered();
        // An empty log does not name Raft's voters, and the third may not have its seat yet.
        let members = view
            .chain
            .iter()
            .flat_map(|it| &it.members)
            .filter(|it| it.active);
        is_lost
            && view.stale_by_damage.is_none()
            && view.confirmations.needed > 0
            && (view.seated().count()..=members.count()).contains(&3)
    }

    /// Whether this node has won a cold start as the last leader, without the ballots that the tolerance demands. A
    /// reorganisation may have hidden a later leader from it, so neither confirmations nor a recovering voter replace
    /// its extra vote.
    pub fn is_resuming(&self) -> bool {
        let required = self.election.winner.required_votes(self.context());
        required.is_some_and(BTreeSet::is_empty)
    }
}
