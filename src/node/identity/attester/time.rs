//! The time at which evidence is judged. The host controls the wall clock, and could extend a verdict or a TCB grace
//! period by setting it back. So the newest block's timestamp, advanced by the monotonic clock, is a lower bound.
//!
//! A restart does not help the host: a node needs a recent block to register.

use crate::lock;
use std::sync::Mutex;

/// The newest block time in Unix seconds, and the monotonic time at which it was first seen.
#[derive(Default)]
pub(super) struct ChainTime(Mutex<Option<(u64, u64)>>);

impl ChainTime {
    pub(super) fn observe(&self, block_time_s: u64, monotonic_ms: u64) {
        let mut newest = lock(&self.0);
        if newest.is_none_or(|(known_s, _)| block_time_s > known_s) {
            *newest = Some((block_time_s, monotonic_ms));
        }
    }

    pub(super) fn now_s(&self, wall_s: u64, monotonic_ms: u64) -> u64 {
        let newest = *lock(&self.0);
        newest.map_or(wall_s, |(block_time_s, seen_ms)| {
            let elapsed_s = monotonic_ms.saturating_sub(seen_ms) / 1_000;
            wall_s.max(block_time_s.saturating_add(elapsed_s))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_advances_although_the_host_rewinds_its_clock_and_withholds_blocks() {
        let time = ChainTime::default();
        assert_eq!(time.now_s(1_000, 0), 1_000);
        time.observe(1_000, 0);
        assert_eq!(time.now_s(1_005, 1_000), 1_005);
        assert_eq!(time.now_s(7, 60_000), 1_060);
        // The same block again, or an older one, does not restart the count.
        time.observe(1_000, 60_000);
        time.observe(900, 60_000);
        assert_eq!(time.now_s(7, 120_000), 1_120);
        time.observe(2_000, 120_000);
        assert_eq!(time.now_s(7, 121_000), 2_001);
    }
}
