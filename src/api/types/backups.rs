//! The bodies of `GET /backups` and `POST /backup/check/file`.

use serde::{Deserialize, Serialize};

/// The schedule of backups, as this node has last seen the bucket or folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BackupSchedule {
    /// The bucket's URL, or the folder. Null if no backups are scheduled.
    pub destination: Option<String>,
    /// Seconds between two backups.
    pub interval_s: u64,
    /// Retention keeps this many newest backups, and the last backup of this many days.
    pub keep: u64,
    /// The newest backup of the current log.
    pub last: Option<StoredBackup>,
    /// The cluster's newest backups, at most 100, newest first.
    pub recent: Vec<StoredBackup>,
    /// No backup has been stored for too long.
    pub overdue: bool,
    /// Why this node's last attempt to list, store or delete backups failed. Only the leader stores and deletes.
    pub error: Option<String>,
}

/// A backup in the bucket or folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StoredBackup {
    /// Its path below the destination.
    pub name: String,
    /// Its URL, or its path on the node.
    #[serde(default)]
    pub url: String,
    /// When it was taken, in Unix seconds.
    pub time: u64,
    /// The last log entry that it includes.
    pub index: u64,
    /// Its size.
    pub size_bytes: u64,
    /// False if it is from another log, from before a recovery, or has writes that were rolled back. Retention never
    /// deletes such a backup.
    pub current: bool,
}

/// A backup that has passed a node's check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BackupCheck {
    /// The last log entry that it includes.
    pub index: u64,
    /// It was saved without a quorum, so it may lack acknowledged writes.
    pub may_be_stale: bool,
    /// The voters at its time. A restore needs a majority of them.
    pub voters: Vec<u64>,
    /// The same voters as one set, or as two if they were changing. A restore needs a majority of each.
    #[serde(default)]
    pub voter_sets: Vec<Vec<u64>>,
    /// The Raft term of its last entry. Null after a trial restore.
    #[serde(default)]
    pub raft_term: Option<u64>,
}
