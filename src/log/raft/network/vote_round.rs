//! Keeps a repeated campaign from abandoning votes that are still on their way.

use std::time::Duration;
use tokio::time::Instant;

/// Our newest election in Raft. It is asked for again and again, and would begin the next one while votes are on their way; answers to a pre-vote
/// wait for no disk, so they come first, and the votes count no more. Far apart or on slow disks that may go on and on.
#[derive(Default)]
pub struct Round {
    raft_term: u64,
    since: Option<Instant>,
}

impl Round {
    /// Votes for this Raft term are asked for, or are about to be.
    pub fn begin(&mut self, raft_term: u64) {
        if raft_term >= self.raft_term {
            (self.raft_term, self.since) = (raft_term, Some(Instant::now()));
        }
    }

    /// Would a pre-vote for this Raft term end it before it has had so much time?
    pub fn is_spoilt_by(&self, raft_term: u64, time: Duration) -> bool {
        raft_term > self.raft_term && self.since.is_some_and(|since| since.elapsed() < time)
    }
}
