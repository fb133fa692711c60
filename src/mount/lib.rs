//! Connects a volume to the operating system: a FUSE mount, and copies from and to plain directories.

mod attributes;
mod copy;
mod filesystem;
mod mount;
#[doc(hidden)]
pub mod served;
mod volume;

pub use copy::{empty_like, export, import};
pub use mount::{Mount, detach_stale, probe};
pub use volume::{CommitOn, Volume};
