//! The methods of the API. Each is written once, and serves both protocols.

pub mod admin;
pub mod auth;
pub mod concurrency;
mod convert;
pub mod health;
pub mod import;
pub mod kv;
pub mod lease;
pub mod snapshot;
pub mod watch;
