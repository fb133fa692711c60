//! Reads of the chain and the contract. `client` owns the connection, and the other modules query through it.

pub mod allow_list;
mod ancestry;
pub mod block;
pub mod client;
#[cfg(feature = "operator")]
mod deployment;
pub mod elections;
pub mod endings;
#[cfg(feature = "operator")]
pub mod events;
pub mod follow;
pub mod getters;
mod logs;
pub mod probe;
mod search;
#[cfg(feature = "operator")]
pub mod voters;

pub use client::{Chain, ChainSettings};
