//! When a copy's program may run. The lease only keeps a replaced copy from serving old data, and only with an honest
//! clock. The counter decides who may write.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The program may run until this time, in milliseconds.
    Valid(u64),
    /// The lease is back, but another copy may have had it. Confirm the counter, and report this number.
    Unconfirmed(u64),
    /// The program must be frozen.
    Lapsed,
}

/// All times are on one monotonic clock that goes on while the machine is paused.
#[derive(Debug)]
pub struct LeaseState {
    ttl_ms: u64,
    until_ms: u64,
    /// How often the lease has been taken.
    taken: u64,
    confirmed: u64,
}

impl LeaseState {
    pub fn new(ttl_ms: u64) -> Self {
        Self {
            ttl_ms,
            until_ms: 0,
            taken: 0,
            confirmed: 0,
        }
    }

    /// This copy has taken the lease, with a request that it sent at this time.
    pub fn taken(&mut self, sent_ms: u64) {
        self.taken += 1;
        self.renewed(sent_ms);
    }

    /// The cluster still had the lease that this copy took last. It counts the time from later than `sent_ms`.
    pub fn renewed(&mut self, sent_ms: u64) {
        self.until_ms = sent_ms + self.ttl_ms;
    }

    /// The cluster no longer has this copy's lease.
    pub fn lost(&mut self) {
        self.until_ms = 0;
    }

    /// A claim or a commit has succeeded that began after [`Standing::Unconfirmed`] gave this number.
    pub fn confirmed(&mut self, number: u64) {
        self.confirmed = number;
    }

    pub fn standing(&self, now_ms: u64) -> Standing {
        if now_ms >= self.until_ms {
            Standing::Lapsed
        } else if self.confirmed != self.taken {
            Standing::Unconfirmed(self.taken)
        } else {
            Standing::Valid(self.until_ms)
        }
    }
}
