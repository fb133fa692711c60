//! Gauges that say whether writes commit.

use super::{Metrics, Named, Numbers};
use crate::observe::status::StatusSnapshot;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

#[derive(Default)]
pub(super) struct Progress {
    takes_writes: AtomicBool,
    stalled: AtomicBool,
}

impl Metrics {
    pub(crate) fn show_progress(&self, facts: &StatusSnapshot) {
        let progress = &self.numbers.progress;
        progress.takes_writes.store(facts.takes_writes(), Relaxed);
        progress.stalled.store(facts.is_stalled(), Relaxed);
    }
}

impl Numbers {
    pub(super) fn progress_gauges(&self) -> [Named; 2] {
        let value = |flag: &AtomicBool| flag.load(Relaxed).into();
        [
            (
                "takes_writes",
                "1 if this node is the leader and commits writes",
                value(&self.progress.takes_writes),
            ),
            (
                "writes_stalled",
                "1 if this node does not see the cluster commit writes",
                value(&self.progress.stalled),
            ),
        ]
    }
}
