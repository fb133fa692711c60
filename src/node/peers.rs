//! The other members: which ones are admitted, where they are, and which of their packets reach the driver.

pub mod admission;
pub(crate) mod compatibility;
pub mod directory;
pub(crate) mod heartbeats;
pub(crate) mod packet_filter;
pub mod raft_transport;
pub(crate) mod reception;
