//! The encoding of a snapshot: a version byte, a header, and then the state. All nodes produce the same bytes at the
//! same index, so that they can compare hashes.

use super::types::{LogId, Membership, log_index};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use synod_wire::Hash;

/// The fields of the log and of its only state machine are interleaved, as [`crate::LegacyFormat`] defines.
pub const VERSION_INTERLEAVED: u8 = 2;
/// The names of the state machines, the log's state, and then each state machine's snapshot in the order of their tags.
pub const VERSION_SECTIONS: u8 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    pub last: Option<LogId>,
    /// The chain hash of the last entry, which the next append names.
    pub chain: Hash,
    /// The entry that set `voters`.
    pub voters_id: Option<LogId>,
    pub voters: Membership,
}

/// What members compare to confirm a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotId {
    /// Its last entry, counted from 1.
    pub index: u64,
    pub len: u64,
    pub hash: Hash,
}

/// An encoded snapshot and its SHA-256.
#[derive(Clone)]
pub struct SnapshotBytes {
    pub bytes: Vec<u8>,
    pub hash: Hash,
}

impl SnapshotBytes {
    pub fn new(bytes: Vec<u8>) -> Self {
        let hash = Hash(Sha256::digest(&bytes).into());
        Self { bytes, hash }
    }

    /// The version, the header, and the encoded state.
    pub fn split(&self) -> Result<(u8, SnapshotHeader, &[u8]), String> {
        let found = self.bytes.first().copied();
        let Some(version @ (VERSION_INTERLEAVED | VERSION_SECTIONS)) = found else {
            return Err(format!(
                "snapshot format {VERSION_INTERLEAVED} or {VERSION_SECTIONS} expected, found {found:?}"
            ));
        };
        let (header, state) =
            postcard::take_from_bytes(&self.bytes[1..]).map_err(|why| why.to_string())?;
        Ok((version, header, state))
    }

    pub fn about(&self, last: Option<LogId>) -> SnapshotId {
        SnapshotId {
            index: log_index(last),
            len: self.bytes.len() as u64,
            hash: self.hash,
        }
    }
}
