//! Samples the commit latency: the time from the append of an entry on this node until this node applies it. One entry
//! is timed at a time, so a busy log pays for few clock readings.

use crate::histogram::Histogram;
use crate::util::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Running totals of the timed entries. The difference of two readings gives the mean latency between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommitLatency {
    /// Entries that were timed.
    pub count: u64,
    /// The sum of their latencies.
    pub total: Duration,
}

#[derive(Default)]
pub(crate) struct CommitTimer(Mutex<Timing>);

#[derive(Default)]
struct Timing {
    /// The index of the entry that is being timed, and when it was appended.
    running: Option<(u64, Instant)>,
    histogram: Histogram,
}

impl CommitTimer {
    pub(crate) fn appended(&self, index: u64) {
        let running = &mut lock(&self.0).running;
        // An index that comes again belongs to an entry that was truncated.
        if running.is_none_or(|(timed, _)| index <= timed) {
            *running = Some((index, Instant::now()));
        }
    }

    pub(crate) fn applied(&self, index: u64) {
        let mut timing = lock(&self.0);
        let ended = timing.running.take_if(|(timed, _)| *timed <= index);
        // A snapshot may have replaced the timed entry.
        if let Some((_, start)) = ended.filter(|(timed, _)| *timed == index) {
            timing.histogram.record(start.elapsed());
        }
    }

    pub(crate) fn totals(&self) -> CommitLatency {
        let histogram = self.histogram();
        CommitLatency {
            count: histogram.count(),
            total: histogram.sum(),
        }
    }

    pub(crate) fn histogram(&self) -> Histogram {
        lock(&self.0).histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_entry_is_timed_at_a_time_and_a_replaced_one_does_not_count() {
        let timer = CommitTimer::default();
        [1, 2].into_iter().for_each(|index| timer.appended(index));
        [1, 2].into_iter().for_each(|index| timer.applied(index));
        assert_eq!(timer.totals().count, 1);
        [4, 3].into_iter().for_each(|index| timer.appended(index));
        timer.applied(3);
        assert_eq!(timer.totals().count, 2, "entry 4 was truncated");
        timer.appended(4);
        timer.applied(9);
        assert_eq!(timer.totals().count, 2, "a snapshot covered entry 4");
    }
}
