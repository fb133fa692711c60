//! The Merkle tree over all applied entries, with inclusion proofs and divergence detection.

pub(crate) mod file;
pub(crate) mod leaves;
pub(crate) mod proof;
pub(crate) mod roots;
mod subtrees;
pub(crate) mod tree;
pub(crate) mod view;
