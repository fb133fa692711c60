//! A client for rollback-proof counters. `docs/applications/namespaces.md` is the guide, and `examples/tickets.rs` is a whole program.
//! It touches the guest agent, the nodes, the chain, the sources of collateral, and the files of a [`Store`].
//!
//! [`Client`] creates, reads and advances counters. [`Store`] builds on it, and keeps a program's state in files that
//! cannot be rolled back. [`Etcd`] reaches the application's keys through an attested node.
//!
//! The client trusts neither the network nor any single node. It accepts an answer only if it repeats the request with
//! its random nonce, and a majority of the cluster has signed it with keys whose evidence meets the caller's policy. An
//! application's writes also carry a MAC under its own key, so that no node can write in its name.

mod answer;
mod client;
mod config;
mod counter;
mod error;
mod etcd;
mod keys;
mod mac;
mod signers;
mod store;
mod tls;
mod transport;
mod volume;

pub use client::Client;
pub use config::{Config, Credentials, FollowContract};
pub use counter::{Counter, History, Interruption, Unauthenticated};
pub use error::Error;
pub use etcd::{Etcd, EtcdError, EtcdMethod};
pub use store::Store;
pub use synod_agent::{KeyEpoch, SecretKey};
pub use synod_attest::contract::ContractRule;
pub use synod_attest::{ClientPolicy, Policy};
pub use synod_proof::{ReadEntry, ReadRequest, SignedRead};
pub use synod_wire::{Address, Hash, Term};
#[doc(hidden)]
pub use volume::{
    Volume, VolumeAnchor, VolumeAnswer, VolumeBackups, VolumeEntry, VolumeReading, VolumeSummary,
    VolumeWrite,
};

/// Locks a mutex, also after another thread has panicked with it.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
