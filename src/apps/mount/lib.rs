//! Serves a volume through FUSE, and copies files into and out of one. It touches the kernel and local files, but not the
//! network.

#![doc(hidden)]

mod caller;
mod commit_on;
mod convert;
mod export;
mod fetches;
mod filesystem;
mod gate;
mod import;
mod mount;
mod mounted;
mod postgres;
mod queue;
mod read_ahead;
mod reads;
mod replies;
mod sqlite;
mod state;
#[cfg(test)]
mod tests;
mod workers;
mod writes;

pub use commit_on::{CommitOn, GateRules};
pub use export::export;
pub use fetches::WaitingReads;
pub use gate::OutputGate;
pub use import::{Target, add_name, add_root, create_root, import};
pub use mount::{detach_stale, is_mounted, probe};
pub use mounted::Mount;
pub use queue::Served;
pub use state::FolderModes;
