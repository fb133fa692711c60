//! Holds back compaction for members that are receiving a snapshot. Without the entries after that snapshot they would
//! need the next one, and a member on a slow link would never catch up.

use crate::util::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A pin ends this long after the member last answered a chunk.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A pin ends after this many newer snapshots, so that a slow member cannot fill the leader's disk.
const SNAPSHOTS_MAX: u64 = 8;

struct Pin {
    index: u64,
    /// The number of snapshots that this node had written when the transfer began.
    count: u64,
    renewed: Instant,
}

#[derive(Default)]
pub(super) struct Pins(Mutex<BTreeMap<u64, Pin>>);

impl Pins {
    /// Keeps the entries after `index` for this member.
    pub(super) fn renew(&self, member: u64, index: u64, count: u64) {
        let renewed = Instant::now();
        let pin = Pin {
            index,
            count,
            renewed,
        };
        lock(&self.0).insert(member, pin);
    }

    pub(super) fn release(&self, member: u64) {
        lock(&self.0).remove(&member);
    }

    /// Lowers `wanted` to the index up to which the log may be compacted. `matched` gives a member's last entry.
    pub(super) fn limit(
        &self,
        wanted: u64,
        count: u64,
        now: Instant,
        matched: impl Fn(u64) -> u64,
    ) -> u64 {
        let mut pins = lock(&self.0);
        pins.retain(|member, pin| {
            let has_caught_up = pin.index < wanted && matched(*member) >= wanted;
            let is_silent = now.duration_since(pin.renewed) >= SILENCE_MAX;
            !has_caught_up && !is_silent && count <= pin.count + SNAPSHOTS_MAX
        });
        let needed = pins.iter().map(|(id, pin)| pin.index.max(matched(*id)));
        needed.fold(wanted, u64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_ends_when_the_member_catches_up_falls_silent_or_lags_too_far() {
        let limit = |count, after, matched| {
            let pins = Pins::default();
            pins.renew(4, 100, 1);
            pins.limit(500, count, Instant::now() + after, |_| matched)
        };
        assert_eq!(limit(1 + SNAPSHOTS_MAX, Duration::ZERO, 0), 100);
        assert_eq!(limit(3, Duration::ZERO, 300), 300);
        assert_eq!(limit(3, Duration::ZERO, 700), 500);
        assert_eq!(limit(3, SILENCE_MAX, 0), 500);
        assert_eq!(limit(2 + SNAPSHOTS_MAX, Duration::ZERO, 0), 500);
    }
}
