//! Keeps a node in its term after the contract has had a later election, for as long as that term still works.
//!
//! Nodes in different terms reject each other's requests, and a node without the chain cannot change its term. So the
//! leader changes first, once that costs it nothing, and its followers change with it. Deferring is as safe as reading
//! the chain late. Only the election waits: new sessions, removals and the owners' votes bind at once.

use crate::Cluster;
use crate::view::elected_term;
use synod_wire::{ChainView, Term};

impl Cluster {
    /// The deferred term that this node has won. It needs that election's transaction before it changes its term.
    #[doc(hidden)]
    pub fn deferred_win(&self) -> Option<Term> {
        let (chain, me) = (self.view.deferred.as_ref()?, &self.view.me);
        let is_mine = chain.leader == Some(me.token) && chain.leader_incarnation == me.incarnation;
        is_mine.then_some(chain.term)
    }

    /// Names the term whose `TermStart` this node could write without the chain.
    #[doc(hidden)]
    pub fn set_known_election(&mut self, term: Option<Term>) {
        self.view.known_election = term;
    }

    /// Returns the view in which this node acts.
    pub(crate) fn defer_election(&mut self, chain: ChainView) -> ChainView {
        self.rounds.window.on_members(&chain);
        self.view.deferred = Some(chain.clone());
        match self.view.chain.as_ref().filter(|_| self.stays_in_term()) {
            Some(old) => without_election(chain, old),
            None => {
                self.view.deferred = None;
                chain
            }
        }
    }

    /// Call this with each tick.
    pub(crate) fn end_deferral_if_due(&mut self) {
        if let Some(chain) = self
            .view
            .deferred
            .as_ref()
            .filter(|_| !self.stays_in_term())
        {
            self.on_chain(chain.clone());
        }
    }

    fn stays_in_term(&self) -> bool {
        let (view, window, reports) = (&self.view, &self.rounds.window, &self.rounds.reports);
        let (me, term) = (view.me.token, window.term());
        let may_stay = view
            .deferred
            .as_ref()
            .is_some_and(|it| elected_term(it) > term)
            && window.lists(view, me)
            && !self.context().is_recovering()
            && !self.election.voter.has_promised(view);
        let has_left = |token| reports.of(view, token).is_some_and(|it| it.term > term);
        if !may_stay || !view.raft_majority(|it| !has_left(it)) {
            return false;
        }
        if self.leader_gone() {
            // A node that is cut off may find the term still working when it is back.
            return view.prefers_rounds || view.seated_peers().next().is_none();
        }
        match view.leader() {
            Some(leader) if leader != me => !has_left(leader),
            Some(_) | None => !self.can_start_recorded_term(),
        }
    }

    /// The leader waits for every follower that is present, unless a voter needs the new term.
    fn can_start_recorded_term(&self) -> bool {
        let (view, rounds) = (&self.view, &self.rounds);
        let Some(term) = self.deferred_win() else {
            return false;
        };
        let voters = view.raft_voters();
        let is_listed = |it| rounds.window.lists(view, it);
        let has_seen = |token| {
            let report = rounds.reports.of(view, token);
            token == view.me.token || report.is_some_and(|it| it.seen_term >= term)
        };
        let is_ahead = |it| {
            view.peers
                .heartbeat(it)
                .is_some_and(|beat| beat.term >= term)
        };
        let mut members = view.chain.iter().flat_map(|it| &it.members);
        let is_needed = rounds.steady_voters.as_ref() != Some(&voters)
            || members.any(|it| view.is_present(it.token) && is_ahead(it.token));
        // A restricted leader counts only listed sessions until its `TermStart` is committed.
        view.raft_majority(|it| has_seen(it) && (is_listed(it) || !view.is_restricted))
            && (is_needed
                || voters
                    .iter()
                    .all(|it| has_seen(*it) || !view.is_present(*it)))
            && view.known_election == Some(term)
            && !self.recovery.anchor.is_unread()
            && self.in_office()
            && !self.pen_down()
    }
}

/// The new view with the old term and its leader, as if no election had been mined in between.
fn without_election(new: ChainView, old: &ChainView) -> ChainView {
    let leader = old.leader.filter(|leader| {
        let member = new.member(*leader);
        member.is_some_and(|it| it.seated && it.incarnation == old.leader_incarnation)
            && new.voted_out != Some(*leader)
    });
    ChainView {
        // The contract counts a vacancy as one further term.
        term: Term(old.term.0 + u64::from(leader != old.leader)),
        leader,
        leader_incarnation: old.leader_incarnation,
        elected_block: old.elected_block,
        ..new
    }
}
