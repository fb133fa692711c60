//! The auditor's checks: `synod verify` for evidence and receipts, and `synod compose` for the measured compose file.
//! It reads the files that users name, and asks nodes, the chain and the sources of collateral. It sends no
//! transaction.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

pub mod compose;
pub mod images;
pub mod verify;
