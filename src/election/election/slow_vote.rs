//! A node whose disk is too slow to save its Raft vote abstains from the next election.
//!
//! Otherwise it would look like a usable voter. No cold start would replace it with a recovering node, and each winner
//! would wait for its vote in vain.

use crate::recovery::Context;
use std::collections::BTreeSet;
use synod_wire::{LogPosition, Token};

#[derive(Default)]
pub(crate) struct SlowVote {
    saving_since: Option<u64>,
    /// The voters that were up to date when that began. If one cannot vote now, its disk is probably slow too.
    up_to_date: BTreeSet<Token>,
    /// The last time at which a vote was overdue and the others could do without it.
    overdue_at: Option<u64>,
}

impl SlowVote {
    /// Returns whether this node must report that it cannot vote.
    pub(crate) fn on_tick(&mut self, cx: Context) -> bool {
        let (view, settings) = (cx.view, &cx.view.settings);
        // Time in which this process did not run is no fault of its disk.
        let earlier = self.saving_since.filter(|_| !view.was_starved());
        self.saving_since = (view.raft.is_saving_vote).then(|| earlier.unwrap_or(view.now));
        if earlier.is_none() && view.raft.is_saving_vote && self.overdue_at.is_none() {
            self.up_to_date = view.all_voters();
            self.up_to_date.retain(|it| cx.forecast.is_ready(*it));
        }
        // The grace period must suffice for two votes in a row: the winner's own, and then this one.
        let is_overdue = |since| view.now - since >= settings.grace_ms() * 2 / 5;
        if self.saving_since.is_some_and(is_overdue) {
            self.overdue_at = Some(view.now);
        }
        // The cold start may fail for a reason that this node cannot see, so it gets only two attempts.
        let wait_ms = settings.grace_ms() + 2 * (settings.cold_start_wait_ms + settings.gather_ms);
        let has_leader = || view.raft.leading || view.working_leader().is_some();
        self.overdue_at = self
            .overdue_at
            .filter(|at| view.now - at < wait_ms && !has_leader() && self.can_be_replaced(cx));
        // A winner may still start its term.
        self.overdue_at.is_some() && (view.won().is_none() || cx.leader_gone())
    }

    /// Whether a recovering voter is present, and a cold start could finish without this node.
    fn can_be_replaced(&self, cx: Context) -> bool {
        let (view, forecast) = (cx.view, cx.forecast);
        let is_other = |it| it != view.me.token && view.is_present(it);
        let has_log = |it| view.position_of(it) != LogPosition::default() && !cx.has_stale_disk(it);
        let is_recovering = |it| !forecast.is_up_to_date(it) && !self.up_to_date.contains(&it);
        let is_substitute = |it| is_other(it) && is_recovering(it) && has_log(it);
        let signs = |it| is_substitute(it) || is_other(it) && forecast.is_up_to_date(it);
        view.all_voters().into_iter().any(is_substitute)
            && view.raft_majority(signs)
            && forecast.cold_start_could_finish_with(signs)
    }
}
