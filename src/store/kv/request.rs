//! Requests and commands. They are stored in the log, so a released field never changes and new variants go at the end.

pub(crate) mod auth;

use crate::nesting;
use crate::response::KeyValue;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Bound;
use synod_log::format::shared;
use synod_proof::ReadRequest;
use synod_wire::Hash;

/// One key or an interval of keys, written as etcd's `key` and `range_end`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyRange {
    /// The first key.
    pub key: Bytes,
    /// The exclusive end. Empty selects only `key`, and a single zero byte selects every key from `key` on.
    pub end: Bytes,
}

impl KeyRange {
    /// The range of etcd's `key` and `range_end`.
    pub fn new(key: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        let (key, end) = (key.into(), end.into());
        Self { key, end }
    }

    /// One key.
    pub fn single(key: impl Into<Bytes>) -> Self {
        Self::new(key, Bytes::new())
    }

    /// Every key that starts with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let prefix: Bytes = prefix.into();
        match prefix.iter().rposition(|byte| *byte < u8::MAX) {
            Some(last) => {
                let mut end = prefix[..=last].to_vec();
                end[last] += 1;
                Self::new(prefix, end)
            }
            None if prefix.is_empty() => Self::new(vec![0], vec![0]),
            None => Self::new(prefix, vec![0]),
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => key == &self.key[..],
            [0] => key >= &self.key[..],
            end => key >= &self.key[..] && key < end,
        }
    }

    /// `None` if the range ends before its first key.
    pub(crate) fn bounds(&self) -> Option<KeyBounds<'_>> {
        let key = &self.key[..];
        let end = match &self.end[..] {
            [] => Bound::Included(key),
            [0] => Bound::Unbounded,
            end if end <= key => return None,
            end => Bound::Excluded(end),
        };
        Some((Bound::Included(key), end))
    }
}

pub(crate) type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

impl fmt::Debug for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyRange").finish_non_exhaustive()
    }
}

/// The direction of a sort.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SortOrder {
    /// Ascending, but a limit is applied before the sort.
    #[default]
    None,
    /// Lowest first.
    Ascend,
    /// Highest first.
    Descend,
}

/// The field to sort by. Ties are in ascending order of their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The number of puts since the key was created.
    Version,
    /// The revision that created the key.
    Create,
    /// The revision of the last put.
    Mod,
    /// The value.
    Value,
}

/// Reads keys. A number that is zero has no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeRequest {
    /// The keys to read.
    pub range: KeyRange,
    /// The most keys to return.
    pub limit: i64,
    /// Reads the store as it was at this revision.
    pub revision: i64,
    /// The direction of the sort.
    pub sort_order: SortOrder,
    /// The field to sort by.
    pub sort_target: SortTarget,
    /// Leaves the values out.
    pub keys_only: bool,
    /// Returns only the count.
    pub count_only: bool,
    /// Leaves out keys that were last put before this revision.
    pub min_mod_revision: i64,
    /// Leaves out keys that were last put after this revision.
    pub max_mod_revision: i64,
    /// Leaves out keys that were created before this revision.
    pub min_create_revision: i64,
    /// Leaves out keys that were created after this revision.
    pub max_create_revision: i64,
}

impl RangeRequest {
    /// Reads the current values of `range`.
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            ..Self::default()
        }
    }
}

/// A [`ReadRequest`] in the form that the log stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRange {
    nonce: Hash,
    pub(crate) range: KeyRange,
    pub(crate) limit: u64,
    pub(crate) revision: u64,
    pub(crate) keys_only: bool,
}

impl SignedRange {
    /// Copies the request.
    pub fn new(request: &ReadRequest) -> Self {
        Self {
            nonce: request.nonce,
            range: KeyRange::new(request.key.clone(), request.range_end.clone()),
            limit: request.limit,
            revision: request.revision,
            keys_only: request.keys_only,
        }
    }

    pub(crate) fn to_request(&self) -> ReadRequest {
        let mut request = ReadRequest::new(&self.range.key[..], &self.range.end[..], self.nonce);
        request.limit = self.limit;
        request.revision = self.revision;
        request.keys_only = self.keys_only;
        request
    }
}

