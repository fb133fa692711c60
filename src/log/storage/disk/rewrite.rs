//! Copies the log into a new file. redb reuses the pages of removed entries, but neither clears nor returns them.
//!
//! The copy is synced before it takes the file's name, and the name before the next write. A crash therefore leaves one
//! of two files with the same entries.

use super::{LOG, META};
use crate::storage::space::{self, DiskSpace};
use redb::{Database, ReadableDatabase as _, ReadableTable as _, StorageBackend};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Removes an unfinished file, and returns its path. The caller must hold the lock on `path`, if that exists.
pub fn remove_draft(path: &Path) -> io::Result<PathBuf> {
    let draft = path.with_added_extension("new");
    match std::fs::remove_file(&draft) {
        Err(why) if why.kind() != ErrorKind::NotFound => Err(why),
        Ok(()) | Err(_) => Ok(draft),
    }
}

/// Puts a copy of `db` at `path`, and opens it. The journal must be empty, and the caller must sync the directory.
pub fn replace(
    db: &Database,
    path: &Path,
    space: &Arc<DiskSpace>,
) -> Result<(Database, Arc<dyn StorageBackend>), redb::Error> {
    let draft = remove_draft(path)?;
    let replace = || {
        // A copy that finds the disk full fails, where the log's own writes would wait.
        copy(db, &space::open(&draft)?.0)?;
        let opened = space.reopen(&draft)?;
        std::fs::rename(&draft, path)?;
        Ok(opened)
    };
    replace().inspect_err(|_| drop(remove_draft(path)))
}

fn copy(from: &Database, to: &Database) -> Result<(), redb::Error> {
    let (from, to) = (from.begin_read()?, to.begin_write()?);
    {
        let (mut meta, mut log) = (to.open_table(META)?, to.open_table(LOG)?);
        for item in from.open_table(META)?.iter()? {
            let (key, value) = item?;
            meta.insert(key.value(), value.value())?;
        }
        for item in from.open_table(LOG)?.iter()? {
            let (index, record) = item?;
            log.insert(index.value(), record.value())?;
        }
    }
    Ok(to.commit()?)
}
