//! The shared process harness, and the helpers that only this suite needs.

pub mod app;
pub mod class;
pub mod container;
pub mod events;
pub mod gateway;
pub mod golden;
pub mod lan;
pub mod liar;
pub mod pty;
pub mod quotas;
pub mod switch;
pub mod volume;
pub mod web;

pub use synod_testing::processes::*;

/// The binary under test.
pub const SYNOD: &str = env!("CARGO_BIN_EXE_synod");
