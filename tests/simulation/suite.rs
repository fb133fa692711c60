//! A deterministic simulation of whole replicas. `docs/design/simulation.md` says what is real and what is checked.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // The whole crate is a test.

#[cfg(debug_assertions)]
mod chain;
#[cfg(debug_assertions)]
mod client;
#[cfg(debug_assertions)]
mod damage;
#[cfg(debug_assertions)]
mod disk;
#[cfg(debug_assertions)]
mod faults;
#[cfg(debug_assertions)]
mod history;
#[cfg(debug_assertions)]
mod liar;
#[cfg(debug_assertions)]
mod network;
#[cfg(debug_assertions)]
mod owner;
#[cfg(debug_assertions)]
mod power_cuts;
mod progress;
#[cfg(debug_assertions)]
mod replica;
#[cfg(debug_assertions)]
mod scenarios;
#[cfg(debug_assertions)]
mod scheduler;
#[cfg(debug_assertions)]
mod seeds;
#[cfg(debug_assertions)]
mod workload;
#[cfg(debug_assertions)]
mod world;

#[cfg(debug_assertions)]
use synod_simulation::contract;

/// The log has its simulation hooks only with debug assertions.
#[cfg(not(debug_assertions))]
#[test]
fn the_simulation_needs_debug_assertions() {
    use std::io::Write as _;
    let why = "this profile has no debug assertions; use --profile simulation";
    assert!(
        std::env::var_os("SYNOD_CI").is_none_or(|it| it.is_empty()),
        "{why}"
    );
    writeln!(std::io::stderr(), "SKIPPED simulation: {why}").unwrap();
}
