//! The open log in either format, and the switch from the table to segments.

#[cfg(test)]
mod tests;

use super::log_dir::{self, LogDir};
use super::marker::Entries;
use super::migration::Migration;
use super::segment_log::SegmentLog;
use super::segments::Segments;
use super::table::{self, TableLog};
use super::{FILE, Recovered, WriteOp};
use crate::format::record::Record;
use crate::format::types::LogId;
use crate::storage::damage::{self, OpenError};
use crate::util::{lock, read, write};
use redb::Database;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock, RwLock};

/// The writer's side. After an error it must not be used any more.
pub(super) struct Store {
    dir: Arc<LogDir>,
    log: Log,
    pub reader: Arc<Reader>,
}

#[expect(clippy::large_enum_variant, reason = "a node has only one")]
enum Log {
    Table(TableLog, Migration),
    Segments(Box<SegmentLog>),
}

/// The side of all other threads.
#[derive(Default)]
pub(super) struct Reader {
    /// A read of the table holds this lock, so that the file is not closed meanwhile.
    table: RwLock<Option<Arc<Database>>>,
    /// It is set before the table goes.
    segments: OnceLock<Arc<Mutex<Segments>>>,
}

impl Reader {
    pub(super) fn read(&self, indexes: Range<u64>, bytes_max: usize) -> io::Result<Vec<Record>> {
        if let Some(db) = &*read(&self.table) {
            return table::read(db, indexes, bytes_max).map_err(io::Error::other);
        }
        let segments = self.segments.get().map(|it| lock(it).holding(&indexes));
        let segments = segments.ok_or_else(|| io::Error::other("the log is closed"))?;
        segments.read(indexes, bytes_max)
    }

    pub(super) fn segments(&self) -> Segments {
        self.segments
            .get()
            .map(|it| lock(it).clone())
            .unwrap_or_default()
    }

    pub(super) fn segment_numbers(&self) -> Vec<u64> {
        self.segments().list.iter().map(|it| it.number).collect()
    }

    pub(super) fn has_segments(&self) -> bool {
        self.segments.get().is_some()
    }
}

impl Store {
    /// Also completes a migration that is due.
    pub(super) fn open(dir: &Arc<LogDir>) -> Result<(Self, Recovered), OpenError> {
        let told = |why| damage::told(&dir.path.join(FILE), why);
        let (mut db, file) = dir.open_database().map_err(told)?;
        // A flipped bit must not pass for another owner or format.
        let entries = dir.check_owner(&db).map_err(|refusal| {
            match damage::check_pages(&mut db).map_err(told) {
                Err(damaged @ OpenError::Damaged { .. }) => damaged,
                Ok(()) | Err(_) => refusal,
            }
        })?;
        let open = || {
            let (dir, reader) = (Arc::clone(dir), Arc::<Reader>::default());
            let log = match entries {
                Entries::InTable => {
                    let table = TableLog::open(Arc::clone(&dir), db, &*file)?;
                    Segments::default().remove_unlisted(&dir, 0)?;
                    *write(&reader.table) = Some(Arc::clone(&table.db));
                    Log::Table(table, Migration::new(Arc::clone(&dir)))
                }
                Entries::InSegments => {
                    let log = SegmentLog::open(Arc::clone(&dir), db)?;
                    reader.segments.get_or_init(|| Arc::clone(&log.published));
                    Log::Segments(Box::new(log))
                }
            };
            let mut store = Self { dir, log, reader };
            while store.is_migrating() {
                store.maintain(&[], None)?;
            }
            store.recovered().map(|found| (store, found))
        };
        open().map_err(told)
    }

    fn recovered(&self) -> Result<Recovered, redb::Error> {
        let (meta, newest) = match &self.log {
            Log::Table(table, _) => (&table.meta, table.newest()?),
            Log::Segments(log) => (&log.meta, log.newest),
        };
        Ok(Recovered {
            vote: meta.vote,
            committed: meta.committed,
            purged: meta.purged,
            newest,
        })
    }

    pub(super) fn last(&self) -> Option<LogId> {
        match &self.log {
            Log::Table(table, _) => table.last,
            Log::Segments(log) => log.last(),
        }
    }

    /// Makes the batch durable. An empty one stores what has been put off. Returns whether anything was written.
    pub(super) fn write(
        &mut self,
        batch: &[WriteOp],
        committed: Option<LogId>,
    ) -> Result<bool, redb::Error> {
        match &mut self.log {
            Log::Table(table, migration) => migration.write(table, batch, committed),
            Log::Segments(log) => log.write(batch, committed),
        }
    }

    /// Runs [`SegmentLog::erase`] or [`SegmentLog::replace`].
    pub(super) fn rewrite(
        &mut self,
        work: impl FnOnce(&mut SegmentLog) -> Result<io::Result<()>, redb::Error>,
    ) -> Result<io::Result<()>, redb::Error> {
        match &mut self.log {
            Log::Table(..) => Ok(Err(io::Error::other(
                "the log has not moved into segments yet",
            ))),
            Log::Segments(log) => work(log),
        }
    }

    pub(super) fn is_migrating(&self) -> bool {
        matches!(&self.log, Log::Table(table, migration) if migration.is_due(table))
    }

    /// Does the work that nobody waits for. Call it after every batch.
    pub(super) fn maintain(
        &mut self,
        batch: &[WriteOp],
        committed: Option<LogId>,
    ) -> Result<(), redb::Error> {
        match &mut self.log {
            Log::Table(table, migration) => match migration.step(table, batch) {
                Some(log) => Ok(self.switch_to(log)?),
                None => Ok(()),
            },
            Log::Segments(log) if log.is_manifest_due() => log.write(&[], committed).map(drop),
            Log::Segments(_) => Ok(()),
        }
    }

    fn switch_to(&mut self, log: SegmentLog) -> io::Result<()> {
        // Without this handle, the old file is freed all at once.
        let old = self.dir.folder.open(FILE).ok();
        self.dir.publish_draft()?;
        self.reader
            .segments
            .get_or_init(|| Arc::clone(&log.published));
        write(&self.reader.table).take();
        self.log = Log::Segments(Box::new(log));
        log_dir::free(Vec::from_iter(old.map(Into::into)));
        Ok(())
    }
}

/// Releases the lock on the database, even if readers remain.
impl Drop for Store {
    fn drop(&mut self) {
        write(&self.reader.table).take();
    }
}
