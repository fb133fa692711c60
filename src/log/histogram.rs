//! Histograms of durations, for metrics.

use std::collections::BTreeMap;
use std::time::Duration;
use synod_wire::Token;

/// The bounds double from 250 µs to 16 s, so they include those of etcd's disk histograms.
const FIRST_BOUND: Duration = Duration::from_micros(250);
const BOUNDS: usize = 17;

/// Counts durations in fixed buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    counts: [u64; BOUNDS + 1],
    sum: Duration,
}

impl Histogram {
    /// Counts one duration.
    pub fn record(&mut self, duration: Duration) {
        self.counts[bounds().take_while(|bound| *bound < duration).count()] += 1;
        self.sum = self.sum.saturating_add(duration);
    }

    /// The number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Their sum.
    pub fn sum(&self) -> Duration {
        self.sum
    }

    /// The inclusive upper bound of each bucket, and its own count. The last bucket has no bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<Duration>, u64)> {
        bounds().map(Some).chain([None]).zip(self.counts)
    }
}

fn bounds() -> impl Iterator<Item = Duration> {
    (0..BOUNDS).map(|doublings| FIRST_BOUND * (1 << doublings))
}

/// What a log has measured since it was opened.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Timings {
    /// As [`crate::CommitLatency`].
    pub commits: Histogram,
    /// Every synced write of the log file.
    pub syncs: Histogram,
    /// The synced writes that were database transactions.
    pub transactions: Histogram,
    /// Raft requests without data, which only a leader or a candidate sends.
    pub round_trips: BTreeMap<Token, Histogram>,
    /// Requests that got no response.
    pub failures: BTreeMap<Token, u64>,
}
