//! What a directory needs from the cluster and the guest agent.

use crate::error::Error;
use crate::record::{Epoch, Head, RecordId};
use bytes::Bytes;
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// A trusted counter and an untrusted store of records.
///
/// Every call blocks until its outcome is known. It fails only with [`Error::Full`] or [`Error::Stopped`].
pub trait Storage: Send {
    /// Reads the counter.
    fn head(&mut self) -> Result<Head, Error>;
    /// Fences every other copy, and returns the head at that moment.
    fn claim(&mut self) -> Result<Head, Error>;
    /// Writes the counter, unless this copy is fenced. Returns `false`, and writes nothing, if the cluster has had a
    /// cold start since the last claim or advance.
    fn advance(&mut self, head: Head) -> Result<bool, Error>;
    /// Fails if this copy is fenced.
    fn confirm(&mut self) -> Result<(), Error>;

    /// Up to `limit` stored records from this number on, with the revision of each.
    fn list(&mut self, first: u64, limit: u64) -> Result<BTreeMap<RecordId, i64>, Error>;
    /// Those of up to 64 records that exist.
    fn get(&mut self, ids: &[RecordId]) -> Result<Vec<Bytes>, Error>;
    /// Stores a record, and returns its revision.
    fn put(&mut self, id: RecordId, record: Bytes) -> Result<i64, Error>;
    /// Deletes records that can never be committed.
    fn discard(&mut self, ids: &[RecordId]) -> Result<(), Error>;
    /// Deletes the records below this number, unless this copy is fenced or the cluster has lost its last advance.
    fn collect(&mut self, first: u64) -> Result<(), Error>;
    /// Sets [`crate::RESERVE_BYTES`] of the quota aside, if that has not been done.
    fn reserve(&mut self) -> Result<(), Error>;
    /// Frees the reserve.
    fn release(&mut self) -> Result<(), Error>;
    /// The number of nodes.
    fn nodes(&self) -> usize;
    /// Sends further calls to another node.
    fn next_node(&mut self);

    /// The epoch of new records.
    fn epoch(&self) -> Epoch;
    /// The application's secret in an epoch.
    fn secret(&mut self, epoch: Epoch) -> Result<Zeroizing<[u8; 32]>, Error>;
    /// Random bytes.
    fn salt(&mut self) -> [u8; 32];
}
