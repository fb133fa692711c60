//! Copies a table's entries into segments, in steps between the log's writes. The table stays the log until one rename
//! replaces its file by the manifest. A crash before that leaves only unlisted files, and the next start begins again.

use super::WriteOp;
use super::log_dir::{self, LogDir};
use super::segment::{HEADER_LEN, Segment, Stamp};
use super::segment_log::SegmentLog;
use super::segments::Segments;
use super::table::{self, TableLog};
use crate::format::types::{LogId, log_index};
use crate::storage::folder::Page;
use crate::storage::space::DiskSpace;
use redb::Error::Corrupted;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const RETRY: Duration = Duration::from_secs(30);
const HEADROOM_BYTES_MIN: u64 = 1 << 20;
const HEADROOM_BYTES_MAX: u64 = 128 << 20;

pub(super) struct Migration {
    dir: Arc<LogDir>,
    /// Their records have epoch 0, which marks them as copies of the table.
    copied: Segments,
    failed_at: Option<Instant>,
}

impl Migration {
    pub(super) fn new(dir: Arc<LogDir>) -> Self {
        Self {
            dir,
            copied: Segments::default(),
            failed_at: None,
        }
    }

    /// It waits until the level is committed, because truncating the level entry lets the node go back again.
    pub(super) fn is_due(&self, table: &TableLog) -> bool {
        table.meta.levels.committed(table.meta.committed) >= self.dir.options.segments_from
            && self.failed_at.is_none_or(|at| at.elapsed() >= RETRY)
    }

    /// Call it after every batch of the table. The last step returns the new log, whose manifest is still a draft.
    pub(super) fn step(&mut self, table: &TableLog, batch: &[WriteOp]) -> Option<SegmentLog> {
        if !self.is_due(table) {
            return None;
        }
        self.try_step(table, batch).unwrap_or_else(|why| {
            self.abandon(&why);
            None
        })
    }

    /// As [`TableLog::write`]. It gives up the copy rather than wait for the space that the copy takes.
    pub(super) fn write(
        &mut self,
        table: &mut TableLog,
        batch: &[WriteOp],
        committed: Option<LogId>,
    ) -> Result<bool, redb::Error> {
        let write = || table.write(batch, committed);
        let (written, is_intact) = self.dir.space.with_expendable(self.files(), write);
        if !is_intact {
            self.abandon(&disk_full());
        }
        written
    }

    fn files(&self) -> Vec<Arc<dyn Page>> {
        Vec::from_iter(self.copied.list.iter().map(|it| Arc::clone(&it.file)))
    }

    fn abandon(&mut self, why: &redb::Error) {
        tracing::warn!(%why, "cannot move the log into segments; writes are slower until a later attempt succeeds");
        let files = self.files();
        (self.copied, self.failed_at) = (Segments::default(), Some(Instant::now()));
        // The next attempt or start removes what is left.
        if self.copied.remove_unlisted(&self.dir, 0).is_ok() {
            log_dir::free(files);
        }
        let _ = self.dir.remove_draft();
    }

    fn try_step(
        &mut self,
        table: &TableLog,
        batch: &[WriteOp],
    ) -> Result<Option<SegmentLog>, redb::Error> {
        // Each step copies more than the batch has added, so the migration ends under any load.
        let mut bytes_max = self.dir.options.copy_bytes();
        for operation in batch {
            if let WriteOp::Append(records, _) = operation {
                bytes_max += records.iter().map(|it| it.bytes.len()).sum::<usize>();
            } else if let WriteOp::Truncate(after) = operation {
                self.copied.truncate(log_index(*after))?;
            }
        }
        self.copied.purge(table.meta.first());
        self.copied.remove_unlisted(&self.dir, 0)?;
        self.check_space(table)?;
        if !self.copy(table, bytes_max)? {
            return Ok(None);
        }
        // New entries begin a new segment, whose epoch shows that an older `log.redb` is out of date.
        if let Some(newest) = self.copied.newest_mut() {
            newest.close_at(newest.indexes().end)?;
        }
        let (files, segments) = (self.files(), std::mem::take(&mut self.copied));
        let (log, is_intact) = self.dir.space.with_expendable(files, || {
            let (db, _) = self.dir.create_draft()?;
            SegmentLog::new(Arc::clone(&self.dir), db, table.meta.clone(), segments)
        });
        if !is_intact {
            return Err(disk_full());
        }
        let log = log?;
        if log.newest != table.newest()? {
            return Err(Corrupted("the copy ends with another entry".to_owned()));
        }
        Ok(Some(log))
    }

    /// The rest of the copy must leave room for new entries, for the rename, and for a start after a crash.
    fn check_space(&self, table: &TableLog) -> io::Result<()> {
        let count = log_index(table.last).saturating_sub(table.meta.first());
        let copied = self.copied.list.iter().map(|it| it.bytes()).sum();
        let rest = (table.bytes + count * HEADER_LEN as u64).saturating_sub(copied);
        self.dir
            .check_space(rest + table.bytes.clamp(HEADROOM_BYTES_MIN, HEADROOM_BYTES_MAX))
    }

    /// Returns whether the copy is complete.
    fn copy(&mut self, table: &TableLog, bytes_max: usize) -> Result<bool, redb::Error> {
        let (list, no_wait) = (&mut self.copied.list, DiskSpace::default());
        let start = (table.meta.first(), table.meta.first_hash());
        let next = list.last().map_or(start, |it| it.end());
        let records = table::read(&table.db, next.0..u64::MAX, bytes_max)?;
        let Some(first) = records.first() else {
            return Ok(true);
        };
        first.check(next.1).map_err(Corrupted)?;
        if !list.last().is_some_and(|it| it.accepts(next)) {
            let number = list.last().map_or(1, |it| it.number + 1);
            list.push(Arc::new(Segment::create(
                &self.dir, number, next, &no_wait,
            )?));
        }
        let segment = self.copied.newest_mut().expect("there is one by now");
        segment.append(&Vec::from_iter(&records), Stamp::default(), &no_wait)?;
        Ok(segment.indexes().end == log_index(table.last))
    }
}

fn disk_full() -> redb::Error {
    io::Error::from(io::ErrorKind::StorageFull).into()
}
