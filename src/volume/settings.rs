//! Where a volume keeps its packs, and for how long.

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// New packs go to the bucket, and not to the cluster.
    pub has_bucket: bool,
    pub retention: Retention,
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
    /// How long a pack stays in the bucket after its last use, for reads and backups that are under way.
    pub garbage_s: u64,
}