/// Writes one key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PutRequest {
    /// The key, which must not be empty.
    #[serde(deserialize_with = "shared::deserialize")]
    pub key: Bytes,
    /// The value.
    #[serde(deserialize_with = "shared::deserialize")]
    pub value: Bytes,
    /// The lease whose end deletes the key, or 0.
    pub lease: i64,
    /// Returns the previous version.
    pub prev_kv: bool,
    /// Keeps the current value.
    pub ignore_value: bool,
    /// Keeps the current lease.
    pub ignore_lease: bool,
}

impl PutRequest {
    /// A put without a lease.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self {
            key: key.into(),
            value: value.into(),
            ..Self::default()
        }
    }
}

impl fmt::Debug for PutRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PutRequest")
            .field("lease", &self.lease)
            .field("prev_kv", &self.prev_kv)
            .field("ignore_value", &self.ignore_value)
            .field("ignore_lease", &self.ignore_lease)
            .finish_non_exhaustive()
    }
}

/// Deletes keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeleteRequest {
    /// The keys to delete.
    pub range: KeyRange,
    /// Returns the deleted keys and their values.
    pub prev_kv: bool,
}

impl DeleteRequest {
    /// Deletes `range`.
    pub fn new(range: KeyRange, prev_kv: bool) -> Self {
        Self { range, prev_kv }
    }
}

/// How a key's field has to relate to the operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CompareResult {
    /// The field equals the operand.
    Equal,
    /// The field is greater.
    Greater,
    /// The field is less.
    Less,
    /// The field differs.
    NotEqual,
}

/// The field to compare, and the operand.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CompareTarget {
    /// The number of puts since the key was created.
    Version(i64),
    /// The revision that created the key.
    Create(i64),
    /// The revision of the last put.
    Mod(i64),
    /// The value.
    Value(Bytes),
    /// The lease.
    Lease(i64),
}

impl fmt::Debug for CompareTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(operand) => write!(f, "Version({operand})"),
            Self::Create(operand) => write!(f, "Create({operand})"),
            Self::Mod(operand) => write!(f, "Mod({operand})"),
            Self::Value(_) => f.write_str("Value(..)"),
            Self::Lease(operand) => write!(f, "Lease({operand})"),
        }
    }
}

/// A condition on every key of a range. If there is no key, numbers count as 0 and a comparison of values fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Compare {
    /// The keys to test.
    pub range: KeyRange,
    /// The relation that has to hold.
    pub result: CompareResult,
    /// The field and the operand.
    pub target: CompareTarget,
}

