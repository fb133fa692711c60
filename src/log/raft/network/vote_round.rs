//! Keeps a repeated campaign from abandoning votes that are still on their way.

use std::time::Duration;
use tokio::time::Instant;

/// This node's newest Raft election. A repeated campaign would start the next one while votes are in flight: pre-votes
/// need no sync, so their answers arrive first and void the votes. On slow links or disks that could repeat for ever.
#[derive(Default)]
pub(crate) struct Round {
    raft_term: u64,
    since: Option<Instant>,
}

impl Round {
    /// Records that votes for this Raft term are being requested, or are about to be.
    pub(crate) fn begin(&mut self, raft_term: u64) {
        if raft_term >= self.raft_term {
            (self.raft_term, self.since) = (raft_term, Some(Instant::now()));
        }
    }

    /// Whether a pre-vote for this Raft term would end the election before it has run for `time`.
    pub(crate) fn is_spoilt_by(&self, raft_term: u64, time: Duration) -> bool {
        raft_term > self.raft_term && self.since.is_some_and(|since| since.elapsed() < time)
    }
}
