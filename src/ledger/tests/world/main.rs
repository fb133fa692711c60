//! A deterministic simulation of the ledger, with real ledgers and signatures. Every node applies one log at its own
//! pace. The network loses, duplicates and reorders messages, and processes restart with new sessions. A seed
//! determines the whole run. The tests are in `stories` and `seeds`. `accounts` and `attacks` need no network.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // tests: a panic is the report

mod accounts;
mod archive;
mod attacks;
mod batch_attacks;
mod batches;
mod crashes;
mod forger;
mod judge;
mod limits;
mod log;
mod notification;
mod rng;
mod seeds;
mod stories;
mod story;
mod world;
