//! Clusters that want the machine alone (`turn_alone`): under load, with full disks, or where times are judged. Tests start in the order of their names, and
//! whoever waits for a turn keeps a processor idle: so these follow each other, and `trades` is last, since most of its tests bear company. Whoever bears it
//! from the start belongs to `beside`.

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
