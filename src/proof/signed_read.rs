//! The response to `POST /reads`.

use crate::checkpoint::{ProofError, Voter};
use crate::inclusion::ProvenOperation;
use crate::operation::{Operation, ReadEntry, ReadOperation, ReadRequest};
use serde::{Deserialize, Serialize};
use synod_wire::Address;

/// Keys and values, with the proof that a majority has read them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SignedRead {
    /// The request and the hash of the result, in a signed checkpoint.
    pub proof: ProvenOperation,
    /// The result, in ascending order of the keys.
    pub kvs: Vec<ReadEntry>,
}

impl SignedRead {
    /// Checks that it is the result of this request in the namespace of `app`, and returns the read and its signers.
    /// The caller must check the checkpoint's cluster, and have a reason to trust each signer.
    pub fn verify(
        &self,
        app: Option<Address>,
        request: &ReadRequest,
    ) -> Result<(&ReadOperation, Vec<Voter>), ProofError> {
        match &self.proof.operation {
            Operation::Read(read) if read.app == app && read.request == *request => {
                match read.has_result(&self.kvs) {
                    true => Ok((read, self.proof.verify()?)),
                    false => Err(ProofError::OtherResult),
                }
            }
            _ => Err(ProofError::OtherRequest),
        }
    }

    /// Whether the range has no keys beyond [`Self::kvs`].
    pub fn is_complete(&self) -> bool {
        matches!(&self.proof.operation, Operation::Read(read) if !read.more)
    }
}
