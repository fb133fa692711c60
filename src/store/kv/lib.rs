//! A multi-version key-value store with etcd's semantics, as a state machine of the log.
//!
//! [`Kv`] applies [`Command`]s and answers reads. Watchers pull their events with a [`WatchCursor`]. [`Namespaces`]
//! holds one more store for each attested application. The crate is pure: its state depends only on the log.

mod admission;
mod auth;
mod budget;
mod check;
mod error;
mod growth;
mod import;
mod keyspace;
mod leases;
mod machine;
mod moment;
pub mod monotonic;
mod namespaces;
mod nesting;
mod operations;
mod quotas;
mod range;
mod request;
mod response;
mod rights;
mod signed_read;
mod snapshot;
mod timeline;
mod txn;
pub mod undo;
mod version;
mod volume;
mod watch;

#[cfg(test)]
mod tests;

pub use admission::Admission;
pub use auth::Auth;
pub use check::{REQUEST_BYTES_MAX, TXN_OPS_MAX};
pub use error::{AuthError, Error};
pub use import::{ImportPhase, ImportStatus};
pub use machine::{DEFAULT_QUOTA_BYTES, Kv};
pub use namespaces::{
    DEFAULT_ALL_APPS_QUOTA_BYTES, DEFAULT_APP_QUOTA_BYTES, NamespaceCommand, Namespaces,
    NamespacesSnapshot,
};
pub use nesting::TXN_DEPTH_MAX;
pub use quotas::QuotaDecision;
pub use request::UndoStep;
pub use request::auth::{AuthCommand, Identity, PasswordHash, Permission};
pub use request::{
    Command, Compare, CompareResult, CompareTarget, DeleteRequest, ImportStep, KeyRange, Op,
    PutRequest, RangeRequest, SignedRange, SortOrder, SortTarget, Txn,
};
pub use response::{
    DeleteResponse, KeyValue, LeaseStatus, OpResponse, PutResponse, RangeResponse, Response,
    TxnResponse,
};
pub use rights::Action;
pub use snapshot::Snapshot;
pub use volume::Volume;
pub use watch::{Pulled, WatchCursor, WatchEvent};
