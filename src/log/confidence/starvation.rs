//! Tells a leader that starves this follower's writes from one that is slow or overloaded.

use std::time::Duration;
use tokio::time::Instant;

/// Every forwarded write must fail for this long. It exceeds the time in which a stalled link is replaced.
const WINDOW: Duration = Duration::from_secs(15);
const FAILURES_MIN: u32 = 4;

#[derive(Default)]
pub(crate) struct Starvation {
    /// The first and the last failure since the last success, and their number.
    failures: Option<(Instant, Instant, u32)>,
    /// The log's last and applied index at the previous tick.
    log: (u64, u64),
    /// An entry has waited for a whole tick.
    is_slow: bool,
}

impl Starvation {
    /// A write has succeeded, or something other than the leader explains the failures.
    pub(crate) fn reset(&mut self) {
        self.failures = None;
    }

    pub(crate) fn failed(&mut self, now: Instant) {
        let (_, last, count) = self.failures.get_or_insert((now, now, 0));
        (*last, *count) = (now, count.saturating_add(1));
    }

    /// Call it once a second. Returns whether this node is starved.
    pub(crate) fn tick(&mut self, appended: u64, applied: u64, now: Instant) -> bool {
        let (appended_before, applied_before) =
            std::mem::replace(&mut self.log, (appended, applied));
        self.is_slow |= applied < appended_before;
        // Entries commit, but late: the disks or the links are the limit, and would be for any leader.
        if applied > applied_before && std::mem::take(&mut self.is_slow) {
            self.reset();
        }
        self.failures.take_if(|(_, last, _)| now - *last >= WINDOW);
        self.failures
            .is_some_and(|(first, last, count)| last - first >= WINDOW && count >= FAILURES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `log` gives the last and the applied index in each second.
    fn starves(fails_every_s: u64, log: fn(u64) -> (u64, u64)) -> bool {
        let (mut starvation, began) = (Starvation::default(), Instant::now());
        (0..100_u64).any(|second| {
            let now = began + Duration::from_secs(second);
            if second.is_multiple_of(fails_every_s) {
                starvation.failed(now);
            }
            starvation.tick(log(second).0, log(second).1, now)
        })
    }

    #[test]
    fn steady_failures_count_unless_the_log_is_slow() {
        assert!(starves(5, |_| (7, 7)), "idle");
        assert!(starves(5, |second| (second + 1, second)), "busy");
        assert!(starves(5, |_| (8, 7)), "nothing commits");
        assert!(!starves(1, |second| (second / 6 + 1, second / 6)), "slow");
        assert!(!starves(20, |_| (7, 7)), "rare failures");
    }
}
