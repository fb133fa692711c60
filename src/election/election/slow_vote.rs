//! A node whose disk is too slow to save its Raft vote abstains from the next election.
//!
//! Otherwise it would look like a usable voter. No cold start would replace it with a recovering node, and each winner
//! would wait for its vote in vain.

use crate::recovery::Context;
use crate::view::View;

/// A winner needs two votes saved in a row, its own and the voter's, within a grace period of 2.5 s by default.
const SLOW_MS: u64 = 1_000;

#[derive(Default)]
pub(crate) struct SlowVote {
    saving_since: Option<u64>,
    /// When a vote was last overdue, unless the cluster has had a leader since then.
    overdue_at: Option<u64>,
}

impl SlowVote {
    pub(crate) fn on_tick(&mut self, view: &View) {
        // Time in which this process did not run is no fault of its disk.
        let earlier = self.saving_since.filter(|_| !view.was_starved());
        self.saving_since = (view.raft.is_saving_vote).then(|| earlier.unwrap_or(view.now));
        if view.raft.leading || view.working_leader().is_some() {
            self.overdue_at = None;
        } else if self.saving_since.is_some_and(|at| view.now - at >= SLOW_MS) {
            self.overdue_at = Some(view.now);
        }
    }

    /// Whether this node should report that it cannot vote. That lasts only as long as the others need for a cold
    /// start, because they may fail for reasons that this node cannot see.
    pub(crate) fn abstains(&self, cx: Context) -> bool {
        let (view, settings) = (cx.view, &cx.view.settings);
        let turn_ms = settings.grace_ms() + 2 * (settings.cold_start_wait_ms + settings.gather_ms);
        let is_other = |it| it != view.me.token && view.is_present(it);
        let is_recovering = |it| is_other(it) && !cx.forecast.is_up_to_date(it);
        self.overdue_at.is_some_and(|at| view.now - at < turn_ms)
            // A winner may still start its term.
            && (view.won().is_none() || cx.leader_gone())
            && view.all_voters().into_iter().any(is_recovering)
            && view.raft_majority(is_other)
            && cx.forecast.cold_start_could_finish_with(is_other)
    }
}
