//! Background tasks that follow the membership contract and the wallet's balance.

pub mod gas;
pub(crate) mod removals;
pub mod watcher;
