//! The operations that state machines record, from feature level 2 on: their part in the Merkle tree, their storage
//! and their proofs. See `docs/design/log.md`.

mod chunk;
pub(crate) mod error;
mod recent;
pub(crate) mod recorder;
mod segments;
pub(crate) mod store;
#[cfg(test)]
mod tests;
mod tree;
