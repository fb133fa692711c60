//! Errors of opening a log, and detection of damaged pages. redb verifies its checksums only after a crash, and panics
//! on inconsistent pages. So every page is verified at each start, and the error names the file.

use crate::format::{LOG_FORMAT, LOG_FORMAT_WITH_SEGMENTS};
use redb::{Database, Error};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use synod_wire::{ClusterId, Token};

/// The log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another cluster's or another token's directory.
    #[error(
        "{path} belongs to token {found_token} of cluster {found_cluster}, but this node is token {token} of cluster {cluster}. Give it its own directory"
    )]
    Foreign {
        /// The file.
        path: PathBuf,
        /// This node's cluster.
        cluster: ClusterId,
        /// This node's token.
        token: Token,
        /// The cluster in the file.
        found_cluster: ClusterId,
        /// The token in the file.
        found_token: Token,
    },
    /// The file has an unknown format.
    #[error(
        "{path} was written by another version of Synod: expected log format {LOG_FORMAT} to {LOG_FORMAT_WITH_SEGMENTS}, found {found:?}. Run the version that wrote it"
    )]
    Format {
        /// The file.
        path: PathBuf,
        /// The file's format marker.
        found: Vec<u8>,
    },
    /// The file's content is invalid.
    #[error(
        "{path}: {what}: the file is damaged. Move only the folder `log` out of the data directory, and restart the node. Keep that folder until `synod health --without` on another node confirms that the others have all its data"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// The disk failed, or the log belongs to a program with other state machines.
    #[error("{path}: {why}")]
    Disk {
        /// The file.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// Raft could not start.
    #[error("Raft cannot start: {0}")]
    Engine(String),
}

/// Damage as an I/O error, because a read can find it at any time. [`told`] unwraps it.
pub(super) fn damaged(path: PathBuf, what: String) -> io::Error {
    io::Error::other(OpenError::Damaged { path, what })
}

/// Converts a redb error about the file at `path`.
pub fn told(path: &Path, why: Error) -> OpenError {
    let path = path.to_owned();
    match why {
        Error::Corrupted(what) => OpenError::Damaged { path, what },
        Error::Io(why) => why.downcast().unwrap_or_else(|why| OpenError::Disk {
            path,
            why: Error::Io(why).to_string(),
        }),
        other => OpenError::Disk {
            path,
            why: other.to_string(),
        },
    }
}

/// Runs `open`, and reports a panic as damage to the file at `path`.
pub(super) fn named<T>(
    path: &Path,
    open: impl FnOnce() -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    // Any half-finished state is dropped with the file's handle.
    catch_unwind(AssertUnwindSafe(open)).unwrap_or_else(|_| {
        let what = "the database pages are inconsistent".to_owned();
        Err(told(path, Error::Corrupted(what)))
    })
}

/// Compares every page with its checksum.
pub(super) fn check_pages(db: &mut Database) -> Result<(), Error> {
    // `false` only means that redb has repaired its record of free pages.
    db.check_integrity()?;
    Ok(())
}

/// Describes the byte range of a damaged record. redb reports no offsets, so this searches the file. That is affordable
/// because it happens only before a refusal, and compaction bounds the file.
pub(super) fn place(path: &Path, record: &[u8]) -> Option<String> {
    let last = record.len().checked_sub(1)?;
    let file = std::fs::read(path).ok()?;
    let at = file
        .windows(record.len())
        .position(|bytes| bytes == record)?;
    Some(format!("bytes {at} to {}", at + last))
}
