//! One node: configuration, driver loop, sockets, files, clock. The only crate with tasks; it decides
//! nothing that `cluster`, `ledger` and `counter` could decide without it.

pub mod admission;
pub mod adoption;
mod advertised;
mod alarms;
pub mod attester;
pub mod backend;
mod beats;
pub mod book;
pub mod boot;
pub mod catalogue;
pub mod clock;
pub mod config;
pub mod control;
pub mod courier;
pub mod departure;
pub mod desk;
pub mod disk;
pub mod driver;
pub mod endpoint;
pub mod errands;
pub mod events;
pub mod facts;
mod fence;
mod fixture;
pub mod gas;
mod hearing;
pub mod http;
pub mod lines;
pub mod links;
mod live;
mod majority;
pub mod metrics;
mod partings;
mod porter;
pub mod post;
mod probes;
pub mod renewal;
pub mod run;
#[cfg(test)]
mod sample;
mod seeing;
mod shown;
mod speak;
mod stalls;
pub mod tcb;
pub mod tls;
mod trading;
pub mod udp;
mod watchdog;
pub mod watcher;
pub mod ways;
pub mod webhook;
mod witness;

pub use config::{Config, Fault, Faults, Options, Origin, SOURCES, Said, check_measured};
pub use run::{Inside, NodeError, run, run_around, run_with};
