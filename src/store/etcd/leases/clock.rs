//! The time that counts against leases: monotonic time, less the outages. It never runs faster than real time.

use std::time::Duration;
use tokio::time::Instant;

/// The clock stops this long after the last contact with the leader, or of the leader with a quorum. That is twice
/// Raft's longest heartbeat interval.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(1);

pub(super) struct LeaseClock {
    elapsed: Duration,
    read_at: Instant,
    runs_until: Instant,
    /// The total time for which it has stood still.
    pub stopped: Duration,
    /// The clock's time at the last outage or election.
    pub grace_from_ms: i64,
}

impl LeaseClock {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            elapsed: Duration::ZERO,
            read_at: now,
            runs_until: now,
            stopped: Duration::ZERO,
            grace_from_ms: 0,
        }
    }

    /// A gap between two calls counts as an outage too, because the process was paused.
    pub(super) fn advance(&mut self, now: Instant, contact_age: Option<Duration>) {
        let ran_until = self.runs_until.min(now).max(self.read_at);
        self.elapsed += ran_until - self.read_at;
        if ran_until < now {
            self.stopped += now - ran_until;
            self.grant_grace();
        }
        self.read_at = now;
        self.runs_until = now + SILENCE_MAX.saturating_sub(contact_age.unwrap_or(SILENCE_MAX));
    }

    pub(super) fn grant_grace(&mut self) {
        self.grace_from_ms = self.now_ms();
    }

    pub(super) fn now_ms(&self) -> i64 {
        i64::try_from(self.elapsed.as_millis()).unwrap_or(i64::MAX)
    }
}
