//! The HTTP API of a node, as both the server and its clients see it: JSON types and error codes.

pub mod errors;
pub mod problem;
pub mod types;
