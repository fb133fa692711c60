//! The methods of the API. Each is written once, and serves both protocols.

pub(crate) mod admin;
pub(crate) mod auth;
pub(crate) mod concurrency;
mod convert;
pub(crate) mod health;
pub(crate) mod import;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod snapshot;
pub(crate) mod watch;
