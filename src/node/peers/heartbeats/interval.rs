//! Measures a peer's heartbeat interval from arrivals. Heartbeats are numbered, so dividing the time between two
//! arrivals by the difference of their numbers cancels packet loss.

/// Consecutive long intervals before a report. A pause of either node causes only one.
const SAMPLES: u32 = 4;
/// Share of the timeout above which an interval is too long. Valid options stay at or below 50; the rest is for jitter.
const TOO_LONG_PERCENT: u64 = 60;

/// For one incarnation of one peer.
#[derive(Default)]
pub(super) struct Interval {
    /// Arrival time and number of the newest heartbeat.
    newest: Option<(u64, u64)>,
    /// Consecutive long intervals, and the shortest of them.
    long: Option<(u32, u64)>,
    reported: bool,
}

impl Interval {
    /// Returns the interval when it first proves too long for `timeout_ms`.
    pub(super) fn arrived(&mut self, now: u64, number: u64, timeout_ms: u64) -> Option<u64> {
        if self.reported || self.newest.is_some_and(|(_, newest)| number <= newest) {
            return None;
        }
        let (then, previous) = self.newest.replace((now, number))?;
        let interval_ms = now.saturating_sub(then) / (number - previous);
        if interval_ms.saturating_mul(100) <= timeout_ms.saturating_mul(TOO_LONG_PERCENT) {
            self.long = None;
            return None;
        }
        let (count, shortest) = self.long.get_or_insert((0, interval_ms));
        (*count, *shortest) = (*count + 1, interval_ms.min(*shortest));
        self.reported = *count == SAMPLES;
        self.reported.then_some(*shortest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reports for these arrivals, each a time and a number, with a timeout of 400 ms.
    fn reports(arrivals: impl Iterator<Item = (u64, u64)>) -> Vec<u64> {
        let mut interval = Interval::default();
        let reports = arrivals.filter_map(|(now, number)| interval.arrived(now, number, 400));
        reports.collect()
    }

    #[test]
    fn a_long_interval_is_reported_once_despite_loss_and_duplicates() {
        let arrivals = (0..100).filter(|n| n % 3 != 0);
        let twice = arrivals.flat_map(|n| [(n * 2_000, n), (n * 2_000 + 5, n)]);
        assert_eq!(reports(twice), [2_000]);
    }

    #[test]
    fn loss_pauses_and_jitter_are_no_mismatch() {
        let one_in_twenty = (0..2_000).step_by(20).map(|n| (n * 100, n));
        let paused = (0..100).map(|n| (n * 100 + n / 10 * 5_000, n));
        let slowest_valid = (0..100).map(|n| (n * 200 + n % 2 * 90, n));
        let all = [
            reports(one_in_twenty),
            reports(paused),
            reports(slowest_valid),
        ];
        assert!(all.iter().all(Vec::is_empty), "{all:?}");
    }
}
