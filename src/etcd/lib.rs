//! etcd's v3 API over gRPC and JSON, served from the key-value state machine.
//!
//! [`Etcd`] answers HTTP requests. The program that mounts it owns the connections, describes the cluster through
//! [`Node`], and checks credentials through [`Access`]. [`pb`] has the messages, which clients can use too.

mod call;
mod duties;
mod error;
mod methods;
mod metrics;
mod node;
pub mod pb;
mod server;
mod services;
mod settings;
mod shared;
#[cfg(test)]
mod tests;
mod transport;
mod watchers;

pub use metrics::{MethodCount, Metrics};
pub use node::{Access, Denied, Member, Node, Open};
pub use server::Etcd;
pub use settings::{QUOTA_BYTES_DEFAULT, Retention, Settings};
