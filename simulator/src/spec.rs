//! The specification of a simulated world, and the behaviour of its agents.
//!
//! Unspecified values are derived from the seed, so equal specifications give equal worlds. The exception is an app
//! without a key provider, whose keys are random at each boot, as on hardware.

use crate::{
    authority::AppCa,
    compose::{Compose, DEVELOPMENT_COMPOSE},
    error::WorldError,
    hardware::Fault,
    keys::KeyProvider,
};
use k256::elliptic_curve::zeroize::Zeroizing;
use serde::Deserialize;
use std::time::Duration;

/// User-supplied app keys, which replace those derived from the seed.
#[derive(Clone)]
pub struct AppKeys {
    /// The app root key (secp256k1 scalar).
    pub root: Zeroizing<[u8; 32]>,
    /// A KMS root's signature over the app root key. Its signer becomes the world's KMS root. If it is empty and the
    /// key provider is a KMS, the KMS root derived from the seed signs. It must be empty without a KMS.
    pub link: Vec<u8>,
}

/// What `mr_config_id` of the quotes binds the guest to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MrConfigId {
    /// The compose hash.
    #[default]
    V1,
    /// Compose hash, app id and key provider.
    V2,
}

/// The settings from which a world is built.
#[derive(Clone)]
pub struct WorldSpec {
    /// The seed from which all unspecified values are derived.
    pub seed: [u8; 32],
    /// Contents of `app-compose.json`. [`DEVELOPMENT_COMPOSE`] is adapted to `key_provider`. Any other file is rejected
    /// if it selects a different key provider.
    pub compose: String,
    /// Default: the first 20 bytes of the compose hash, as dstack does.
    pub app_id: Option<[u8; 20]>,
    /// Default: [`KeyProvider::Kms`].
    pub key_provider: KeyProvider,
    /// SHA-256 of the image's checksum file. Default: a placeholder on dstack 0.5, the simulated image's hash on 0.6.
    pub os_image_hash: Option<[u8; 32]>,
    /// Default: derived from the seed.
    pub app_keys: Option<AppKeys>,
    /// Default: with a KMS, derived from its root CA and the app id. Otherwise each instance has its own.
    pub app_ca: Option<AppCa>,
    /// Default: [`MrConfigId::V1`].
    pub mr_config_id: MrConfigId,
    /// A defect to inject into the evidence. Default: none.
    pub fault: Option<Fault>,
}

impl WorldSpec {
    /// A specification with this seed and default values.
    pub fn new(seed: [u8; 32]) -> Self {
        Self {
            seed,
            compose: DEVELOPMENT_COMPOSE.to_owned(),
            app_id: None,
            key_provider: KeyProvider::Kms,
            os_image_hash: None,
            app_keys: None,
            app_ca: None,
            mr_config_id: MrConfigId::V1,
            fault: None,
        }
    }

    /// A specification that uses this compose file and the key provider that it selects. If it selects none, there is
    /// no key provider, as in a real guest.
    pub fn of_compose(seed: [u8; 32], compose: String) -> Result<Self, WorldError> {
        let key_provider = Compose::parse(&compose)?
            .key_provider()
            .unwrap_or(KeyProvider::None);
        Ok(Self {
            compose,
            key_provider,
            ..Self::new(seed)
        })
    }
}

/// The form in which `GetQuote` returns the event log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventLog {
    /// As real agents do: no payloads for registers 0 to 2, no digests for register 3.
    #[default]
    Stripped,
    /// All digests and payloads, as in the official simulator.
    Full,
}

/// Behaviours of real agents that a client must tolerate. The default is a healthy agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traits {
    /// Form of the event log.
    pub event_log: EventLog,
    /// How long each quote takes. Quotes are always made one at a time, as by the TDX driver. `Info`, `Attest` and
    /// `GetTlsKey` also take a quote.
    pub quote_time: Duration,
    /// Every n-th quote fails with a driver error. 0 means never.
    pub quote_fails_every: u32,
    /// Every n-th request gets a closed connection instead of a response. 0 means never.
    pub drop_every: u32,
}
