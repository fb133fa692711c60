//! Keeps this node's log from getting ahead of the log of a candidate that it signed a ballot for.

use super::{FenceState, Now, Refusal, RequestHead};
use synod_wire::Term;

/// The promise in a ballot: this node refuses requests from earlier terms until the election is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The term that was signed for.
    pub term: Term,
    /// When the promise expires, on the node's monotonic clock (see [`super::Fence::since`]).
    pub until_ms: u64,
}

impl FenceState {
    /// Refuses requests from earlier terms while a promise holds.
    pub(super) fn keeps_promise(&self, now: Now, head: &RequestHead) -> Result<(), Refusal> {
        match self.promise {
            Some(promise) if now.mono_ms < promise.until_ms && head.term < promise.term => {
                Err(Refusal::Resting {
                    promised: promise.term,
                    found: head.term,
                })
            }
            Some(_) | None => Ok(()),
        }
    }
}
