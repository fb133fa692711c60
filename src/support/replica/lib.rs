//! Connects the election core (`synod-election`) to the replicated log and the contracts: elections, fencing, changes
//! of the voters, anchors and the shutdown. The node and the simulation both run [`Controller`], and each implements
//! [`Host`] and [`Contracts`] for it. See `docs/design/simulation.md` for the rules that keep it deterministic. The
//! crate uses tasks and the clock, and reaches everything else through those traits.
//!
//! This crate is internal to Synod and has no stable API.
#![doc(hidden)]

mod anchors;
mod backoff;
mod bridge;
mod contract_view;
mod controller;
mod host;
mod interface;
mod probes;
mod repair;
mod round_reports;
#[cfg(test)]
mod sample;
mod settings;
mod shutdown;
mod tasks;

pub use anchors::{CONFLICT, LAST_ANCHOR_TIMEOUT};
pub use backoff::Backoff;
pub use bridge::members_entry;
pub use controller::Controller;
pub use host::{
    AnchorState, Anchored, Concern, Contracts, ElectError, Host, HostError, Transaction, Warning,
};
pub use interface::{Output, Parts, Wake};
pub use settings::{AnchorSettings, Genesis, Settings};
pub use shutdown::Shutdown;
pub use tasks::{Report, Tasks};

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning, because the guarded values stay valid.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
