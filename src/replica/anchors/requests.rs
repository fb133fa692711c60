//! Limits the anchors and the reads of the chain that applications can cause. It has no clock and does no I/O.

/// So many requested anchors can follow each other without a pause.
const BURST: u64 = 16;
/// The pause between two reads of the chain doubles between these, while a requested anchor is missing.
const READ_PAUSE_MIN_MS: u64 = 500;
const READ_PAUSE_MAX_MS: u64 = 30_000;

/// Times are monotonic milliseconds.
#[derive(Default)]
pub(super) struct Requests {
    interval_ms: u64,
    /// When the whole burst is available again.
    refilled_at: u64,
    /// The anchor's size while it was too small, the next read, and the pause after that.
    reads: Option<(u64, u64, u64)>,
}

impl Requests {
    pub(super) fn new(interval_ms: u64) -> Self {
        Self {
            interval_ms,
            ..Self::default()
        }
    }

    pub(super) fn allows(&self, now: u64) -> bool {
        self.refilled_at <= now + (BURST - 1) * self.interval_ms
    }

    pub(super) fn charge(&mut self, now: u64) {
        self.refilled_at = self.refilled_at.max(now) + self.interval_ms;
    }

    /// Whether to read the chain now, for an anchor that will replace the one of this size. An idle node reads rarely.
    pub(super) fn should_read(&mut self, now: u64, anchored: u64) -> bool {
        let known = self.reads.filter(|(size, ..)| *size == anchored);
        let first = (anchored, now + READ_PAUSE_MIN_MS, READ_PAUSE_MIN_MS);
        let (_, due, pause_ms) = self.reads.insert(known.unwrap_or(first));
        let is_due = now >= *due;
        if is_due {
            *pause_ms = READ_PAUSE_MAX_MS.min(2 * *pause_ms);
            *due = now + *pause_ms;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_followed_by_one_anchor_in_each_interval() {
        let (mut requests, mut sent) = (Requests::new(100), Vec::new());
        for now in (0..300).chain(1_000_000..1_000_050) {
            if requests.allows(now) {
                requests.charge(now);
                sent.push(now);
            }
        }
        let expected = (0..BURST).chain([100, 200]);
        assert_eq!(
            sent,
            Vec::from_iter(expected.chain(1_000_000..1_000_000 + BURST))
        );
    }

    #[test]
    fn reads_back_off_until_another_anchor_is_mined() {
        let mut requests = Requests::new(100);
        let mut reads = |from: u64, anchored| {
            Vec::from_iter((from..from + 4_000).filter(|now| requests.should_read(*now, anchored)))
        };
        assert_eq!(reads(0, 7), [500, 1_500, 3_500]);
        assert_eq!(reads(4_000, 7), [7_500]);
        assert_eq!(reads(8_000, 9), [8_500, 9_500, 11_500]);
    }
}
