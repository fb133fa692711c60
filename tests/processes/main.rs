//! Tests with real processes, sockets, files, keys and chains, and injected faults. All modules share one binary,
//! because linking each separately takes longer than running it. To run one: `cargo test --test processes trades::`.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests are the outside world

mod admission;
mod agent_command;
mod agent_failures;
mod agents;
mod app_kms;
mod attested;
mod chain;
mod checkpoint;
mod clients;
mod commands;
mod deploy;
mod deployment;
mod devnet;
mod doctor;
mod durable;
mod etcd;
mod etcd_mount;
mod example;
mod experiments;
mod faults;
mod gas;
mod guard;
mod hostile;
mod image;
mod inputs;
mod inspection;
mod kv_command;
mod levels;
mod lifecycle;
mod machines;
mod named_counters;
mod network;
mod official_simulator;
mod owner;
mod pages;
mod prompt;
mod providers;
mod receipts;
mod recovery;
mod refusals;
mod removal;
mod sessions;
mod sidecar;
mod support;
mod switch;
mod tcb_updates;
mod terminals;
mod trades;
mod up;
mod upgrade;
mod verify_command;
mod volumes;

use support::client;
use synod_testing::rpc::{self as lying_rpc, keccak};
use synod_testing::vectors;
