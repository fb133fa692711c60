//! Stands in for the library of this name on crates.io, as far as our Raft engine calls it (`[patch.crates-io]` in the root's manifest). That one fills 26 MB
//! of each node at its first use, with tables of scales that nobody asks for. This one is written anew and takes nothing from it but names.
//!
//! Rule: values below 16 are counted as they are, larger ones by their four highest bits. So what is told of a value is less than an eighth too low and never too
//! high, and a histogram has at most 496 buckets: some kilobytes at worst, nothing before its first value.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

/// So many bits of a value count, from its highest one on.
const BITS: u32 = 4;

/// How often which values came. The engine always names `()` as the type of labels; there are none here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    /// By the least value of each bucket.
    counts: BTreeMap<u64, u64>,
    labels: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self {
            counts: BTreeMap::new(),
            labels: PhantomData,
        }
    }
}

impl<T> Histogram<T> {
    /// Without any value.
    pub fn new() -> Self {
        Self::default()
    }

    /// This value came.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// This value came so many times; a count that is full stays as it is.
    pub fn record_n(&mut self, value: u64, times: u64) {
        if times > 0 {
            let count = self.counts.entry(bucket(value)).or_default();
            *count = count.saturating_add(times);
        }
    }

    /// As of now; all 0 without any value.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.samples(),
            p0_1: self.at(1),
            p1: self.at(10),
            p5: self.at(50),
            p10: self.at(100),
            p50: self.at(500),
            p90: self.at(900),
            p99: self.at(990),
            p99_9: self.at(999),
        }
    }

    fn samples(&self) -> u64 {
        let counts = self.counts.values();
        counts.fold(0_u64, |sum, count| sum.saturating_add(*count))
    }

    /// The least value that so many thousandths of all do not exceed (nearest rank).
    fn at(&self, thousandths: u64) -> u64 {
        let rank = (u128::from(self.samples()) * u128::from(thousandths)).div_ceil(1_000);
        let mut passed = 0_u128;
        let found = self.counts.iter().find(|(_, count)| {
            passed += u128::from(**count);
            passed >= rank
        });
        found.map_or(0, |(least, _)| *least)
    }
}

/// The least value that is counted together with this one.
fn bucket(value: u64) -> u64 {
    let rest = (u64::BITS - value.leading_zeros()).saturating_sub(BITS);
    (value >> rest) << rest
}

/// How many values came, and what so many thousandths of them do not exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PercentileStats {
    /// Values that came.
    pub samples: u64,
    /// 1 thousandth.
    pub p0_1: u64,
    /// 10 thousandths.
    pub p1: u64,
    /// 50 thousandths.
    pub p5: u64,
    /// 100 thousandths.
    pub p10: u64,
    /// 500 thousandths: the median.
    pub p50: u64,
    /// 900 thousandths.
    pub p90: u64,
    /// 990 thousandths.
    pub p99: u64,
    /// 999 thousandths.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (samples, p50, p90, p99) = (self.samples, self.p50, self.p90, self.p99);
        write!(f, "{samples} values, p50 {p50}, p90 {p90}, p99 {p99}")
    }
}

/// The engine names it in code that only its feature `runtime-stats` calls. That is off: nothing is kept, and nothing can be drawn.
#[derive(Clone, Copy, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Without any row.
    pub fn new() -> Self {
        Self
    }

    /// Another row, which is let go.
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::{Histogram, PercentileStats};

    fn of(values: impl IntoIterator<Item = u64>) -> Histogram {
        let mut histogram = Histogram::new();
        values.into_iter().for_each(|value| histogram.record(value));
        histogram
    }

    #[test]
    fn reported_value_is_at_most_an_eighth_too_low_and_never_too_high() {
        let large = (0..64).flat_map(|bit| [1_u64 << bit, u64::MAX >> bit]);
        for value in (0..1_000).chain(large) {
            let told = of([value]).percentile_stats().p50;
            assert!(told <= value && value - told <= told / 8, "{value}: {told}");
            assert!(value >= 16 || told == value, "{value}: {told}");
        }
    }

    #[test]
    fn percentiles_cover_all_recorded_values() {
        let expected = PercentileStats {
            samples: 1_000,
            p0_1: 1,
            p1: 10,
            p5: 48,
            p10: 96,
            p50: 480,
            p90: 896,
            p99: 960,
            p99_9: 960,
        };
        assert_eq!(of(1..=1_000).percentile_stats(), expected);
        let said = expected.to_string();
        assert_eq!(said, "1000 values, p50 480, p90 896, p99 960");
    }

    #[test]
    fn repeated_value_is_weighted_by_its_count() {
        let mut histogram = of([3]);
        histogram.record_n(7, 0);
        assert_eq!(histogram, of([3]));
        histogram.record_n(7, 98);
        histogram.record(9);
        let told = histogram.percentile_stats();
        assert_eq!((told.samples, told.p1, told.p5), (100, 3, 7));
        assert_eq!((told.p99, told.p99_9), (7, 9));
        histogram.record_n(7, u64::MAX);
        assert_eq!(histogram.percentile_stats().samples, u64::MAX);
        assert_eq!(Histogram::<()>::new().percentile_stats().p99, 0);
    }

    /// A table for values that never come would be the fault of the other library again.
    #[test]
    fn buckets_are_bounded_and_allocated_on_first_use() {
        assert_eq!(Histogram::<()>::new().counts.len(), 0);
        let all = (0..=60).flat_map(|zeros| (0..16_u64).map(move |bits| bits << zeros));
        let all = of(all.flat_map(|least| [least, least | (least >> 4)]));
        assert_eq!(all.counts.len(), 496);
    }
}
