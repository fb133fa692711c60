//! A client for rollback-proof counters. `docs/rollback.md` is the guide, and `examples/tickets.rs` is a whole program.
//!
//! [`Client`] creates, reads and advances counters. [`Store`] builds on it, and keeps a program's state in files that
//! cannot be rolled back.
//!
//! The client trusts neither the network nor any single node. It accepts an answer only if it repeats the request with
//! its random nonce, and a majority of the cluster has signed it with keys whose evidence meets the caller's policy.

mod answer;
mod client;
mod config;
mod counter;
mod error;
mod signers;
mod store;
mod tls;
mod transport;

pub use client::Client;
pub use config::{Config, Credentials};
pub use counter::{Counter, History, Interruption};
pub use error::Error;
pub use store::Store;
pub use synod_attest::Policy;
pub use synod_wire::{Address, Hash, Term};
