//! A node that wins on the contract but not in Raft pays each time, so it waits longer and longer before it stands.

use crate::{recovery::Context, view::View};

const DOUBLINGS_MAX: u32 = 5;

#[derive(Default)]
pub(crate) struct Backoff {
    failed_terms: u32,
    until: u64,
}

impl Backoff {
    pub(crate) fn is_waiting(&self, view: &View) -> bool {
        view.now < self.until
    }

    pub(crate) fn on_failed_term(&mut self, cx: Context) {
        self.failed_terms += 1;
        let wait_ms = cx.view.settings.submit_ms << self.failed_terms.min(DOUBLINGS_MAX);
        // Backing off would only delay the cold start that further failures lead to.
        let left = cx.recovery.cold_start.failures_left(cx.forecast);
        let backs_off = self.failed_terms > 1 && left.unwrap_or(0) == 0;
        self.until = if backs_off { cx.view.now + wait_ms } else { 0 };
    }

    /// Call when this node leads, or when a peer comes or goes, because the next election may then end differently.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}
