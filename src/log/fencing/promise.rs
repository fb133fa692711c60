//! Keeps this node's log from getting ahead of the log of a candidate that it signed a ballot for.

use super::{FenceState, Now, Refusal, RequestHead};
use synod_wire::Term;

/// See the module's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The term that was signed for.
    pub term: Term,
    /// The node's monotonic clock (see [`super::Fence::since`]).
    pub until_ms: u64,
}

impl FenceState {
    /// Nothing of an earlier term passes until it is decided.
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
