//! What must hold when this node answers a peer or a client. Tests and simulations check it; release builds do not.

use super::Inner;
use crate::format::rpc::{AppendResponse, VoteResponse};
use crate::format::types::{LogId, log_index};

impl Inner {
    /// `last` is the append's last entry, and `cut` the number of truncated entries before the append.
    pub(super) fn check_append(&self, last: Option<LogId>, cut: u64, response: &AppendResponse) {
        let store = &self.out.store;
        // A later leader may have replaced the entries since, and a snapshot may stand for them.
        let is_stored = || {
            store.cut() != cut
                || last <= store.committed()
                || log_index(last) <= log_index(*store.durable().borrow())
        };
        debug_assert!(
            !matches!(response, AppendResponse::Success) || is_stored(),
            "an append is acknowledged only after its sync"
        );
    }

    pub(super) fn check_vote(&self, candidate_log: Option<LogId>, response: &VoteResponse) {
        if response.vote_granted {
            debug_assert!(
                self.out
                    .store
                    .vote()
                    .is_some_and(|stored| stored.term >= response.vote.term),
                "a vote is granted only after its sync"
            );
            debug_assert!(
                candidate_log >= response.last_log_id,
                "a vote goes only to a log that is at least as new"
            );
        }
    }

    pub(super) fn check_written(&self, index: u64) {
        debug_assert!(
            index <= log_index(self.committed()),
            "a write is acknowledged only once it is committed"
        );
        debug_assert!(
            index <= *self.out.applied.index.borrow(),
            "a write is acknowledged only once it is applied"
        );
    }
}
