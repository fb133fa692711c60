//! A stored entry with its chain hash: SHA-256("synod/entry/v1" ‖ 0 ‖ previous hash ‖ the entry's bytes with its log
//! id).
//!
//! Raft compares log ids, not contents, and redb verifies its checksums only after a crash. So every record that is
//! read is checked against this hash.

use super::types::{LogId, log_index};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use synod_wire::Hash;

/// An entry's id, its encoding, and the chain hash up to and including it.
#[derive(Clone)]
pub struct Record {
    pub id: LogId,
    pub bytes: Bytes,
    pub hash: Hash,
}

impl Record {
    /// Creates the record that follows the chain hash `before`.
    pub fn new(before: Hash, id: LogId, bytes: Bytes) -> Self {
        let hash = chain(before, &bytes);
        Self { id, bytes, hash }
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
        })
    }

    /// Checks that this record follows the chain hash `before`.
    pub fn check(&self, before: Hash) -> Result<(), String> {
        let found = chain(before, &self.bytes);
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

fn chain(before: Hash, bytes: &[u8]) -> Hash {
    let digest = Sha256::new()
        .chain_update(b"synod/entry/v1\0")
        .chain_update(before.0)
        .chain_update(bytes);
    Hash(digest.finalize().into())
}
