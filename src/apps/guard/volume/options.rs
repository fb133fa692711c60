//! The options of a volume.

pub use crate::options::Task;
use std::path::PathBuf;
use synod_bucket::Credentials;
pub use synod_bucket::Location;
pub use synod_volume::RetentionOptions;
pub use synod_volume::recovery::Source;

pub struct VolumeOptions {
    pub bucket: Option<BucketOptions>,
    /// The bucket that a restore, an export or a listing of snapshots reads instead.
    pub from_bucket: Option<BucketOptions>,
    pub cache_bytes: Option<u64>,
    pub retention: RetentionOptions,
    pub publishes: bool,
    /// A running copy reads it again while it waits for an approval.
    pub approval_file: Option<PathBuf>,
    pub restore: Option<Source>,
    /// What to do instead of running a program.
    pub task: Option<Task>,
}

pub struct BucketOptions {
    pub location: Location,
    pub credentials: Option<Credentials>,
    /// PEM.
    pub ca: Option<String>,
}
