//! Serves a volume of format 2 through FUSE, and copies files into and out of one.

mod caller;
mod convert;
mod export;
mod fetches;
mod filesystem;
mod import;
mod mount;
mod queue;
mod read_ahead;
mod reads;
mod replies;
mod state;
#[cfg(test)]
mod tests;
mod workers;
mod writes;

pub use export::export;
pub use fetches::WaitingReads;
pub use import::{Target, create_root, import, import_tree};
pub use mount::Mount;
pub use queue::{OutputGate, Served};
pub use state::FsyncFolders;
