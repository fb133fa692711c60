//! etcd's v3 API over gRPC and JSON, served from the key-value state machine.
//!
//! [`Etcd`] answers HTTP requests. The program that mounts it owns the connections, describes the cluster through
//! [`Node`], and checks credentials through [`Access`]. [`pb`] has the messages, which clients can use too. The crate
//! uses tasks and the clock, but opens no socket and no file.

mod admission;
mod call;
mod capacity;
mod duties;
mod error;
#[cfg(fuzzing)]
pub mod fuzz;
mod leases;
mod methods;
mod metrics;
mod node;
mod passwords;
pub mod pb;
mod quotas;
mod scope;
mod server;
mod services;
mod settings;
mod shared;
mod store;
#[cfg(test)]
mod tests;
mod transport;
mod watchers;

pub use admission::STREAM_WINDOW_BYTES;
pub use metrics::{MethodCount, Metrics};
pub use node::{Access, Attested, Connection, Denied, Encrypted, Member, Node, Open};
pub use quotas::QuotaObstacle;
pub use server::Credential;
pub use server::Etcd;
pub use settings::{
    ALL_APPS_QUOTA_BYTES_DEFAULT, APP_QUOTA_BYTES_DEFAULT, QUOTA_BYTES_DEFAULT, Retention, Settings,
};

/// Locks a mutex, also after another thread has panicked with it.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
