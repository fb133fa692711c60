//! Errors of opening a log, and detection of damaged pages. redb verifies its checksums only after a crash, and panics
//! on inconsistent pages. So every page is verified at each start, and the error names the file.

use crate::format::{LOG_FORMAT, LOG_FORMAT_WITH_SEGMENTS};
use redb::{Database, Error};
use rustix::io::Errno;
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
pub(crate) fn damaged(path: PathBuf, what: String) -> io::Error {
    io::Error::other(OpenError::Damaged { path, what })
}

/// Whether a read failed because of what is on the disk. A file system with checksums reports that as an I/O error.
pub fn is_damage(why: &io::Error) -> bool {
    let inner = why.get_ref();
    if let Some(why) = inner.and_then(|it| it.downcast_ref::<Error>()) {
        return matches!(why, Error::Corrupted(_))
            || matches!(why, Error::Io(why) if is_damage(why));
    }
    inner.is_some_and(|it| matches!(it.downcast_ref(), Some(OpenError::Damaged { .. })))
        || [io::ErrorKind::UnexpectedEof, io::ErrorKind::InvalidData].contains(&why.kind())
        || matches!(Errno::from_io_error(why), Some(Errno::IO | Errno::BADMSG))
}

/// The file and what is wrong with it, without the advice of [`OpenError::Damaged`].
pub(super) fn describe(why: &io::Error) -> String {
    match why.get_ref().and_then(|it| it.downcast_ref()) {
        Some(OpenError::Damaged { path, what }) => format!("{}: {what}", path.display()),
        Some(_) | None => format!("cannot read the stored entries: {why}"),
    }
}

/// Converts a redb error about the file at `path`.
pub fn told(path: &Path, why: Error) -> OpenError {
    let path = path.to_owned();
    match why {
        Error::Corrupted(what) => OpenError::Damaged { path, what },
        // Every release has written the same file format.
        Error::UpgradeRequired(_) => OpenError::Damaged {
            path,
            what: "the database has an unknown file format".to_owned(),
        },
        Error::Io(why) => why.downcast().unwrap_or_else(|why| match is_damage(&why) {
            true => OpenError::Damaged {
                path,
                what: why.to_string(),
            },
            false => OpenError::Disk {
                path,
                why: Error::Io(why).to_string(),
            },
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
