//! The node's HTTP API, served over TCP and over the control socket.
//!
//! Each module depends only on those before it:
//!
//! - `backend`: the `Backend` trait, through which handlers read and change a node.
//! - `request`: parsing of queries, bodies and headers.
//! - `volumes`: the memory and the caches that the routes of volumes share.
//! - `node`: [`NodeBackend`], which holds the parts of a running node.
//! - `etcd_node`: what the etcd API needs to know about the node.
//! - `replicated`: [`Replicated`], through which a handler uses a state machine.
//! - `table`: [`Route`], one row of the route table.
//! - `routes`: the route table, and the handlers with one file for each subject.
//! - `server`: connections, access control and rate limits.

mod app_epochs;
mod backend;
mod etcd_backup;
mod etcd_node;
mod node;
mod replicated;
mod request;
mod routes;
mod server;
mod table;
mod volumes;

pub use crate::observe::events::Reader;
pub use node::NodeBackend;
pub use replicated::Replicated;
pub use server::access::{Access, Callers};
pub use server::control;
#[cfg(feature = "demo")]
pub use server::local::serve_local;
pub(crate) use server::serve_node;
pub use table::Route;

#[cfg(test)]
mod tests;
