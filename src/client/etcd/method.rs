//! etcd's methods, and which of them may be repeated.

/// A method for [`crate::Etcd::call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs)] // etcd's API reference documents them
pub enum EtcdMethod {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    LeaseGrant,
    LeaseRevoke,
    /// One request and its response.
    LeaseKeepAlive,
    LeaseTimeToLive,
    Status,
    Alarm,
}

impl EtcdMethod {
    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Range => "/etcdserverpb.KV/Range",
            Self::Put => "/etcdserverpb.KV/Put",
            Self::DeleteRange => "/etcdserverpb.KV/DeleteRange",
            Self::Txn => "/etcdserverpb.KV/Txn",
            Self::Compact => "/etcdserverpb.KV/Compact",
            Self::LeaseGrant => "/etcdserverpb.Lease/LeaseGrant",
            Self::LeaseRevoke => "/etcdserverpb.Lease/LeaseRevoke",
            Self::LeaseKeepAlive => "/etcdserverpb.Lease/LeaseKeepAlive",
            Self::LeaseTimeToLive => "/etcdserverpb.Lease/LeaseTimeToLive",
            Self::Status => "/etcdserverpb.Maintenance/Status",
            Self::Alarm => "/etcdserverpb.Maintenance/Alarm",
        }
    }
}

/// When a failed request is sent again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    Always,
    IfNotApplied,
}

/// The ends of the gRPC and JSON paths that are safe to repeat.
const REPEATABLE: [[&str; 2]; 8] = [
    [".KV/Range", "/kv/range"],
    [".Lease/LeaseKeepAlive", "/lease/keepalive"],
    [".Lease/LeaseTimeToLive", "/lease/timetolive"],
    [".Lease/LeaseLeases", "/lease/leases"],
    [".Election/Leader", "/election/leader"],
    [".Cluster/MemberList", "/cluster/member/list"],
    [".Maintenance/Status", "/maintenance/status"],
    [".Maintenance/HashKV", "/maintenance/hashkv"],
];

impl Repeat {
    /// An unknown path counts as a write.
    pub(super) fn of(path: &str) -> Self {
        match path.starts_with("/receipts/")
            || REPEATABLE
                .as_flattened()
                .iter()
                .any(|end| path.ends_with(end))
        {
            true => Self::Always,
            false => Self::IfNotApplied,
        }
    }
}
