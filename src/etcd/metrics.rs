//! The numbers that the node exports as metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// The counters and gauges of one node. Those that describe a store are of the shared keyspace. Namespaces appear only
/// in totals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// The calls of each method since the start.
    pub requests: Vec<MethodCount>,
    /// Open streams, and waiting `Lock` and `Campaign` calls.
    pub streams: u64,
    /// Calls and streams that wait for memory or for a scan.
    pub waiting: u64,
    /// Refusals since the start, by the name of their limit.
    pub refused: Vec<(&'static str, u64)>,
    /// Watchers.
    pub watchers: u64,
    /// Bytes of large responses that clients have not read yet.
    pub buffered_bytes: u64,
    /// Watch events since the start.
    pub events_sent: u64,
    /// Streams that were ended because their client did not read.
    pub slow_watchers: u64,
    /// Leases that this node has expired as the leader.
    pub leases_expired: u64,
    /// Automatic compactions by this node as the leader.
    pub compactions: u64,
    /// The applied revision.
    pub revision: u64,
    /// The oldest readable revision, or 0 before the first compaction.
    pub compacted_revision: u64,
    /// Keys that exist.
    pub keys: u64,
    /// Leases that exist.
    pub leases: u64,
    /// The size of the store, which counts against the quota.
    pub size_bytes: u64,
    /// The cluster's quota.
    pub quota_bytes: u64,
    /// Whether the NOSPACE alarm is raised.
    pub no_space: bool,
    /// Applications that have a namespace.
    pub namespaces: u64,
    /// Namespaces that refuse puts, because of their own alarm or of the quota that they share.
    pub namespaces_no_space: u64,
    /// The size of all namespaces together.
    pub namespaces_size_bytes: u64,
    /// The quota of all namespaces together.
    pub namespaces_quota_bytes: u64,
}

/// The calls of one method, in both protocols.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MethodCount {
    /// The service and the method, such as `KV.Put`.
    pub method: &'static str,
    /// All calls.
    pub total: u64,
    /// Calls that got an error instead of a response or a stream.
    pub failed: u64,
}

#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
