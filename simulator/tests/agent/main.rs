//! Integration tests of the simulator: over its sockets, as a process, and against recordings of a real agent.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // tests fail by panicking

mod agent_over_a_socket;
mod api_v1;
mod certificate;
mod clock;
mod collateral;
mod dstack_0_6;
mod edges;
mod limits;
mod process;
mod recorded;
mod tappd;
mod tls;
mod traits;
mod verifier;

use synod_testing::vectors;
