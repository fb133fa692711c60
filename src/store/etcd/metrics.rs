//! The numbers that the node exports as metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use synod_log::Histogram;
use tokio::time::Instant;
use tonic::Code;

/// Go's names of the gRPC codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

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
    /// Namespaces that refuse puts, because of their own alarm or of the quota that they share, or that have a full volume.
    pub namespaces_no_space: u64,
    /// The size of all namespaces together.
    pub namespaces_size_bytes: u64,
    /// The quota of all namespaces together.
    pub namespaces_quota_bytes: u64,
    /// The part of the store's size that automatic compaction cannot free.
    pub retained_bytes: u64,
    /// Whether clients are told of a leader.
    pub has_leader: bool,
    /// New leaders since the start.
    pub leader_changes: u64,
    /// Writes that were not replicated, or whose outcome is unknown.
    pub proposals_failed: u64,
    /// The size of all state machines together.
    pub state_bytes: u64,
    /// The largest such size that fits in the memory of the smallest member.
    pub capacity_bytes: u64,
    /// That member, while it has no room for a large put.
    pub full_member: Option<synod_wire::Token>,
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
    /// The path in gRPC.
    pub grpc_path: &'static str,
    /// `unary`, `server_stream` or `bidi_stream`.
    pub grpc_type: &'static str,
    /// Answered and abandoned calls, by the name of their gRPC code.
    pub codes: Vec<(&'static str, u64)>,
    /// The time until the answer. It is empty for streams, and for calls that wait for other clients.
    pub latency: Histogram,
}

/// The calls of one method.
#[derive(Default)]
pub(crate) struct Calls {
    pub total: Counter,
    pub failed: Counter,
    codes: [Counter; CODES.len()],
    latency: Mutex<Histogram>,
}

impl Calls {
    pub(crate) fn codes(&self) -> Vec<(&'static str, u64)> {
        CODES
            .into_iter()
            .zip(self.codes.iter().map(Counter::get))
            .filter(|(_, count)| *count > 0)
            .collect()
    }

    pub(crate) fn latency(&self) -> Histogram {
        *self.latency.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Records a call when it is dropped, so that the slow calls which clients abandon count too.
pub(crate) struct Outcome<'a> {
    calls: &'a Calls,
    began: Option<Instant>,
    code: Code,
}

impl<'a> Outcome<'a> {
    pub(crate) fn pending(calls: &'a Calls, began: Option<Instant>) -> Self {
        Self {
            calls,
            began,
            code: Code::Cancelled,
        }
    }

    pub(crate) fn set(mut self, code: Code) {
        self.calls.failed.add(u64::from(code != Code::Ok));
        self.code = code;
    }
}

impl Drop for Outcome<'_> {
    fn drop(&mut self) {
        self.calls.codes[self.code as usize].add(1);
        if let Some(began) = self.began {
            self.calls
                .latency
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .record(began.elapsed());
        }
    }
}

#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
