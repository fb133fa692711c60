//! The Merkle tree over all applied entries, with inclusion proofs and divergence detection.

mod blocks;
pub mod leaves;
pub mod proof;
pub mod roots;
pub mod tree;
