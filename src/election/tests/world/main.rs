//! A deterministic simulation of the cluster, with real state machines and signatures. It models the contract, a lossy
//! network, Raft with fencing, and disks that are kept, wiped or rolled back. A seed determines the whole run. The
//! simulation checks the invariants, and `stories` and `seeds` check the expected behaviour.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // tests: a panic is the report

mod clocks;
mod engine;
mod gray;
mod handover;
mod judge;
mod known_bugs;
mod late;
mod long;
mod network;
mod notices;
mod progress;
mod quiet;
mod rng;
mod seeds;
mod settings;
mod storage;
mod stories;
mod story;
mod swarm;
mod world;

use synod_simulation::contract;
