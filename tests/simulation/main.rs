//! A deterministic simulation of whole replicas. `docs/design/simulation.md` says what is real and what is checked.
#![allow(clippy::unwrap_used)] // The whole crate is a test.

mod chain;
mod client;
mod disk;
mod faults;
mod history;
mod liar;
mod network;
mod replica;
mod scenarios;
mod scheduler;
mod seeds;
mod workload;
mod world;

// The node's own code, and the election tests' model of the contract.
#[path = "../../../src/node/driver/bridge.rs"]
mod bridge;
#[allow(dead_code)]
#[path = "../../../src/cluster/tests/world/contract.rs"]
mod contract;
#[path = "../../../src/node/driver/anchors/horizon.rs"]
mod horizon;
#[path = "../../../src/node/driver/probes.rs"]
mod probes;
#[path = "../../../src/node/driver/round_reports.rs"]
mod round_reports;
#[path = "../../../src/node/driver/anchors/verifier.rs"]
mod verifier;
