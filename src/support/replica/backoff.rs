//! Pauses between attempts that cost RPC requests.

use crate::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A pause is the time since the first failure divided by this, so a wait ends at most an eighth late.
const DIVISOR: u32 = 8;
/// Failures that are further apart than this many of the longest pauses are unrelated.
const QUIET_PAUSES: u32 = 3;

/// Pauses that grow with the time since the first of a run of failures.
pub struct Backoff {
    min: Duration,
    max: Duration,
    /// The first and the latest of the current run of failures.
    failures: Mutex<Option<(Instant, Instant)>>,
}

impl Backoff {
    /// Every pause is between `min` and `max`.
    pub fn new(min: Duration, max: Duration) -> Self {
        let failures = Mutex::new(None);
        Self { min, max, failures }
    }

    /// Records a failure, and sleeps until the next attempt.
    pub async fn pause(&self) {
        tokio::time::sleep(self.after_failure(Instant::now())).await;
    }

    /// Whether a failure now would continue a run of failures.
    pub(crate) fn is_recent(&self, now: Instant) -> bool {
        let failures = lock(&self.failures);
        failures.is_some_and(|(_, latest)| now - latest <= self.max * QUIET_PAUSES)
    }

    /// Records a failure, and returns the pause before the next attempt.
    pub(crate) fn after_failure(&self, now: Instant) -> Duration {
        let recent = self.is_recent(now);
        let mut failures = lock(&self.failures);
        let run = failures.filter(|_| recent);
        let first = run.map_or(now, |(first, _)| first);
        *failures = Some((first, now));
        ((now - first) / DIVISOR).clamp(self.min, self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_failures_takes_few_attempts_and_a_later_failure_starts_again() {
        let (min, max) = (Duration::from_secs(1), Duration::from_secs(120));
        let (backoff, start) = (Backoff::new(min, max), Instant::now());
        let (mut now, mut attempts) = (start, 0);
        while now - start < Duration::from_secs(86_400) {
            let pause = backoff.after_failure(now);
            assert!(pause <= min.max((now - start) / 8));
            (now, attempts) = (now + pause, attempts + 1);
        }
        assert!((720..800).contains(&attempts), "{attempts}");
        assert_eq!(backoff.after_failure(now + 10 * max), min);
    }
}
