//! The header before each entry in a segment. Its numbers are big-endian `u64`s:
//!
//! ```text
//! salt ‖ length ‖ synced ‖ epoch ‖ commit term ‖ commit index + 1 ‖ chain hash ‖ check
//! check = first 8 bytes of SHA-256(the header's offset ‖ its other fields)
//! ```

use crate::format::types::{LogId, log_index};
use sha2::{Digest, Sha256};
use synod_wire::Hash;

const NUMBERS_LEN: usize = 6 * 8;
const FIELDS_LEN: usize = NUMBERS_LEN + 32;
pub(crate) const HEADER_LEN: usize = FIELDS_LEN + 8;

pub(crate) struct Header {
    /// Random for each segment. Clients never see it, so no value can pass for a header.
    pub salt: u64,
    /// The length of the entry.
    pub len: u64,
    /// The offset at which this record's write began. Everything before it had been synced.
    pub synced: u64,
    /// The manifest's epoch at that time.
    pub epoch: u64,
    /// At most this entry.
    pub committed: Option<LogId>,
    /// The chain hash, which is also the entry's checksum.
    pub hash: Hash,
}

impl Header {
    pub(super) fn encode(&self, at: u64) -> [u8; HEADER_LEN] {
        let (term, index) = (
            self.committed.map_or(0, |id| id.term),
            log_index(self.committed),
        );
        let numbers = [self.salt, self.len, self.synced, self.epoch, term, index];
        let mut bytes = [0; HEADER_LEN];
        let (fields, tail) = bytes.split_at_mut(FIELDS_LEN);
        fields[..NUMBERS_LEN].copy_from_slice(numbers.map(u64::to_be_bytes).as_flattened());
        fields[NUMBERS_LEN..].copy_from_slice(&self.hash.0);
        tail.copy_from_slice(&digest(at, fields)[..tail.len()]);
        bytes
    }

    /// `None` unless `bytes` begin with a header that was written at this offset.
    pub(crate) fn parse(bytes: &[u8], at: u64) -> Option<Self> {
        let (fields, check) = bytes.get(..HEADER_LEN)?.split_at(FIELDS_LEN);
        let numbers = fields.as_chunks::<8>().0.first_chunk::<6>()?;
        let [salt, len, synced, epoch, term, index] = numbers.map(u64::from_be_bytes);
        digest(at, fields).starts_with(check).then_some(Self {
            salt,
            len,
            synced,
            epoch,
            committed: index.checked_sub(1).map(|index| LogId { term, index }),
            hash: Hash(*fields.last_chunk()?),
        })
    }

    /// The length of the header and its entry.
    pub(crate) fn record_len(&self) -> u64 {
        self.len.saturating_add(HEADER_LEN as u64)
    }
}

fn digest(at: u64, fields: &[u8]) -> [u8; 32] {
    let digest = Sha256::new().chain_update(at.to_be_bytes());
    digest.chain_update(fields).finalize().into()
}
