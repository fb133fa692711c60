//! Why an operation cannot be found or proved.

use crate::merkle::leaves::NoProof;
use std::io;

/// This node cannot find or prove an operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OperationError {
    /// It lies beyond what this node has applied, or beyond the size that was asked for.
    #[error("this node has not applied that operation yet")]
    NotApplied,
    /// It is too old, precedes feature level 2, or precedes a snapshot that this node received.
    #[error("this node does not keep that operation. Ask another node, which may still have it")]
    NotKept,
    /// No node has it.
    #[error("there is no such operation")]
    NoSuchOperation,
    /// The stored copy does not match the log.
    #[error("this node's copy of that operation is damaged. Ask another node")]
    Damaged,
    /// The disk failed, or Merkle leaves are still being fetched.
    #[error("{0}")]
    Unavailable(String),
}

impl From<NoProof> for OperationError {
    fn from(why: NoProof) -> Self {
        match why {
            NoProof::NotApplied { .. } => Self::NotApplied,
            NoProof::Missing | NoProof::Disk(_) => Self::Unavailable(why.to_string()),
        }
    }
}

impl From<io::Error> for OperationError {
    fn from(why: io::Error) -> Self {
        match why.kind() {
            io::ErrorKind::NotFound => Self::NotKept,
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => Self::Damaged,
            _ => Self::Unavailable(format!(
                "cannot read the stored operations: {why}. Ask another node"
            )),
        }
    }
}
