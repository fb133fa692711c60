//! Ends this node's Raft leadership. openraft has no call for that, and ignores an election trigger on a leader.

use crate::engine::{Engine, EngineError};
use crate::raft::Vote;
use openraft::raft::VoteRequest;

/// Token ids start at 1.
const NOBODY: u64 = 0;

impl Engine {
    /// Makes a Raft leader a follower, by voting for nobody in the next Raft term. Does nothing on any other node.
    pub async fn resign(&self) -> Result<(), EngineError> {
        let raft = &self.0.raft;
        let stopped = |why: &dyn ToString| EngineError::Stopped(why.to_string());
        if raft.as_leader().is_err() {
            return Ok(());
        }
        let raft_term = self.0.metrics().current_term;
        let last_log_id = raft.with_raft_state(|state| state.log_ids.last().copied());
        let request = VoteRequest {
            vote: Vote::new(raft_term.saturating_add(1), NOBODY),
            last_log_id: last_log_id.await.map_err(|why| stopped(&why))?,
            // Overrides this node's own lease.
            leadership_transfer: true,
        };
        raft.vote(request)
            .await
            .map(drop)
            .map_err(|why| stopped(&why))
    }
}
