//! Why a request is refused. Clients recognise etcd's errors by their text, so those texts must not change.

mod auth;

pub use auth::AuthError;

use serde::{Deserialize, Serialize};
use std::fmt;

const INVALID_ARGUMENT: i32 = 3;
const NOT_FOUND: i32 = 5;
const RESOURCE_EXHAUSTED: i32 = 8;
const FAILED_PRECONDITION: i32 = 9;
const OUT_OF_RANGE: i32 = 11;
const UNAVAILABLE: i32 = 14;

/// A refusal. The request has changed nothing, except that `NoSpace` raises the alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Error {
    /// A key is empty.
    EmptyKey,
    /// A put keeps the value or the lease of a key that does not exist.
    KeyNotFound,
    /// A put has both `ignore_value` and a value.
    ValueProvided,
    /// A put has both `ignore_lease` and a lease.
    LeaseProvided,
    /// A transaction has too many operations or conditions.
    TooManyOps,
    /// A transaction puts a key twice, or puts and deletes it.
    DuplicateKey,
    /// The revision has been compacted.
    Compacted,
    /// The revision does not exist yet.
    FutureRevision,
    /// The store has reached its quota.
    NoSpace,
    /// The lease does not exist.
    LeaseNotFound,
    /// The lease's id is taken.
    LeaseExists,
    /// The time to live is too long.
    LeaseTtlTooLarge,
    /// The request exceeds [`crate::REQUEST_BYTES_MAX`].
    RequestTooLarge,
    /// Transactions are nested deeper than [`crate::TXN_DEPTH_MAX`].
    TooDeep,
    /// The store has as many leases as it allows.
    TooManyLeases,
    /// The response would be too large.
    ResponseTooLarge,
    /// A transaction would scan too many keys.
    TooMuchWork,
    /// A transaction that writes was evaluated as a read.
    NotReadOnly,
    /// The application has no namespace, and the cluster has as many as it allows.
    TooManyNamespaces,
    /// All namespaces together have reached their quota.
    NamespacesFull,
    /// A decision about an application does not have the next number.
    DecisionOutOfOrder,
    /// The caller lacks a permission, or a change of the users or roles is invalid.
    Auth(AuthError),
    /// The alarm names as many members as it can.
    TooManyAlarms,
    /// The store serves no clients until its import is finished or aborted.
    Importing,
    /// An import would replace keys or leases.
    ImportNotEmpty,
    /// An import would use revisions again.
    ImportBehind,
    /// The unfinished import has another source.
    ImportOfOtherSource,
    /// The step is not the next one of the current session.
    ImportTakenOver,
    /// The step does not fit the copy.
    ImportInconsistent,
    /// The copy would exceed the quota.
    ImportTooLarge,
}

impl Error {
    /// The gRPC status code.
    pub fn code(self) -> i32 {
        match self {
            Self::EmptyKey
            | Self::KeyNotFound
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::TooManyOps
            | Self::DuplicateKey
            | Self::RequestTooLarge
            | Self::TooDeep
            | Self::NotReadOnly => INVALID_ARGUMENT,
            Self::Auth(why) => why.status().0,
            Self::LeaseNotFound => NOT_FOUND,
            Self::Importing => UNAVAILABLE,
            Self::TooManyAlarms
            | Self::ImportNotEmpty
            | Self::ImportBehind
            | Self::ImportOfOtherSource
            | Self::ImportTakenOver
            | Self::ImportInconsistent
            | Self::ImportTooLarge => FAILED_PRECONDITION,
            Self::NoSpace
            | Self::TooManyLeases
            | Self::ResponseTooLarge
            | Self::TooMuchWork
            | Self::TooManyNamespaces
            | Self::NamespacesFull => RESOURCE_EXHAUSTED,
            Self::LeaseExists | Self::DecisionOutOfOrder => FAILED_PRECONDITION,
            Self::Compacted | Self::FutureRevision | Self::LeaseTtlTooLarge => OUT_OF_RANGE,
        }
    }

    /// The gRPC status message.
    pub fn message(self) -> &'static str {
        match self {
            Self::Auth(why) => why.status().1,
            Self::EmptyKey => "etcdserver: key is not provided",
            Self::KeyNotFound => "etcdserver: key not found",
            Self::ValueProvided => "etcdserver: value is provided",
            Self::LeaseProvided => "etcdserver: lease is provided",
            Self::TooManyOps => "etcdserver: too many operations in txn request",
            Self::DuplicateKey => "etcdserver: duplicate key given in txn request",
            Self::Compacted => "etcdserver: mvcc: required revision has been compacted",
            Self::FutureRevision => "etcdserver: mvcc: required revision is a future revision",
            Self::NoSpace => "etcdserver: mvcc: database space exceeded",
            Self::LeaseNotFound => "etcdserver: requested lease not found",
            Self::LeaseExists => "etcdserver: lease already exists",
            Self::LeaseTtlTooLarge => "etcdserver: too large lease TTL",
            Self::RequestTooLarge => "etcdserver: request is too large",
            Self::TooDeep => "synod: transactions are nested too deeply; use at most 16 levels",
            Self::TooManyLeases => "synod: too many leases; revoke some, or let keys share a lease",
            Self::ResponseTooLarge => {
                "synod: the response would exceed 3 MiB for a write or 2 GiB for a read, so nothing was changed; \
                 use a limit or a smaller range, or do not ask for previous values"
            }
            Self::TooMuchWork => {
                "synod: the transaction scans too many keys, so nothing was changed; use fewer or smaller ranges"
            }
            Self::TooManyAlarms => "synod: too many members have an alarm; disarm them first",
            Self::Importing => {
                "synod: an import is in progress; end it with `synod kv import --from URL --switch` or `--abort`"
            }
            Self::ImportNotEmpty => {
                "synod: the store has keys or leases, which an import never replaces; delete them, or use a new cluster"
            }
            Self::ImportBehind => {
                "synod: the store has already used the source's revision; import into a new cluster"
            }
            Self::ImportOfOtherSource => {
                "synod: an import from another etcd cluster is in progress; `synod kv import --abort` discards it"
            }
            Self::ImportTakenOver => {
                "synod: another command has taken over, finished or aborted the import"
            }
            Self::ImportInconsistent => {
                "synod: the source's data does not continue the copy; run `synod kv import --abort` and start again"
            }
            Self::ImportTooLarge => {
                "synod: the source does not fit into the quota; raise it with `synod app quotas`, and import again"
            }
            Self::NotReadOnly => "synod: the transaction writes; submit it as a command",
            Self::TooManyNamespaces => {
                "synod: the cluster has no room for another application's namespace; use another cluster"
            }
            Self::DecisionOutOfOrder => {
                "synod: this is not the next decision about the application; sign a new one"
            }
            Self::NamespacesFull => {
                "synod: the applications' namespaces together have reached their quota; delete keys and compact, or \
                 ask the cluster's owner to raise it with `synod app quotas`"
            }
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for Error {}
