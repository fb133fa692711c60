//! This node's identity: its wallet and session keys, its attestation evidence, and its registration in the contract.

pub(crate) mod absence;
pub mod adoption;
pub mod attester;
pub mod boot;
pub mod renewal;
pub(crate) mod session;
pub mod tcb;
