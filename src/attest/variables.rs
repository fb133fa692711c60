//! Authenticates a CVM's environment variables.
//!
//! dstack encrypts the variables as a whole, for a public key. A host can therefore replace them, but cannot read or
//! edit them. They hold a random secret whose hash is in the measured file, so variables that a host wrote fail the
//! check. A host can still replay any variables that had a listed secret.

use sha2::{Digest, Sha256};
use std::str::FromStr;

/// The variable that holds the secret.
pub const SECRET_VARIABLE: &str = "SYNOD_VARIABLES_SECRET";
/// The option of the node, guard and the sidecar that lists the hashes.
pub const HASHES_OPTION: &str = "variables-hashes";
/// Every refusal starts with these words. `synod deploy` looks for them in the logs of nodes of any release.
pub const REFUSAL: &str = "the variables are not authentic";
/// What to do about a refusal.
pub const REMEDY: &str = "the host may have replaced them. Send the owner's variables again";
/// The hash is public, so a shorter secret could be guessed offline.
const SECRET_LEN_MIN: usize = 32;
/// Without a prefix, a secret that is also the API token would publish the key of etcd's session tokens.
const PREFIX: &str = "synod-variables-v1:";

/// Why the variables are refused. No message quotes the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The variable is not set, or is empty.
    #[error("{REFUSAL}: {SECRET_VARIABLE} is missing or empty")]
    Missing,
    /// The secret could be guessed.
    #[error("{REFUSAL}: {SECRET_VARIABLE} has fewer than {SECRET_LEN_MIN} characters")]
    TooShort,
    /// The secret has none of the hashes.
    #[error("{REFUSAL}: {SECRET_VARIABLE} does not match {HASHES_OPTION}")]
    Mismatch,
}

/// The text is not a list of hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write one or more hashes of 64 hex digits, separated by commas")]
pub struct InvalidHashes;

/// The hashes of the accepted secrets, in lower-case hex. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hashes(Vec<String>);

impl FromStr for Hashes {
    type Err = InvalidHashes;

    fn from_str(text: &str) -> Result<Self, InvalidHashes> {
        let digits = |item| {
            let word = synod_input::word(item);
            word.strip_prefix("0x").unwrap_or(&word).to_owned()
        };
        let hashes = Vec::from_iter(synod_input::list(text).into_iter().map(digits));
        let is_hash = |it: &String| hex::decode_to_slice(it, &mut [0; 32]).is_ok();
        match !hashes.is_empty() && hashes.iter().all(is_hash) {
            true => Ok(Self(hashes)),
            false => Err(InvalidHashes),
        }
    }
}

impl Hashes {
    /// Checks the value of [`SECRET_VARIABLE`]. Only hashes are compared, so the duration reveals nothing secret.
    pub fn check(&self, secret: Option<&str>) -> Result<(), Refused> {
        match secret.unwrap_or_default().trim() {
            "" => Err(Refused::Missing),
            secret if secret.len() < SECRET_LEN_MIN => Err(Refused::TooShort),
            secret if self.0.contains(&hash(secret)) => Ok(()),
            _ => Err(Refused::Mismatch),
        }
    }

    /// Returns the hashes in the order in which they were written.
    pub fn into_vec(self) -> Vec<String> {
        self.0
    }
}

/// The hash of a secret, in hex, for the measured file.
pub fn hash(secret: &str) -> String {
    hex::encode(
        Sha256::new_with_prefix(PREFIX)
            .chain_update(secret)
            .finalize(),
    )
}
