//! Planned changes of the leader: before it stops or leaves, and when an operator names a successor.

use crate::{
    Cluster,
    view::{View, majority},
};
use synod_wire::Token;

/// The longest time by which a hand-over delays a clean shutdown, in milliseconds.
pub const HAND_OVER_MAX_MS: u64 = 30_000;
/// A hand-over gets this long, and two blocks.
const HAND_OVER_MS: u64 = 5_000;
/// A stopping leader waits this long before it pays for an election, because the whole cluster may be stopping.
const OTHERS_STOP_WITHIN_MS: u64 = 300;

#[derive(Default)]
pub(crate) struct Departure {
    is_leaving: bool,
    stopping_since: Option<u64>,
    has_named_successor: bool,
    /// The successor that an operator has named, and when.
    requested: Option<(Token, u64)>,
}

impl Departure {
    pub(crate) fn is_departing(&self) -> bool {
        self.is_leaving || self.stopping_since.is_some()
    }
}

impl Cluster {
    /// Begins a clean shutdown. The driver keeps running until [`Self::may_exit`].
    pub fn begin_shutdown(&mut self, now: u64) {
        self.view.now = self.view.now.max(now);
        self.departure.stopping_since.get_or_insert(self.view.now);
        self.out.act_due = self.view.now;
    }

    /// Says whether this node is ending its registration.
    pub fn set_leaving(&mut self, is_leaving: bool) {
        self.departure.is_leaving = is_leaving;
    }

    /// Makes this leader hand over to `to`, if that becomes possible within [`HAND_OVER_MAX_MS`].
    pub fn move_leader(&mut self, to: Token) {
        self.departure.requested = Some((to, self.view.now));
    }

    /// Whether a shutdown has begun, and waiting longer would not help the other nodes.
    pub fn may_exit(&self) -> bool {
        let Some(since) = self.departure.stopping_since else {
            return false;
        };
        let view = &self.view;
        // A peer that is recovering, or whose first heartbeat is still to come, may be ready in a moment.
        let detector = &view.peers.detector;
        let runs = |it| {
            view.is_present(it)
                || detector.is_newcomer(view.now, it, u64::MAX) && !detector.has_left(it)
        };
        let runs_on = |it| it != view.me.token && runs(it) && !self.departs(it);
        let can_help = self.context().forecast.is_ready(view.me.token)
            && view.raft_majority(runs)
            && view.raft_voters().into_iter().any(runs_on);
        let is_needed = match self.won() {
            Some(_) => {
                self.departure.has_named_successor
                    || !self.leader_gone() && (self.expects_window() || self.must_use_chain())
            }
            None => self.is_needed_by_leader(),
        };
        !can_help || !is_needed || view.now - since >= timeout_ms(view)
    }

    /// A successor needs this node until all follow it. A restricted leader needs it until it could serve its next session.
    fn is_needed_by_leader(&self) -> bool {
        let (view, reports) = (&self.view, &self.rounds.reports);
        let Some(leader) = self
            .leader()
            .filter(|it| self.stays(*it) && !self.leader_gone())
        else {
            return false;
        };
        let is_followed = view.claims_quorum(leader)
            && reports.all(view).all(|(_, it)| {
                !it.is_open || it.round.map(|it| it.leader) == view.round.map(|it| it.leader)
            });
        self.departure.has_named_successor && !is_followed
            || reports.of(view, leader).is_some_and(|it| it.is_restricted)
                && !view.raft_majority(|it| self.stays(it))
    }

    fn departs(&self, token: Token) -> bool {
        self.rounds
            .reports
            .of(&self.view, token)
            .is_some_and(|it| it.is_departing)
    }

    fn stays(&self, token: Token) -> bool {
        token != self.view.me.token
            && self.context().forecast.is_ready(token)
            && !self.departs(token)
    }

    /// Whether a window is open, or is about to open.
    fn expects_window(&self) -> bool {
        let takes_part =
            |token| self.stays(token) && self.rounds.reports.of(&self.view, token).is_some();
        self.view.prefers_rounds
            || self
                .rounds
                .steady_voters
                .as_ref()
                .is_some_and(|voters| majority(voters, takes_part))
    }

    /// Without this leader the others could elect nobody, and after its restart its own vote would not be trusted.
    fn must_use_chain(&self) -> bool {
        !self.view.chain_silent && !self.view.raft_majority(|it| self.stays(it))
    }

    /// Where fast elections work, a preemption waits for one, so that a halted chain cannot pause writes.
    pub(crate) fn may_preempt(&self) -> bool {
        let (view, rounds) = (&self.view, &self.rounds);
        let uses_rounds = rounds.steady_voters.as_ref().is_some_and(|it| it.len() > 2)
            && view
                .seated_peers()
                .all(|(it, _)| rounds.reports.of(view, it).is_some());
        !uses_rounds || view.prefers_rounds && !rounds.recording.is_imminent(view)
    }

    pub(crate) fn hand_over_if_planned(&mut self) {
        let (view, leads) = (&self.view, self.won().is_some());
        self.departure
            .requested
            .take_if(|(_, at)| !leads || view.now - *at >= timeout_ms(view));
        let (departs, requested) = (
            self.departure.is_departing(),
            self.departure.requested.map(|(to, _)| to),
        );
        if !departs && requested.is_none()
            || !self.is_leading()
            || self.pen_down()
            || self.rounds.recording.is_imminent(view)
        {
            return;
        }
        let fits = |&it: &Token| {
            (departs || requested == Some(it))
                && self.stays(it)
                && view.may_lead(it)
                && self.leadership.transfer.keeps_up(view, it)
        };
        let Some(decision) = view.next_term().zip(view.seats().into_iter().rfind(fits)) else {
            return;
        };
        let uses_chain = match self.departure.stopping_since {
            Some(at) => self.must_use_chain() && view.now - at >= OTHERS_STOP_WITHIN_MS,
            None => !departs && !view.chain_silent && !self.expects_window(),
        };
        match (view.prefers_rounds, uses_chain) {
            (true, _) => self.begin_transfer(decision),
            (false, true) if view.deferred.is_none() => {
                // A second attempt would pause writes again.
                self.departure.requested = None;
                self.hand_over(Some(decision));
            }
            (false, _) => return,
        }
        self.departure.has_named_successor |= self.departure.stopping_since.is_some();
    }
}

fn timeout_ms(view: &View) -> u64 {
    (HAND_OVER_MS + 2 * view.block_ms()).min(HAND_OVER_MAX_MS)
}
