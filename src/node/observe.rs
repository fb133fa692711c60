//! What operators see of a node: its status, metrics, event stream, trace, messages and alerts. No protocol decision depends
//! on any of it.

pub mod alerts;
pub mod events;
pub mod messages;
pub mod metrics;
pub mod status;
pub(crate) mod trace;
pub mod webhook;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning, so that a panic in one task does not take the API down too.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
