//! The snapshots that precede each change of an application's version, and that stay for a week.

use serde::{Deserialize, Serialize};

/// How long the snapshot from before an upgrade is kept, whatever the retention options say.
pub const UPGRADE_KEEP_S: u64 = 7 * 86_400;

/// Who has last written an application's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Author {
    /// A guard that records no version, such as that of release 0.6.0, or one that runs a single program.
    #[default]
    Unknown,
    /// The files are those of a restored snapshot.
    Restore,
    /// The version with this compose hash.
    Version([u8; 32]),
}

/// A snapshot that was taken because another version was about to start.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct UpgradeSnapshot {
    pub author: Author,
    /// On the catalog's clock.
    pub until_s: u64,
}
