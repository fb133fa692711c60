//! Stale disks and gray failures: faults in which every process stays alive.

mod links;
mod progress;
mod rollback;
