//! Signed checkpoints, and Merkle proofs that a log contains an operation. It is pure, with no clock, file or network.
//!
//! A [`ProvenOperation`] leads from an [`Operation`] to the root of a [`Checkpoint`] that a majority of its voters has
//! signed. This crate does not decide whether those voters are trustworthy: `synod-receipt` checks their evidence.

mod checkpoint;
mod contradiction;
mod inclusion;
pub mod json;
mod note;
mod operation;
mod signed_read;
#[doc(hidden)]
pub mod strict;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod volume;

pub use checkpoint::{Checkpoint, ProofError, Signature, SignedCheckpoint, VOTERS_MAX, Voter};
pub use contradiction::{Contradiction, Statement};
pub use inclusion::{EntryLeaf, Inclusion, ProvenOperation, operation_leaf};
pub use note::{NoteKey, NoteSignature, SignedNote};
pub use operation::{
    CounterAction, CounterOperation, CounterOutcome, CounterState, IncrementOperation,
    IncrementRequest, KvChange, KvOperation, Operation, PreciseTradeOperation, Series,
    TradeOperation, TradeOutcome,
};
pub use operation::{CounterBody, CounterRequest, ReadEntry, ReadOperation, ReadRequest};
pub use signed_read::SignedRead;
pub use synod_wire::merkle;
