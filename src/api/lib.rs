//! The HTTP API of a node, as both the server and its clients see it: JSON types, error codes and a [`Client`]. The
//! client touches the network, and the types touch nothing.

pub mod client;
pub mod errors;
pub mod problem;
pub mod types;

pub use client::Client;
