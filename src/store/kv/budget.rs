//! Bounds the work and the response of one request. The amounts depend only on the replicated state, so every replica
//! refuses the same commands.

use crate::error::Error;
use crate::version::VERSION_OVERHEAD_BYTES;

/// The response to a write returns to the forwarding follower in one message.
pub(crate) const WRITE_RESPONSE_BYTES_MAX: u64 = 3 << 20;
/// The largest message that etcd sends.
const READ_RESPONSE_BYTES_MAX: u64 = i32::MAX as u64;
/// An upper bound on the encoded numbers and lengths of one key or one operation's response.
const RESPONSE_ITEM_BYTES: u64 = 48;

/// Visiting a key takes one step, and one more for each of this many bytes, which a comparison may read.
pub(crate) const STEP_BYTES: u64 = 1_024;
/// The extra steps for finding a key's version at an earlier revision.
pub(crate) const HISTORY_STEPS: u64 = 7;
/// What a write may take on top of two passes over the store.
const WRITE_EXTRA_STEPS: u64 = 1_000_000;
/// What a read may take while it holds the state's lock.
const SMALL_READ_STEPS: u64 = 1_024;

/// What a request may still use.
pub(crate) struct Budget {
    steps: u64,
    response_bytes: u64,
}

impl Budget {
    pub(crate) fn for_write(store_bytes: u64) -> Self {
        Self {
            steps: 2 * (store_bytes / VERSION_OVERHEAD_BYTES) + WRITE_EXTRA_STEPS,
            response_bytes: WRITE_RESPONSE_BYTES_MAX - RESPONSE_ITEM_BYTES,
        }
    }

    pub(crate) fn for_read(store_bytes: u64) -> Self {
        Self {
            steps: Self::for_write(store_bytes).steps * (1 + HISTORY_STEPS),
            response_bytes: READ_RESPONSE_BYTES_MAX,
        }
    }

    pub(crate) fn for_small_read() -> Self {
        Self {
            steps: SMALL_READ_STEPS,
            response_bytes: READ_RESPONSE_BYTES_MAX,
        }
    }

    pub(crate) fn work(&mut self, steps: u64) -> Result<(), Error> {
        self.steps = self.steps.checked_sub(steps).ok_or(Error::TooMuchWork)?;
        Ok(())
    }

    /// Reserves room in the response for one item with this much data.
    pub(crate) fn respond(&mut self, data_bytes: u64) -> Result<(), Error> {
        let bytes = RESPONSE_ITEM_BYTES + data_bytes;
        let left = self.response_bytes.checked_sub(bytes);
        self.response_bytes = left.ok_or(Error::ResponseTooLarge)?;
        Ok(())
    }
}
