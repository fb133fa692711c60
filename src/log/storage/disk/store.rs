//! Opens a log in any released format. One that is still a table moves into segments first.

#[cfg(test)]
mod tests;

use super::log_dir::LogDir;
use super::marker::Entries;
use super::segment_log::SegmentLog;
use super::table::TableLog;
use super::{FILE, migration};
use crate::storage::damage::{self, OpenError};
use std::sync::Arc;

/// Opens the directory's log, or creates an empty one.
pub(super) fn open(dir: &Arc<LogDir>) -> Result<SegmentLog, OpenError> {
    let explain = |why| damage::told(&dir.path.join(FILE), why);
    let (mut db, file) = dir.open_database().map_err(explain)?;
    // A flipped bit must not pass for another owner or format.
    let entries = dir.check_owner(&db).map_err(|refusal| {
        match damage::check_pages(&mut db).map_err(explain) {
            Err(damaged @ OpenError::Damaged { .. }) => damaged,
            Ok(()) | Err(_) => refusal,
        }
    })?;
    match entries {
        Entries::InSegments => SegmentLog::open(Arc::clone(dir), db),
        Entries::InTable => TableLog::open(db, &*file, &dir.path.join(FILE))
            .and_then(|table| migration::run(dir, &table)),
    }
    .map_err(explain)
}
