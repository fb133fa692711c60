//! The messages of etcd's v3 API. Each one encodes as protobuf (prost) and as the JSON of etcd's gateway (serde).
//!
//! Fields have etcd's names and meanings. An enum field is an `i32`, and a `oneof` is a set of `Option` fields. The
//! structs are exhaustive, so that clients can build them with `..Default::default()`.
#![allow(missing_docs)] // etcd's API reference documents the fields

mod admin;
mod auth;
mod concurrency;
pub(crate) mod health;
pub mod import;
pub(crate) mod json;
mod kv;
pub(crate) mod maintenance;

pub use admin::*;
pub use auth::*;
pub use concurrency::*;
pub use kv::*;
