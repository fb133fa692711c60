//! Connects a volume to the operating system: a FUSE mount, and copies from and to plain directories.

#![doc(hidden)]

mod mount;
pub mod served;

pub use mount::{detach_stale, probe};
pub use served::CommitOn;
