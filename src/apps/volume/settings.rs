//! Where a volume keeps its packs, and for how long.

use serde::{Deserialize, Serialize};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// A hash of the chain, the contract and the counter's name.
pub type ClusterId = [u8; 8];

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub cluster: ClusterId,
    /// New packs go to the bucket, and not to the cluster.
    pub has_bucket: bool,
    /// The defaults. A start replaces them with `options`, and with the options that the volume remembers.
    pub retention: Retention,
    pub options: RetentionOptions,
    /// A record ends before it is larger than this, unless it has only one operation. It must fit in one request.
    pub record_bytes: u64,
    /// A pack ends once it is this large.
    pub pack_bytes: u64,
    /// A checkpoint starts when the log is this large, or earlier if the quota is small.
    pub checkpoint_bytes: u64,
}

impl Settings {
    pub fn new(has_bucket: bool, retention: Retention) -> Self {
        Self {
            has_bucket,
            retention,
            cluster: ClusterId::default(),
            options: RetentionOptions::default(),
            record_bytes: MIB,
            pack_bytes: if has_bucket { 8 * MIB } else { 128 * KIB },
            checkpoint_bytes: 32 * MIB,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// The time between snapshots. It must not be 0.
    pub interval_s: u64,
    /// How many of the newest snapshots are kept.
    pub recent: usize,
    /// For how many days the first snapshot is kept. Days without a snapshot do not count.
    pub daily: usize,
    /// How long a pack or a root stays in the bucket after its last use, for reads and copies that are under way.
    pub garbage_s: u64,
}

impl Retention {
    /// Without a bucket, snapshots take quota, so they are off.
    pub fn defaults(has_bucket: bool) -> Self {
        let (recent, daily) = if has_bucket { (24, 7) } else { (0, 0) };
        Self {
            interval_s: 3_600,
            recent,
            daily,
            garbage_s: 900,
        }
    }
}

/// The fields of [`Retention`] that the user has set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionOptions {
    pub interval_s: Option<u64>,
    pub recent: Option<usize>,
    pub daily: Option<usize>,
    pub garbage_s: Option<u64>,
}

impl RetentionOptions {
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            interval_s: self.interval_s.or(other.interval_s),
            recent: self.recent.or(other.recent),
            daily: self.daily.or(other.daily),
            garbage_s: self.garbage_s.or(other.garbage_s),
        }
    }

    pub fn over(self, defaults: Retention) -> Retention {
        Retention {
            interval_s: self.interval_s.unwrap_or(defaults.interval_s),
            recent: self.recent.unwrap_or(defaults.recent),
            daily: self.daily.unwrap_or(defaults.daily),
            garbage_s: self.garbage_s.unwrap_or(defaults.garbage_s),
        }
    }
}
