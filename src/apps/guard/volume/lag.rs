//! Measures how long the bucket has lacked a write.

use std::time::{Duration, Instant};

/// A volume with new writes begins a checkpoint every minute.
const LAG_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct BucketLag {
    /// The number of operations that the bucket is known to have.
    stored: u64,
    /// An operation that the bucket lacks, and since when.
    awaited: Option<(u64, Instant)>,
}

impl BucketLag {
    /// Returns whether a checkpoint is overdue. `last` is the newest operation, and `stored` is
    /// [`synod_volume::Volume::operations_in_bucket`].
    pub(super) fn is_overdue(&mut self, last: u64, stored: Option<u64>, now: Instant) -> bool {
        self.stored = stored.unwrap_or(self.stored);
        let awaited = self
            .awaited
            .filter(|(operation, _)| *operation > self.stored);
        self.awaited = awaited.or((last > self.stored).then_some((last, now)));
        self.awaited
            .is_some_and(|(_, since)| now - since >= LAG_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_the_bucket_lacks_makes_a_checkpoint_overdue() {
        let (mut lag, start) = (BucketLag::default(), Instant::now());
        for (minute, last, stored, expected) in [
            // An idle volume, also while a checkpoint without new writes is being stored.
            (0, 7, Some(7), false),
            (60, 7, None, false),
            (120, 7, None, false),
            // A busy volume, whose bucket is always a little behind.
            (121, 8, Some(7), false),
            (125, 20, Some(10), false),
            (129, 30, Some(25), false),
            // The bucket stops, and then catches up.
            (133, 40, Some(25), false),
            (134, 40, None, true),
            (135, 40, Some(40), false),
        ] {
            let now = start + Duration::from_secs(60 * minute);
            assert_eq!(lag.is_overdue(last, stored, now), expected, "{minute}");
        }
    }
}
