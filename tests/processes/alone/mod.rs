//! Clusters under load, with full disks or with measured times. Most are soak tests that run alone (`turn_alone`).

mod contract;
mod deaths;
mod disk;
mod failover;
mod far;
mod flood;
pub mod load;
mod long;
mod loss;
mod many;
mod patience;
mod trades;
