//! Keeps a node in its term after the contract has had a later election, for as long as that term still works.
//!
//! Nodes in different terms reject each other's requests, and a node without the chain cannot change its term. So the
//! leader changes first, once that costs it nothing, and its followers change with it. Deferring is as safe as reading
//! the chain late. Only the election waits: new sessions, removals and the owners' votes bind at once.

use crate::Cluster;
use crate::view::{elected_term, majority};
use synod_wire::{ChainView, Term};

/// How long a node keeps deferring without a leader, while the voters that are present could not elect one.
const AWAIT_VOTERS_MS: u64 = 15_000;
/// A leader that cannot follow the contract for this long hands over to a follower that can.
const BEHIND_MAX_MS: u64 = 10_000;
/// Each such hand-over costs a recording, and the successor's endpoint may fail in the same way.
const HAND_OVER_EVERY_MS: u64 = 600_000;

impl Cluster {
    /// The deferred term that this node has won. It needs that election's transaction before it changes its term.
    pub fn deferred_win(&self) -> Option<Term> {
        let (chain, me) = (self.view.deferred.as_ref()?, &self.view.me);
        let is_mine = chain.leader == Some(me.token) && chain.leader_incarnation == me.incarnation;
        is_mine.then_some(chain.term)
    }

    /// Names the term whose `TermStart` this node could write without the chain.
    pub fn set_known_election(&mut self, term: Option<Term>) {
        self.view.known_election = term;
    }

    /// Returns the view in which this node acts.
    pub(crate) fn defer_election(&mut self, chain: ChainView) -> ChainView {
        // A reorganisation can give a new session the incarnation of an earlier one, so the keys are compared.
        for old in self.view.chain.iter().flat_map(|it| &it.members) {
            if chain
                .member(old.token)
                .is_some_and(|it| it.session != old.session && it.incarnation <= old.incarnation)
            {
                self.rounds.window.drop_session(old.token, old.incarnation);
                self.rounds.reports.forget(old.token);
            }
        }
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
            // The missing voters may come back to this term. Owners who recover need the new one, so the wait ends.
            let is_patient = self.rounds.choice.gone_for_ms(view) < AWAIT_VOTERS_MS;
            return view.prefers_rounds || is_patient && !self.could_elect_on_chain();
        }
        match view.leader() {
            Some(leader) if leader != me => !has_left(leader),
            Some(_) | None => !self.can_start_recorded_term(),
        }
    }

    fn could_elect_on_chain(&self) -> bool {
        let (view, forecast) = (&self.view, self.context().forecast);
        majority(&view.seats(), |it| view.is_present(it))
            && (!forecast.needs_recovering_voters()
                || forecast.could_suffice(&forecast.possible_votes(|_| true)))
    }

    /// Without the new term, a restricted leader serves no restarted voter. Call this with each tick.
    pub(crate) fn hand_over_if_behind(&mut self) {
        let (view, lacks_record) = (&self.view, self.deferred_win() > self.view.known_election);
        let has_seen = |term| term > view.seen_term() || lacks_record && term == view.seen_term();
        let successor = self.rounds.reports.all(view).find(|(token, it)| {
            has_seen(it.seen_term) && self.leadership.transfer.keeps_up(view, *token)
        });
        let successor = successor.map(|(token, _)| token);
        let is_behind = successor.is_some() && view.prefers_rounds && self.is_leading();
        let behind = &mut self.rounds.behind;
        behind.since = is_behind.then_some(behind.since.unwrap_or(view.now));
        let is_due = behind
            .since
            .is_some_and(|at| view.now - at >= BEHIND_MAX_MS);
        if let Some(to) = successor.filter(|_| is_due && view.now >= behind.hand_over_due) {
            behind.hand_over_due = view.now + HAND_OVER_EVERY_MS;
            self.move_leader(to);
        }
    }

    /// The leader waits for every follower that is present, unless a voter needs the new term.
    fn can_start_recorded_term(&self) -> bool {
        let (view, rounds) = (&self.view, &self.rounds);
        let Some(term) = self.deferred_win() else {
            return false;
        };
        let voters = view.raft_voters();
        // A removed voter does not defer, and its reports no longer count.
        let is_listed = |it| rounds.window.lists(view, it) || !view.is_member(it);
        let has_seen = |token| {
            let report = rounds.reports.of(view, token);
            token == view.me.token
                || !view.is_member(token)
                || report.is_some_and(|it| it.seen_term >= term)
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
            && self.is_leading()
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
