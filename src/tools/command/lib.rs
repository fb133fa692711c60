//! What Synod's commands share: terminal output, runtimes, files and values that users name, and the owner's key. It
//! touches the terminal, those files, and the chain or wallet that signs for the owner.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

#[cfg(feature = "operator")]
pub mod draft;
pub mod files;
#[cfg(feature = "operator")]
pub mod gateway;
pub mod keys;
pub mod kms;
pub mod output;
#[cfg(feature = "operator")]
pub mod owner;
pub mod parse;
pub mod progress;
pub mod runtime;
#[cfg(feature = "operator")]
pub mod signer;
pub mod status;

/// The error of a command that needs the feature `demo`.
pub const NO_DEMO: &str =
    "This build has no simulator or development chain. Rebuild with the default feature `demo`.";

/// The value of an environment variable. Invalid UTF-8 is replaced.
pub fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}
