//! Receipts: an operation's proof, with the attestation evidence of the nodes that signed its checkpoint.
//!
//! A node makes one with [`Receipt::issue`], and a [`Verifier`] checks it without a network or a clock. A client that
//! checks many answers calls [`verify_signer`] once for each signer instead. The crate is pure.

mod file;
mod history;
#[doc(hidden)]
pub mod live;
mod numbers;
mod releases;
mod signer;
mod signer_count;
mod verifier;

pub use file::{Evidence, Format, IssueError, Issuer, ParseError, RECEIPT_MAX, Receipt};
pub use history::{CLOCK_SKEW_S, VoterPeriod};
#[doc(hidden)]
pub use releases::Release;
pub use releases::{Releases, ReleasesError};
pub use signer::{DEVELOPMENT_CHAIN, Signer, distinct_instances, verify_signer};
pub use signer_count::{SignerCount, count_signers};
pub use verifier::{Class, Verdict, Verifier};

#[cfg(test)]
mod tests;
