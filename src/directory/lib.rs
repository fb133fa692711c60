//! A file tree in memory, stored as a chain of encrypted records. `docs/design/directory.md` describes the design.
//!
//! [`Directory`] runs each operation on its [`Tree`], and commits it before it returns. The crate does no I/O itself:
//! the caller passes in the time and a [`Storage`].

mod chain;
mod directory;
mod error;
mod item;
mod load;
mod record;
#[doc(hidden)]
pub mod sqlite;
mod storage;
mod tree;

pub use chain::RESERVE_BYTES;
pub use directory::{Commit, Directory, WRITE_BYTES_MAX};
pub use error::Error;
pub use item::{Attributes, BLOCK_BYTES, Ino, Inode, Kind, ROOT};
pub use record::{Epoch, Head, RecordId};
pub use storage::Storage;
pub use tree::{NAME_BYTES_MAX, Tree};
