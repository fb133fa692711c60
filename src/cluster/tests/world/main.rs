//! A deterministic world for the cluster machine: real machines, real signatures, a contract that checks them, a
//! network that loses, an engine that obeys the fencing rules, disks that are kept, wiped or older.
//! One seed, one history. It finds out what nobody may break; `stories` and `seeds` say what must happen.
#![allow(clippy::unwrap_used)] // tests: a panic is the report

mod clocks;
mod contract;
mod dice;
mod engine;
mod gray;
mod handover;
mod judge;
mod known_bugs;
mod late;
mod long;
mod network;
mod progress;
mod quiet;
mod said;
mod seeds;
mod settings;
mod storage;
mod stories;
mod story;
mod swarm;
mod world;
