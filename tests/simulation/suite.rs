//! A deterministic simulation of whole replicas. `docs/design/simulation.md` says what is real and what is checked.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // The whole crate is a test.

mod chain;
mod client;
mod damage;
mod disk;
mod faults;
mod history;
mod liar;
mod network;
mod progress;
mod replica;
mod scenarios;
mod scheduler;
mod seeds;
mod workload;
mod world;

use synod_simulation::contract;
