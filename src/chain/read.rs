//! Reads of the chain and the contract. `client` owns the connection, and the other modules query through it.

pub mod allow_list;
mod ancestry;
pub(crate) mod block;
pub(crate) mod client;
#[cfg(feature = "operator")]
mod deployment;
pub(crate) mod elections;
pub(crate) mod endings;
#[cfg(feature = "operator")]
pub(crate) mod events;
pub mod follow;
mod followed;
pub(crate) mod getters;
mod logs;
pub mod probe;
mod search;
#[cfg(feature = "operator")]
pub(crate) mod voters;

pub use client::{Chain, ChainSettings};