impl Compare {
    /// A condition on `range`.
    pub fn new(range: KeyRange, result: CompareResult, target: CompareTarget) -> Self {
        Self {
            range,
            result,
            target,
        }
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Op {
    /// A read, which sees the transaction's earlier writes.
    Range(RangeRequest),
    /// A put.
    Put(PutRequest),
    /// A delete.
    Delete(DeleteRequest),
    /// A nested transaction. Its conditions see the store as it was before the outermost transaction.
    Txn(#[serde(deserialize_with = "nesting::limited")] Txn),
}

/// An atomic if-then-else. All its writes share one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Txn {
    /// The conditions.
    pub compare: Vec<Compare>,
    /// Runs if all conditions hold.
    pub success: Vec<Op>,
    /// Runs otherwise.
    pub failure: Vec<Op>,
}

impl Txn {
    /// If all of `compare` hold then `success`, else `failure`.
    pub fn new(compare: Vec<Compare>, success: Vec<Op>, failure: Vec<Op>) -> Self {
        Self {
            compare,
            success,
            failure,
        }
    }

    /// Whether no branch has a put or a delete, so that [`crate::Kv::read_txn`] can evaluate it.
    pub fn is_read_only(&self) -> bool {
        self.ops().all(|op| match op {
            Op::Range(_) => true,
            Op::Put(_) | Op::Delete(_) => false,
            Op::Txn(nested) => nested.is_read_only(),
        })
    }

    /// The operations of both branches.
    pub(crate) fn ops(&self) -> impl Iterator<Item = &Op> {
        self.success.iter().chain(&self.failure)
    }
}

/// A change of the store. Each variant names the [`crate::Response`] that it gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Writes a key: `Put`.
    Put(PutRequest),
    /// Deletes keys: `Delete`.
    Delete(DeleteRequest),
    /// Runs a transaction: `Txn`.
    Txn(Txn),
    /// Discards the history before a revision: `Done`. `Sweep` frees the memory of a large compaction.
    Compact {
        /// The oldest revision that stays readable.
        revision: i64,
    },
    /// Creates a lease: `Lease`.
    Grant {
        /// The lease's id, or 0 for a generated one.
        id: i64,
        /// The time to live in seconds.
        ttl: i64,
    },
    /// Ends a lease and deletes its keys: `Done`.
    Revoke {
        /// The lease.
        id: i64,
    },
    /// Restarts a lease's time to live: `Lease`, with a TTL of 0 if the lease does not exist.
    KeepAlive {
        /// The lease.
        id: i64,
    },
    /// Raises or disarms the NOSPACE alarm: `Alarm`.
    SetAlarm {
        /// The new state.
        active: bool,
    },
    /// From the leader. Revokes a bounded number of the leases that are due at the entry's time: `Expired`.
    Expire,
    /// From the leader. Frees a bounded number of compacted versions: `Done`.
    Sweep,
    /// From the leader. Restarts every lease's time to live, after clients were unable to write: `Done`.
    RenewLeases,
    /// From the leader. Replicates its configured quota: `Done`.
    SetQuota {
        /// The quota.
        bytes: u64,
    },
    /// From the leader, at feature level 3. Revokes a bounded number of these leases: `Expired`.
    ExpireLeases {
        /// The index of the leader's first entry. The command does nothing under another, which may have renewed them.
        term: u64,
        /// The index that the leader had applied. A lease that was granted after it is spared.
        as_of: u64,
        /// The leases.
        ids: Vec<i64>,
    },
    /// From the leader, at feature level 3. Replicates whether history must stay when a write needs its space: `Done`.
    KeepHistory(bool),
    /// At feature level 3. Makes every node erase what has been compacted and swept from its files: `Done`.
    Defragment,
    /// At feature level 3. Changes nothing, and records the hash of a read's result: `SignedRead` or `ReadDeferred`.
    SignedRead(Box<SignedRange>),
    /// At feature level 3, and not in a namespace. Changes the users or roles: `Done`.
    Auth(Box<auth::AuthCommand>),
    /// At feature level 3, and not in a namespace. Runs another command if the caller has the permissions for it.
    As(#[serde(deserialize_with = "nesting::once")] Box<(auth::Identity, Command)>),
    /// At feature level 3. Like `SetAlarm`, for one member: `Alarm`.
    SetMemberAlarm {
        /// The member's id.
        member: u64,
        /// The new state.
        active: bool,
    },
    /// At feature level 3. A step in copying another store: `Done`. A step that is sent twice takes effect once.
    Import {
        /// Identifies the importing process. Only the one that sent the latest `Open` may go on.
        session: u64,
        /// Counts the session's steps.
        number: u64,
        /// The step.
        step: ImportStep,
    },
    /// At feature level 5, and not in a namespace. Writes keys back from a backup: `Txn`, or `Done` for a repeat.
    Undo(UndoStep),
}

/// A step of an undo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoStep {
    /// The number that the owner has signed.
    pub number: u64,
    /// A random id, which tells a retry from a second use of the number.
    pub id: u64,
    /// Batch 0 uses up the number, and ends any earlier undo. The later batches have the writes.
    pub batch: u64,
    /// Each put runs only if its key still has this revision. A missing key has revision 0.
    pub writes: Vec<(i64, PutRequest)>,
}

/// The steps of an import, in their usual order. A key with version 0 is a deleted one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ImportStep {
    /// Begins an import into an empty store, or takes over an unfinished one.
    Open {
        /// The source's cluster id.
        source: u64,
        /// Its current revision.
        revision: i64,
    },
    /// Keeps the copied keys and drops their history, so that `Load` can correct them.
    Rebase {
        /// The revision at which the source is read.
        revision: i64,
    },
    /// Sets keys as the source had them at that revision.
    Load {
        /// The keys that differ.
        kvs: Vec<KeyValue>,
        /// Whether more keys differ.
        more: bool,
    },
    /// Repeats the source's next changes.
    Replay {
        /// The changes, in order.
        kvs: Vec<KeyValue>,
        /// Whether the last revision has more changes.
        more: bool,
    },
    /// Adds leases, each as its id and its time to live in seconds.
    Leases(Vec<(i64, i64)>),
    /// Makes the copy the store, and starts its leases.
    Finish,
    /// Discards an unfinished copy. It needs no session.
    Abort,
}
