//! Helpers that the tests of several packages share. This crate is internal to Synod and has no stable API.
//!
//! A crate's unit tests see a second copy of that crate through this one, and the two copies' types do not match. So
//! `signers` does not use `synod-receipt`, and the log's test cluster is in `synod-log`.
#![doc(hidden)]
#![allow(clippy::unwrap_used)] // A panic fails the test.

#[cfg(feature = "evidence")]
pub mod guest;
#[cfg(feature = "rpc")]
pub mod http;
#[cfg(feature = "processes")]
pub mod processes;
#[cfg(feature = "rpc")]
pub mod rpc;
#[cfg(feature = "evidence")]
pub mod signers;
pub mod vectors;
