//! A log whose pages are not what was written. redb compares their checksums only after a crash, and takes what does not hold together for a bug of its own:
//! it panics. Here all of them are compared at each start, the one of the vote too, and whoever starts is told which file it is.

use crate::disk::OpenError;
use redb::{Database, Error};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

/// What redb says of this file.
pub fn told(path: &Path, why: Error) -> OpenError {
    let path = path.to_owned();
    match why {
        Error::Corrupted(what) => OpenError::Damaged { path, what },
        other => OpenError::Disk {
            path,
            why: other.to_string(),
        },
    }
}

/// Opens this file; a panic says that it is damaged.
pub fn named<T>(path: &Path, open: impl FnOnce() -> Result<T, OpenError>) -> Result<T, OpenError> {
    // whatever was half done goes with the file's handle
    catch_unwind(AssertUnwindSafe(open)).unwrap_or_else(|_| {
        let what = "the database pages are inconsistent".to_owned();
        Err(told(path, Error::Corrupted(what)))
    })
}

/// Compares every page with its checksum.
pub fn check_pages(db: &mut Database, path: &Path) -> Result<(), OpenError> {
    // false: which pages are free was wrong, and is right again
    db.check_integrity().map_err(|why| told(path, why.into()))?;
    Ok(())
}

/// Where a damaged record stands in the file, in words. redb tells no offsets, so it is looked for: only on the way to a refusal, in a file that compaction bounds.
pub fn place(path: &Path, record: &[u8]) -> Option<String> {
    let last = record.len().checked_sub(1)?;
    let file = std::fs::read(path).ok()?;
    let at = file
        .windows(record.len())
        .position(|bytes| bytes == record)?;
    Some(format!("bytes {at} to {}", at + last))
}
