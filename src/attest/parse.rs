//! Parsers for evidence and collateral. Every input has a size limit, and nothing here decides what to trust.

pub(crate) mod compose;
pub mod document;
pub mod endorsements;
pub mod event_log;
pub(crate) mod image;
pub mod keychain;
pub mod quote;
pub mod report_data;

use crate::parse::report_data::{Binding, Nonce};

/// Longest compose text.
pub(crate) const COMPOSE_MAX: usize = 1024 * 1024;
/// Longest `vm_config`.
pub(crate) const VM_CONFIG_MAX: usize = 64 * 1024;

/// The claimed content of a quote's report data. It is proven if it hashes to the report data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Statement {
    /// The member and its keys.
    pub binding: Binding,
    /// The proof of freshness.
    pub nonce: Nonce,
}

/// The signature chain of the wallet's key; see [`crate::keychain`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChain {
    /// What `GetKey` was asked with.
    pub purpose: String,
    /// The wallet's public key, SEC1 compressed.
    pub derived_public: [u8; 33],
    /// App root over the derived key, KMS root over the app root.
    pub signatures: Vec<Vec<u8>>,
}

/// The unverified evidence that a guest presents.
#[derive(Clone, Copy)]
pub struct Evidence<'a> {
    /// The quote's bytes.
    pub quote: &'a [u8],
    /// JSON array of events.
    pub event_log: &'a str,
    /// The exact bytes of the compose file.
    pub compose: Option<&'a str>,
    /// The host's description of the virtual machine, as JSON.
    pub vm_config: Option<&'a str>,
    /// The claimed content of the report data.
    pub statement: Option<&'a Statement>,
    /// The signature chain of the wallet's key; see [`crate::keychain`].
    pub key_chain: Option<&'a KeyChain>,
}
