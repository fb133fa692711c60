//! When a cold start begins: a majority is present, but there is no leader and too few voters are up to date to elect
//! one. Nobody could ever catch up, so after a wait recovering nodes vote with the logs on their disks.

use super::{Context, forecast::Forecast};
use crate::view::{View, majority};
use synod_wire::{LogPosition, Term, Token};

/// A cold start also begins if this many terms in a row have ended before their winner could lead, and the present one
/// fails too. The node that Raft could follow is then recovering, or has no seat yet.
const FAILED_TERMS: u32 = 4;

#[derive(Default)]
pub(crate) struct ColdStart {
    /// Since when a majority is present without a leader. A winner that does not start its term is no leader.
    leaderless_since: Option<u64>,
    /// Since when, in addition, the votes of recovering nodes are needed.
    needed_since: Option<u64>,
    /// When an up-to-date candidate last requested this node's ballot for a cold start.
    requested_at: Option<u64>,
    failed_terms: u32,
}

impl ColdStart {
    pub(crate) fn has_begun(&self, cx: Context) -> bool {
        let (view, wait_ms) = (cx.view, cx.view.settings.cold_start_wait_ms);
        // After a long pause, a frame can arrive before the tick that updates these timers.
        let is_fresh = view.now - view.last_tick <= 2 * view.settings.heartbeat_ms;
        // The shorter wait only makes sure that the heartbeats are recent.
        let needed_ms = match cx.forecast.could_improve() {
            true => wait_ms,
            false => wait_ms.min(2 * view.settings.heartbeat_ms),
        };
        let has_waited = self
            .needed_since
            .is_some_and(|at| view.now - at >= needed_ms);
        let winners_fail = view.started_term() != Some(view.highest_term())
            && self.failures_left(cx.forecast) == Some(0)
            && cx.leader_gone();
        is_fresh && (has_waited || winners_fail)
            || cx.recovery.consent.is_given && self.is_leaderless_for(view, wait_ms)
    }

    /// Whether this node is a recovering voter, and the others have had time to finish the cold start without it.
    pub(crate) fn is_overdue(&self, cx: Context) -> bool {
        // The ballot of a damaged disk may have counted, and the election then waits for its block.
        let mining_ms = cx
            .view
            .stale_by_damage
            .map_or(0, |_| cx.view.settings.submit_ms + cx.view.block_ms());
        let waits = matches!(self.needed_since, Some(at) if cx.view.now - at >= round_ms(cx.view) + mining_ms);
        let is_voter = cx.is_recovering() && cx.view.is_elector();
        // A node that was elected a moment ago may still start its term.
        waits && is_voter && cx.leader_gone() && self.has_begun(cx)
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.needed_since.is_some()
    }

    pub(crate) fn is_leaderless_for(&self, view: &View, ms: u64) -> bool {
        self.leaderless_since.is_some_and(|at| view.now - at >= ms)
    }

    /// How many more winners must fail to lead before recovering voters vote. `None` if no such voter is present.
    pub(crate) fn failures_left(&self, forecast: Forecast) -> Option<u32> {
        let is_recovering = |it| forecast.view.is_present(it) && !forecast.is_up_to_date(it);
        let any = forecast.view.all_voters().into_iter().any(is_recovering);
        any.then(|| FAILED_TERMS.saturating_sub(self.failed_terms))
    }

    pub(crate) fn on_tick(&mut self, forecast: Forecast, leader_gone: bool) {
        let (view, now) = (forecast.view, forecast.view.now);
        // A wait during which this process did not run proves nothing.
        let awake = !view.was_starved();
        let start = |since: Option<u64>| since.filter(|_| awake).or(leader_gone.then_some(now));
        let is_leaderless = (leader_gone || view.unstarted_term().is_some())
            && view.working_leader().is_none()
            && majority(&view.seats(), |token| view.is_present(token));
        self.leaderless_since = start(self.leaderless_since).filter(|_| is_leaderless);
        let was_asked = matches!(self.requested_at, Some(at) if now - at < round_ms(view));
        let is_needed = is_leaderless && (forecast.needs_recovering_voters() || was_asked);
        self.needed_since = start(self.needed_since).filter(|_| is_needed);
    }

    /// Logs name different voters while a change of voters is uncommitted. So an up-to-date candidate may need a
    /// recovering node that sees no need for a cold start. It joins in if it or the candidate has the longest log.
    pub(crate) fn on_request(&mut self, forecast: Forecast, from: Token, log: LogPosition) {
        let view = forecast.view;
        let is_credible = forecast.is_up_to_date(from) && view.may_elect(from);
        if is_credible && view.is_longest(log.max(view.raft.position)) && forecast.is_recovering {
            self.requested_at = Some(view.now);
        }
    }

    pub(crate) fn on_term_end(&mut self, view: &View, term: Term) {
        let failed = !view.has_started(term);
        self.failed_terms = if failed { self.failed_terms + 1 } else { 0 };
    }
}

fn round_ms(view: &View) -> u64 {
    view.settings.cold_start_wait_ms + view.settings.gather_ms
}
