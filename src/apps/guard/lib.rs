//! `synod guard` runs a program only on the latest copy of its data directory (docs/applications/one-program.md), and `synod sidecar`
//! serves an application's namespace on loopback. It touches processes, mounts, local files, the guest agent, the
//! cluster, the chain and the bucket. Its decisions belong in `synod-volume`, where the simulation reaches them.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

pub mod application;
mod approval;
pub mod connect;
pub mod container;
pub mod copy;
pub mod failover;
mod failure;
mod gate;
mod keyboard;
pub mod local;
pub mod logs;
mod migrate;
mod notices;
mod options;
mod processes;
mod program;
mod relay;
pub mod sidecar;
pub mod volume;

#[cfg(feature = "operator")]
pub use approval::chain_id as approval_chain_id;
pub use failure::{Exit, Failure};
pub use options::Options;

/// Locks a mutex, also after another thread has panicked with it.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
