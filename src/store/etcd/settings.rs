//! The settings of the services, and their defaults.

use std::time::Duration;
use synod_wire::{ClusterId, Token};

/// The default of [`Settings::quota_bytes`].
pub const QUOTA_BYTES_DEFAULT: u64 = synod_kv::DEFAULT_QUOTA_BYTES;
/// The default of [`Settings::app_quota_bytes`].
pub const APP_QUOTA_BYTES_DEFAULT: u64 = synod_kv::DEFAULT_APP_QUOTA_BYTES;
/// The default of [`Settings::all_apps_quota_bytes`].
pub const ALL_APPS_QUOTA_BYTES_DEFAULT: u64 = synod_kv::DEFAULT_ALL_APPS_QUOTA_BYTES;

/// How much history automatic compaction keeps. Unless it is off, it keeps less when the quota is near.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retention {
    /// Only clients compact.
    Off,
    /// The revisions of this period.
    Age(Duration),
    /// This many revisions.
    Revisions(u64),
    /// As much as the quota has room for.
    Space,
}

/// The settings of one node. The leader's retention applies to the cluster, and its quotas until the owner sets others.
///
/// The limits on streams, watchers and bytes follow from [`Self::memory_bytes`]. The fields that end in `_max` lower them.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The cluster. Its first eight bytes are etcd's cluster id.
    pub cluster: ClusterId,
    /// This node. The token is etcd's member id.
    pub token: Token,
    /// The size of the store at which writes raise the NOSPACE alarm.
    pub quota_bytes: u64,
    /// The same for each application's namespace.
    pub app_quota_bytes: u64,
    /// The size of all namespaces together at which they refuse puts and grants.
    pub all_apps_quota_bytes: u64,
    /// The largest replicated state that fits in this node's memory.
    pub capacity_bytes: u64,
    /// The history to keep.
    pub retention: Retention,
    /// The memory for calls, streams and responses, which all callers share.
    pub memory_bytes: u64,
    /// Open streams, and waiting `Lock` and `Campaign` calls.
    pub streams_max: u32,
    /// Watchers on this node. A watcher counts once more for each KiB of its key range.
    pub watchers_max: u32,
    /// Watchers on one stream.
    pub stream_watchers_max: u32,
    /// Bytes of the requests of more than 4 KiB that are in progress.
    pub request_bytes_max: u32,
    /// Bytes of large responses that clients have not read yet.
    pub response_bytes_max: u32,
    /// Bytes of large batches of events that watchers have read but not sent yet.
    pub event_bytes_max: u32,
    /// A request waits this long for a leader.
    pub request_timeout: Duration,
    /// A client that has read nothing for this long loses its response, if others wait for that memory.
    pub stall_timeout: Duration,
    /// A stream that requires a leader ends when the node has not seen the cluster commit for this long.
    pub leader_timeout: Duration,
    /// The interval of progress notifications, for watchers that ask for them.
    pub progress_interval: Duration,
}

impl Settings {
    /// The defaults.
    pub fn new(cluster: ClusterId, token: Token) -> Self {
        Self {
            cluster,
            token,
            quota_bytes: QUOTA_BYTES_DEFAULT,
            app_quota_bytes: APP_QUOTA_BYTES_DEFAULT,
            all_apps_quota_bytes: ALL_APPS_QUOTA_BYTES_DEFAULT,
            capacity_bytes: u64::MAX,
            retention: Retention::Space,
            memory_bytes: 1 << 30,
            streams_max: u32::MAX,
            watchers_max: u32::MAX,
            stream_watchers_max: u32::MAX,
            // More would only wait in the queue of the log, where writes time out.
            request_bytes_max: 32 << 20,
            response_bytes_max: u32::MAX,
            event_bytes_max: u32::MAX,
            request_timeout: Duration::from_secs(7),
            stall_timeout: Duration::from_secs(10),
            leader_timeout: Duration::from_secs(5),
            progress_interval: Duration::from_secs(30),
        }
    }
}
