//! A dstack guest agent for machines without TDX: the same sockets, the same wire, consistent with itself.
//!
//! Rule: everything it says fits together (the compose hash is the hash of the compose text, the key chain ends at
//! the KMS root it prints, the event log replays to RTMR3 of the quote), and nothing it says can be taken for
//! hardware: quotes are signed under its own root, which is named NOT INTEL, and every `app_name` ends in SIMULATED.
//!
//! It is never kinder than the world: event logs come stripped, and [`Traits`] has the habits of real agents that a
//! client must survive. Beside the agent it serves the collateral of its root, so a verifier can go all the way, and with
//! a [`hardware::Fault`] it does one thing wrong and signs it correctly.

mod api;
mod authority;
mod compose;
mod epoch;
mod error;
mod events;
mod guest;
pub mod hardware;
mod host;
mod http;
mod image;
mod instance;
mod keys;
mod patience;
mod pcs;
mod pki;
mod server;
mod shared;
mod spec;
mod tcb_updates;
#[cfg(test)]
#[path = "../../tests/vectors/mod.rs"]
mod vectors;
mod world;

pub use authority::{AppCa, AuthorityError};
pub use compose::DEVELOPMENT_COMPOSE;
pub use epoch::Epoch;
pub use error::WorldError;
pub use events::{Event, replay};
pub use guest::{Guest, GuestEvidence};
pub use host::{HostVersion, Mrtd, UnknownHostSetting};
pub use http::Surface;
pub use keys::KeyProvider;
pub use server::{InstanceConfig, Running, ServeError, Served, serve, serve_with_mrtds};
pub use shared::SharedSecret;
pub use spec::{AppKeys, EventLog, MrConfigId, Traits, WorldSpec};
pub use world::World;

/// What `Version` returns by default. See [`HostVersion::agent_version`] for other hosts.
pub const AGENT_VERSION: &str = "0.5.11";

/// A seed for the n-th instance of a world, so that one seed is enough to describe a whole simulated fleet.
pub fn instance_seed(world_seed: &[u8; 32], number: u32) -> [u8; 32] {
    keys::from_seed(world_seed, "instance", number)
}
