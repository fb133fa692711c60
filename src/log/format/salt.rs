//! The secret behind the salts in a log's Merkle leaves. A proof shows the hashes of neighbouring operations and
//! entries, and without salts its holder could test guesses about them.

use super::sha256::Sha256;
use serde::{Deserialize, Serialize};
use sha2::Digest as _;
use std::fmt;
use synod_wire::Hash;

const ENTRY: u8 = 0;
const OPERATION: u8 = 1;

/// 32 random bytes that only the members of a log know. They are zero at feature level 1, which has no salts.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaltSecret(pub(crate) [u8; 32]);

impl SaltSecret {
    pub(crate) fn random() -> Self {
        Self(crate::runtime::random_bytes())
    }

    /// The salted hash of an entry's index, kind and bytes.
    pub(crate) fn entry_hash(&self, index: u64, kind: u8, bytes: &[u8]) -> Hash {
        Sha256::of(&[&self.0, &[ENTRY], &index.to_be_bytes(), &[kind], bytes])
    }

    /// The salt of an operation. It depends on the entry's hash and not only on its index, because a recovery uses
    /// indexes again, and old receipts show their salts. Half of the hash keeps the input within one SHA-256 block.
    pub(crate) fn operation_salt(&self, entry_hash: &Hash, position: u64) -> Hash {
        let position = u32::try_from(position).expect("an entry has far fewer operations");
        let digest = sha2::Sha256::new_with_prefix(self.0)
            .chain_update([OPERATION])
            .chain_update(&entry_hash.0[..16])
            .chain_update(position.to_be_bytes());
        Hash(digest.finalize().into())
    }
}

impl fmt::Debug for SaltSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SaltSecret(..)")
    }
}
