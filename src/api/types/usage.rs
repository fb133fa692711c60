//! The `usage` field of `GET /status`.

use serde::{Deserialize, Serialize};

/// What clients store and do, as far as this node has applied the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Usage {
    /// Revisions, named counter updates, increments and trades since this node started or last loaded a snapshot.
    pub writes: u64,
    /// Keys in the shared keyspace.
    pub keys: u64,
    /// The revision of the shared keyspace.
    pub revision: u64,
    /// The size of the shared keyspace, without history that automatic compaction can free.
    pub size_bytes: u64,
    /// The quota of the shared keyspace.
    pub quota_bytes: u64,
    /// Leases in the shared keyspace.
    pub leases: u64,
    /// Watchers on this node.
    pub watchers: u64,
    /// Applications that have a namespace of keys.
    pub apps: u64,
    /// The size of their namespaces together.
    pub apps_size_bytes: u64,
    /// The quota of their namespaces together.
    pub apps_quota_bytes: u64,
}
