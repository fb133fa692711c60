//! Networking between nodes: mutually authenticated TLS links, UDP multicast and unicast, and the choice between them.
//! The crate moves bytes. Its caller says who the members are and what a message means. It touches sockets, the clock
//! and the PEM files that it is given.

pub mod application;
pub mod certificate;
pub mod client_name;
pub mod client_verifier;
pub mod endpoint;
#[cfg(feature = "demo")]
pub mod faults;
pub mod links;
pub mod paths;
pub mod quota;
pub mod send_queue;
pub mod tls;
pub mod udp;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning: the mutexes guard only maps, and one task's panic must not end all links.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
