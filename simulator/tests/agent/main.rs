//! The simulator as its clients see it: over its sockets, as a process, and beside what a real agent answered.
#![allow(clippy::unwrap_used)] // a test says what it expects by failing

mod agent_over_a_socket;
mod api_v1;
mod certificate;
mod collateral;
mod dstack_0_6;
mod edges;
mod limits;
mod process;
mod recorded;
mod tappd;
mod tls;
mod traits;
#[path = "../../../tests/vectors/mod.rs"]
mod vectors;
mod verifier;
