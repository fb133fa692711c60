//! A dstack guest agent for machines without TDX, with the real agent's sockets and wire format.
//!
//! Its evidence is consistent: the compose hash matches the compose file, key chains end at the printed KMS root, and
//! the event log replays to the quote's RTMR3. It cannot be mistaken for hardware: quotes are signed under its own
//! root, named NOT INTEL, and every `app_name` is marked SIMULATED.
//!
//! Event logs are stripped as on hardware, and [`Traits`] adds the delays and failures that clients must tolerate. The
//! simulator also serves collateral, so a verifier can run every check. A [`hardware::Fault`] puts one correctly signed
//! defect into the evidence.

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
mod pcs;
mod pki;
mod server;
mod shared;
mod spec;
mod tcb_updates;
mod world;
mod write_timeout;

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

/// Derives the seed of the n-th instance from the world's seed, so that one seed describes a whole cluster.
pub fn instance_seed(world_seed: &[u8; 32], number: u32) -> [u8; 32] {
    keys::from_seed(world_seed, "instance", number)
}
