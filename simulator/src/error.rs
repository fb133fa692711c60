//! Errors in the specification of a world.

use crate::{authority::AuthorityError, keys::KeyProvider};

/// Why a world cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum WorldError {
    /// The compose text is no JSON object.
    #[error("invalid compose file: {0}; give the app-compose.json that you deploy")]
    Compose(String),
    /// Compose text and world name different key providers.
    #[error(
        "the key provider is {compose} in the compose file but {world} in the settings; change one of them"
    )]
    KeyProvider {
        /// What the compose text names.
        compose: KeyProvider,
        /// What the world has.
        world: KeyProvider,
    },
    /// No valid app root key (for derived ones about 1 of 2^128).
    #[error("the app root key is not a valid secp256k1 key; use another key or seed")]
    AppRoot,
    /// The KMS link cannot be one.
    #[error(
        "invalid KMS link in the app keys: {0}; give 65 bytes r, s, v with a low s and a v of 0 or 1"
    )]
    Link(String),
    /// Only a KMS signs links.
    #[error("the app keys have a KMS link, but the key provider is {0}; remove the link")]
    LinkWithoutKms(KeyProvider),
    /// There is no CA for the TLS certificates.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// A certificate could not be written.
    #[error("cannot create the simulator's certificates: {0}")]
    Pki(#[from] rcgen::Error),
}
