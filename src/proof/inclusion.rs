//! The path from an operation to a checkpoint's root. It crosses two Merkle trees: that of the entry's operations, and
//! that of the log's entries. Salts hide the other operations and entries.

use crate::checkpoint::{Checkpoint, ProofError, SignedCheckpoint, Voter};
use crate::json;
use crate::merkle::{Proof, leaf};
use crate::operation::Operation;
use serde::{Deserialize, Serialize};
use synod_wire::Hash;

/// Kinds 0 to 2 are leaves that hold an entry's own bytes.
const SALTED_ENTRY: u8 = 3;

/// The leaf of an encoded operation in its entry's tree.
pub fn operation_leaf(salt: &Hash, encoded: &[u8]) -> Hash {
    leaf(&[&salt.0, encoded])
}

/// What the log's tree holds for an entry, from feature level 2 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryLeaf {
    /// The entry's index, from 1.
    pub index: u64,
    /// Log time in Unix milliseconds.
    pub time_ms: u64,
    /// The number of operations that applying it has recorded.
    pub operations: u64,
    /// A salted hash of the entry's bytes.
    pub entry_hash: Hash,
    /// The root of the operations' tree.
    pub operations_root: Hash,
}

impl EntryLeaf {
    /// The leaf hash of the index, the byte 3 and the other fields in their order. Numbers are big-endian.
    pub fn hash(&self) -> Hash {
        leaf(&[
            &self.index.to_be_bytes(),
            &[SALTED_ENTRY],
            &self.time_ms.to_be_bytes(),
            &self.operations.to_be_bytes(),
            &self.entry_hash.0,
            &self.operations_root.0,
        ])
    }
}

/// Where an operation is in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inclusion {
    /// The operation's salt.
    #[serde(with = "json::one")]
    pub salt: Hash,
    /// Its position in the entry, from 1.
    pub position: u64,
    /// As in [`EntryLeaf`].
    pub operations: u64,
    /// The path from the operation to the root of its entry's tree.
    #[serde(with = "json::list")]
    pub operation_path: Vec<Hash>,
    /// As in [`EntryLeaf`].
    pub index: u64,
    /// As in [`EntryLeaf`].
    pub time_ms: u64,
    /// As in [`EntryLeaf`].
    #[serde(with = "json::one")]
    pub entry_hash: Hash,
    /// The path from the entry to the checkpoint's root.
    #[serde(with = "json::list")]
    pub entry_path: Vec<Hash>,
}

impl Inclusion {
    /// Checks that the paths lead from the operation to the checkpoint's root.
    pub fn verify(&self, operation: &Operation, checkpoint: &Checkpoint) -> Result<(), ProofError> {
        let climb = |index, size, path: &[Hash], leaf| {
            let path = path.to_vec();
            let root = Proof { index, size, path }.root(leaf);
            root.ok_or(ProofError::NotIncluded)
        };
        let leaf = operation_leaf(&self.salt, &operation.encode());
        let entry = EntryLeaf {
            index: self.index,
            time_ms: self.time_ms,
            operations: self.operations,
            entry_hash: self.entry_hash,
            operations_root: climb(self.position, self.operations, &self.operation_path, leaf)?,
        };
        match climb(self.index, checkpoint.size, &self.entry_path, entry.hash())? {
            root if root == checkpoint.root => Ok(()),
            _ => Err(ProofError::NotIncluded),
        }
    }
}

/// An operation with its proof. It is the signed answer of a named counter, and the core of a receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProvenOperation {
    /// The request and its result.
    pub operation: Operation,
    /// Its place in the log.
    pub inclusion: Inclusion,
    /// A checkpoint at or after its entry.
    pub signed: SignedCheckpoint,
}

impl ProvenOperation {
    /// Checks the paths and the signatures. The caller must trust the signers, as in [`SignedCheckpoint::verify`].
    pub fn verify(&self) -> Result<Vec<Voter>, ProofError> {
        self.inclusion
            .verify(&self.operation, &self.signed.checkpoint)?;
        self.signed.verify()
    }
}
