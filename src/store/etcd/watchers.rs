//! Watchers. Each has a cursor into the store's history, and pulls its own events in order. Apply never waits for one.
//!
//! A watcher that has caught up is parked in the [`Hub`]. The hub reads each new event once, and wakes the watchers of
//! its key. An idle watcher therefore costs a write nothing, and compaction does not overtake it.

mod hub;
mod index;
mod subscription;

pub(crate) use hub::{Hub, wait_for_entry};
pub(crate) use subscription::{Batch, Subscription};
