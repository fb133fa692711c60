//! Errors from building a simulated world.

use crate::{authority::AuthorityError, keys::KeyProvider};

/// Why a world cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum WorldError {
    /// The compose file is invalid.
    #[error("invalid compose file: {0}; give the app-compose.json that you deploy")]
    Compose(String),
    /// The compose file and the specification select different key providers.
    #[error(
        "the key provider is {compose} in the compose file but {world} in the settings; change one of them"
    )]
    KeyProvider {
        /// The provider in the compose file.
        compose: KeyProvider,
        /// The provider in the specification.
        world: KeyProvider,
    },
    /// The app root key is invalid. For a derived key, the probability is about 2^-128.
    #[error("the app root key is not a valid secp256k1 key; use another key or seed")]
    AppRoot,
    /// The KMS link is not a valid signature.
    #[error(
        "invalid KMS link in the app keys: {0}; give 65 bytes r, s, v with a low s and a v of 0 or 1"
    )]
    Link(String),
    /// A KMS link was supplied, but the key provider is not a KMS.
    #[error("the app keys have a KMS link, but the key provider is {0}; remove the link")]
    LinkWithoutKms(KeyProvider),
    /// The CA for TLS certificates could not be loaded or created.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// A certificate could not be created.
    #[error("cannot create the simulator's certificates: {0}")]
    Pki(#[from] rcgen::Error),
}
