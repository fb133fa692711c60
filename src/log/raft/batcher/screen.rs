//! Lets the leader turn a write away before it enters the log, for a reason that is not replicated.

use crate::raft::Log;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) type Screen<W, R> = Box<dyn Fn(&Log, &W) -> Screened<R> + Send + Sync>;

/// The leader's decision about a write.
pub enum Screened<R> {
    /// The write is queued. The log keeps the reservation until it has applied the write or given up on it.
    Admitted(Option<Reservation>),
    /// The write fails as "not written" for this reason, and the caller may try again.
    Deferred(&'static str),
    /// The write gets this response without an entry.
    Refused(R),
}

/// Adds an amount to a total for as long as it lives.
pub struct Reservation {
    total: Arc<AtomicU64>,
    amount: u64,
}

impl Reservation {
    /// Adds `amount` to `total`.
    pub fn new(total: Arc<AtomicU64>, amount: u64) -> Self {
        total.fetch_add(amount, Ordering::AcqRel);
        Self { total, amount }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.total.fetch_sub(self.amount, Ordering::AcqRel);
    }
}
