//! Reads and edits Docker Compose files.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

pub mod syntax;
pub mod yaml;

pub use yaml::Yaml;
