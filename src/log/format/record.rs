//! A stored entry with its chain hash: SHA-256("synod/entry/v1" ‖ 0 ‖ previous hash ‖ the entry's bytes with its log
//! id). An entry with a table of values (`values.rs`) has the prefix "synod/entry/v2", and its digest replaces it.
//!
//! Raft compares log ids, not contents, and redb verifies its checksums only after a crash. So every record that is
//! read is checked against this hash.

use super::entry::digests_of;
use super::sha256::Sha256;
use super::shared;
use super::types::{LogEntry, LogId, Payload, log_index};
use super::values::Digests;
use bytes::Bytes;
use std::sync::Arc;
use synod_wire::Hash;

/// The position of [`Payload::Normal`] among its variants.
const NORMAL: u32 = 1;

/// An entry's id, its encoding, and the chain hash up to and including it.
#[derive(Clone)]
pub struct Record {
    pub id: LogId,
    pub bytes: Bytes,
    pub hash: Hash,
    /// Kept so that apply need not hash the entry again.
    digests: Option<Arc<Digests>>,
}

impl Record {
    /// The record of these bytes, if it has this index, follows this chain hash, and then has the chain hash `hash`.
    pub(crate) fn verified((index, before): (u64, Hash), bytes: Bytes, hash: Hash) -> Option<Self> {
        let record = Self::new(before, postcard::from_bytes(&bytes).ok()?, bytes);
        (record.hash == hash && record.id.index == index).then_some(record)
    }

    /// Creates the record that follows the chain hash `before`.
    pub fn new(before: Hash, id: LogId, bytes: Bytes) -> Self {
        let (hash, digests) = chain(before, &bytes);
        Self {
            id,
            bytes,
            hash,
            digests,
        }
    }

    /// The entry shares the record's bytes.
    pub(crate) fn decode(self) -> postcard::Result<LogEntry> {
        let mut entry: LogEntry = shared::within(&self.bytes, |it| postcard::from_bytes(it))?;
        if let (Payload::Normal(entry), Some(digests)) = (&mut entry.payload, self.digests) {
            entry.set_digests(digests);
        }
        Ok(entry)
    }

    /// Parses a stored record: the chain hash, then the encoded entry.
    pub fn parse(value: &[u8]) -> Result<Self, String> {
        let (hash, bytes) = value
            .split_first_chunk::<32>()
            .ok_or("a record is shorter than its hash")?;
        let (id, _) = postcard::take_from_bytes::<LogId>(bytes).map_err(|e| e.to_string())?;
        Ok(Self {
            id,
            bytes: Bytes::copy_from_slice(bytes),
            hash: Hash(*hash),
            digests: None,
        })
    }

    /// Checks that this record follows the chain hash `before`.
    pub fn check(&self, before: Hash) -> Result<(), String> {
        let (found, _) = chain(before, &self.bytes);
        if found == self.hash {
            return Ok(());
        }
        let index = log_index(Some(self.id));
        Err(format!(
            "entry {index}: expected the chain hash {}, found {found}",
            self.hash
        ))
    }
}

/// The bytes may be damaged.
fn chain(before: Hash, bytes: &[u8]) -> (Hash, Option<Arc<Digests>>) {
    let with_values = match postcard::take_from_bytes::<(LogId, u32, &[u8])>(bytes) {
        Ok(((_, NORMAL, entry), [])) => digests_of(entry).map(|it| (entry.len(), it)),
        Ok(_) | Err(_) => None,
    };
    let hash = match &with_values {
        Some((entry_len, digests)) => {
            let head = &bytes[..bytes.len() - entry_len];
            Sha256::of(&[b"synod/entry/v2\0", &before.0, head, &digests.entry.0])
        }
        None => Sha256::of(&[b"synod/entry/v1\0", &before.0, bytes]),
    };
    let digests = with_values.map(|(_, digests)| digests);
    (hash, digests)
}
