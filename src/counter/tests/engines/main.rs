//! The built-in application on real Raft instances in one process, with network faults.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // helpers of tests

mod backups;
mod batches;
mod bootstrap;
mod changes;
mod clients;
mod cold_start;
mod history;
mod membership;
mod operations;
mod proofs;
mod sessions;
mod slow_links;
mod snapshots;
mod three_engines;
mod trades;
mod virtual_time;
mod world;

/// The name of the snapshot in a log directory.
const SNAPSHOT_FILE: &str = "snapshot.v3";
