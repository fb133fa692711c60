//! Local clusters on the simulator: `synod up`, `devnet`, `bench`, `--join`, the prompt, and the simulated hosts of
//! `synod deploy`. The production image has none of this. It starts processes, and touches the terminal, its data
//! directories and the local network.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

pub mod bench;
mod class;
pub mod cloud;
pub mod devnet;
pub mod join;
mod prompt;
mod simulation;
pub mod up;

pub use dstack_simulator::HostVersion;
pub use prompt::{Ended, at_terminal};
pub use simulation::flags::{port, up_to};
