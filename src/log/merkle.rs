//! The Merkle tree over all applied entries, with inclusion proofs and divergence detection.

pub mod file;
pub mod leaves;
pub mod proof;
pub mod roots;
mod subtrees;
pub mod tree;
pub mod view;
