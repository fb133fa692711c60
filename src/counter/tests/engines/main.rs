//! Engines that really run, several in one process, over a network that can be broken.
#![allow(clippy::unwrap_used)] // helpers of tests

mod batches;
mod changes;
mod clients;
mod cold_start;
mod founding;
mod history;
mod membership;
mod operations;
mod proofs;
mod sessions;
mod slow_links;
mod snapshots;
mod three_engines;
mod trades;
mod world;
