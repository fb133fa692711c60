//! Networking between nodes: mutually authenticated TLS links, UDP multicast and unicast, and the choice between them.
//! The crate moves bytes. Its caller says who the members are and what a message means.

pub mod certificate;
pub mod endpoint;
pub mod links;
pub mod paths;
pub mod send_queue;
pub mod tls;
pub mod udp;
