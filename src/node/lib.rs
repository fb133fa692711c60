//! A Synod node. It connects the pure protocol cores (`synod-election`, `synod-ledger`) and the replicated log to
//! sockets, files, the guest agent and the membership contract. [`run_extended`] starts one.
//!
//! Each module depends only on those that come before it: `backup`, `clock`, `config`, `sizing`, `console`, `datadir`,
//! `observe`, `contract`, `identity`, `peers`, `driver`, `http`, `run`.

pub mod backup;
pub mod clock;
pub mod config;
pub mod console;
pub mod contract;
pub mod datadir;
pub mod driver;
pub mod http;
pub mod identity;
pub mod observe;
pub mod peers;
pub mod run;
#[cfg(test)]
mod sample;
pub mod sizing;

pub use config::{Config, Fault, Faults, Origin, RawOptions, check_measured};
pub use run::{Extension, NodeError, run_extended};

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning. The guarded values stay valid, and a panic in one task must not take the API down too.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
