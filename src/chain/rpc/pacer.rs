//! Spaces the requests to an endpoint that has limited our rate. It is told the time and does no waiting itself.
//!
//! There is no spacing until the first rate limit. Each limit doubles the interval, and the interval then decays until
//! it vanishes. Urgent requests may run ahead of the schedule, so they are always due before routine ones.

use super::priority::Priority;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;
use tokio::time::Instant;

/// The interval after a first limit. Five requests a second fit the smallest free plans.
const INTERVAL_FIRST: Duration = Duration::from_millis(200);
const INTERVAL_MAX: Duration = Duration::from_secs(4);
/// Below this, pacing ends.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const HALF_LIFE: Duration = Duration::from_secs(10);
/// How many intervals an urgent request may be ahead of the schedule.
const URGENT_LEAD: u32 = 2;
/// The longest `Retry-After` that is honoured, so that one response cannot silence an endpoint for long.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Pacer {
    /// The interval at `paused_until`, from when it decays.
    interval: Duration,
    paused_until: Instant,
    /// When the next routine request is due.
    next: Instant,
    slowed_at: Instant,
}

impl Pacer {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            interval: Duration::ZERO,
            paused_until: now,
            next: now,
            slowed_at: now,
        }
    }

    fn interval(&self, now: Instant) -> Duration {
        let calm = now.saturating_duration_since(self.paused_until);
        let decay = 0.5_f64.powf(calm.div_duration_f64(HALF_LIFE));
        let interval = self.interval.mul_f64(decay);
        if interval < INTERVAL_MIN {
            return Duration::ZERO;
        }
        interval
    }

    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    pub(crate) fn is_pacing(&self, now: Instant) -> bool {
        !self.interval(now).is_zero()
    }

    /// Takes a slot, or returns how long to wait before trying again.
    pub(crate) fn take(&mut self, now: Instant, priority: Priority) -> Result<(), Duration> {
        let interval = self.interval(now);
        let lead = match priority {
            Priority::Urgent => interval * URGENT_LEAD,
            Priority::Routine => Duration::ZERO,
        };
        let wait = self.next.saturating_duration_since(now + lead);
        let wait = wait.max(self.paused_until.saturating_duration_since(now));
        if !wait.is_zero() {
            return Err(wait);
        }
        self.next = self.next.max(now) + interval;
        Ok(())
    }

    /// The endpoint limited a request that was sent at `sent`.
    pub(crate) fn limited(&mut self, sent: Instant, now: Instant, retry_after: Option<Duration>) {
        self.interval = self.interval(now);
        // Requests that were in flight together report the same limit, which counts once.
        if sent >= self.slowed_at {
            self.interval = (self.interval * 2).clamp(INTERVAL_FIRST, INTERVAL_MAX);
            self.slowed_at = now;
        }
        let pause = retry_after.unwrap_or(self.interval).min(RETRY_AFTER_MAX);
        // Nodes that share an API key must not all return at the same moment.
        let pause = pause + jitter(self.interval / 2);
        self.paused_until = self.paused_until.max(now + pause);
        self.next = self.paused_until + INTERVAL_FIRST / 2;
    }

    /// A request succeeded. The long interval that an outage leaves behind shrinks faster than by decay alone.
    pub(crate) fn served(&mut self) {
        if self.interval > INTERVAL_FIRST {
            self.interval = (self.interval * 3 / 4).max(INTERVAL_FIRST);
        }
    }
}

/// A random duration between half of `most` and `most`.
pub(super) fn jitter(most: Duration) -> Duration {
    let random = RandomState::new().hash_one(()) as u16;
    most / 2 + (most / 2).mul_f64(f64::from(random) / f64::from(u16::MAX))
}

#[cfg(test)]
mod tests {
    use super::Priority::{Routine, Urgent};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pacing_starts_with_a_limit_and_ends_after_it_lifts() {
        let start = Instant::now();
        let mut pacer = Pacer::new(start);
        assert!((0..1_000).all(|_| pacer.take(start, Routine).is_ok()));
        pacer.limited(start, start, None);
        assert_eq!(pacer.take(start + SECOND, Routine), Ok(()));
        assert!(pacer.take(start + SECOND, Routine).is_err());
        assert!((0..1_000).all(|_| pacer.take(start + 60 * SECOND, Routine).is_ok()));
    }

    #[test]
    fn retry_after_holds_back_every_request_but_is_capped() {
        let start = Instant::now();
        let mut pacer = Pacer::new(start);
        pacer.limited(start, start, Some(Duration::MAX));
        assert!(pacer.take(start + RETRY_AFTER_MAX, Urgent).is_err());
        assert_eq!(
            pacer.take(start + RETRY_AFTER_MAX + SECOND, Routine),
            Ok(())
        );
    }

    #[test]
    fn a_burst_of_limits_slows_once_and_repeated_limits_back_off() {
        let start = Instant::now();
        let mut pacer = Pacer::new(start);
        (0..10).for_each(|_| pacer.limited(start, start + SECOND, None));
        assert_eq!(pacer.interval, INTERVAL_FIRST);
        for _ in 0..10 {
            let now = pacer.paused_until;
            pacer.limited(now, now, None);
        }
        assert_eq!(pacer.interval, INTERVAL_MAX);
        (0..11).for_each(|_| pacer.served());
        assert_eq!(pacer.interval, INTERVAL_FIRST);
    }

    #[test]
    fn urgent_requests_are_due_before_routine_ones() {
        let mut now = Instant::now();
        let mut pacer = Pacer::new(now);
        pacer.limited(now, now, Some(SECOND));
        for _ in 0..10 {
            let routine = pacer.take(now, Routine).unwrap_err();
            if let Err(urgent) = pacer.take(now, Urgent) {
                assert!(urgent < routine);
                now += urgent;
            }
        }
    }
}
