//! The results of reads and commands. Each `revision` is the one that etcd puts in the response's header.

use crate::nesting;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use synod_log::OperationId;

/// A version of a key. The bytes are shared with the store.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision of this version.
    pub mod_revision: i64,
    /// The number of puts since the key was created.
    pub version: i64,
    /// The lease, or 0.
    pub lease: i64,
}

impl fmt::Debug for KeyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyValue")
            .field("create_revision", &self.create_revision)
            .field("mod_revision", &self.mod_revision)
            .field("version", &self.version)
            .field("lease", &self.lease)
            .finish_non_exhaustive()
    }
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeResponse {
    /// The store's revision, even if the request named an older one.
    pub revision: i64,
    /// The keys.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit left keys out.
    pub more: bool,
    /// The number of keys in the range, regardless of the limit and the filters.
    pub count: i64,
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PutResponse {
    /// The revision of the put.
    pub revision: i64,
    /// The previous version, if it was requested and exists.
    pub prev_kv: Option<KeyValue>,
}

/// The result of a delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeleteResponse {
    /// The store's revision afterwards.
    pub revision: i64,
    /// The number of deleted keys.
    pub deleted: i64,
    /// The deleted keys, if they were requested.
    pub prev_kvs: Vec<KeyValue>,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TxnResponse {
    /// The store's revision afterwards. As in etcd, it is 0 in a nested transaction.
    pub revision: i64,
    /// Whether all conditions held.
    pub succeeded: bool,
    /// One result for each operation of the branch that ran.
    pub responses: Vec<OpResponse>,
}

/// The result of an operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OpResponse {
    /// Of a read.
    Range(RangeResponse),
    /// Of a put.
    Put(PutResponse),
    /// Of a delete.
    Delete(DeleteResponse),
    /// Of a nested transaction.
    Txn(#[serde(deserialize_with = "nesting::limited")] TxnResponse),
}

/// The result of a command that was not refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Response {
    /// Of a put.
    Put(PutResponse),
    /// Of a delete.
    Delete(DeleteResponse),
    /// Of a transaction.
    Txn(TxnResponse),
    /// Of a grant or a keep-alive.
    Lease {
        /// The store's revision.
        revision: i64,
        /// The lease.
        id: i64,
        /// The granted time to live in seconds, or 0 if the lease does not exist.
        ttl: i64,
    },
    /// Of a change of the alarm.
    Alarm {
        /// The store's revision.
        revision: i64,
        /// The state before the command.
        was_active: bool,
    },
    /// Of an expiry.
    Expired {
        /// The store's revision afterwards.
        revision: i64,
        /// The number of revoked leases.
        leases: u64,
    },
    /// Of any other command.
    Done {
        /// The store's revision afterwards.
        revision: i64,
    },
    /// Of a signed read.
    SignedRead {
        /// The recorded operation.
        id: OperationId,
        /// The size of its keys and values, with an overhead for each key.
        result_bytes: u64,
    },
    /// Of a large signed read for which its entry had no time left. Submit it again.
    ReadDeferred,
    /// Of a commit to a volume.
    Volume {
        /// The recorded operation.
        id: OperationId,
        /// The volume's share of the quota afterwards.
        room: synod_proof::volume::Room,
    },
}

/// The state of a lease.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The remaining time in whole seconds.
    pub ttl: i64,
    /// The granted time to live in seconds.
    pub granted_ttl: i64,
    /// The attached keys in ascending order, if they were requested.
    pub keys: Vec<Bytes>,
}

impl fmt::Debug for LeaseStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseStatus")
            .field("ttl", &self.ttl)
            .field("granted_ttl", &self.granted_ttl)
            .finish_non_exhaustive()
    }
}
