//! What a running store knows of its damage, and how it checks and replaces its files.

use super::LogStore;
use super::damage::{describe, is_damage};
use super::disk::{DamagedSegment, Replacement, WriteOp};
use crate::format::record::Record;
use crate::util::lock;
use std::io;
use std::ops::Range;
use std::sync::Mutex;
use synod_wire::Hash;
use tokio::sync::watch;

#[derive(Default)]
pub(super) struct KnownDamage {
    /// The first damage that a read has found. Only the task that repairs it subscribes.
    what: watch::Sender<Option<String>>,
    /// The indexes that no peer supplies.
    beyond_repair: Mutex<Vec<Range<u64>>>,
}

impl LogStore {
    /// The first damage that a read has found since the last repair.
    pub(crate) fn damage(&self) -> Option<String> {
        self.0.damage.what.borrow().clone()
    }

    /// Ignores an error that is no damage.
    pub(crate) fn report_damage(&self, why: &io::Error) {
        self.0.damage.what.send_if_modified(|known| {
            let is_new = known.is_none() && is_damage(why);
            if is_new {
                let what = known.insert(describe(why));
                tracing::error!(
                    "the log is damaged: {what}. The node repairs it from its peers; check its disk"
                );
            }
            is_new
        });
    }

    pub(crate) fn take_damage(&self) -> Option<String> {
        self.set_beyond_repair(Vec::new());
        self.0.damage.what.send_replace(None)
    }

    /// Raft's reads wait for a repair for as long as the receiver exists.
    pub(crate) fn watch_damage(&self) -> watch::Receiver<Option<String>> {
        self.0.damage.what.subscribe()
    }

    pub(crate) fn set_beyond_repair(&self, gaps: Vec<Range<u64>>) {
        *lock(&self.0.damage.beyond_repair) = gaps;
    }

    /// Whether a read of these entries that has failed with this error may succeed after a repair.
    pub(crate) fn may_repair(&self, indexes: &Range<u64>, why: &io::Error) -> bool {
        let known = &self.0.damage;
        let overlaps = |gap: &Range<u64>| gap.start < indexes.end && indexes.start < gap.end;
        is_damage(why)
            && !known.what.is_closed()
            && !lock(&known.beyond_repair).iter().any(overlaps)
    }

    /// Whether the log has known damage, and this entry cannot be read.
    pub(crate) async fn is_damaged_at(&self, index: u64) -> bool {
        self.damage().is_some() && self.record(index).await.is_err_and(|why| is_damage(&why))
    }

    /// For a peer's repair: some records from this index and previous hash on. It blocks.
    pub(crate) fn supply(&self, next: (u64, Hash), bytes_max: usize) -> io::Result<Vec<Record>> {
        match self.records(next.0, next.0.saturating_add(super::TAIL_LEN), bytes_max) {
            Ok(records) if records.first().is_some_and(|it| it.id.index == next.0) => Ok(records),
            Err(why) if !is_damage(&why) => Err(why),
            // A segment may also still hold a purged entry.
            Ok(_) | Err(_) => self.0.disk.read_past_damage(next),
        }
    }

    /// Reads the first of these entries from the disk, and returns the index after them. It blocks.
    pub(crate) fn check_entries(
        &self,
        indexes: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Option<u64>> {
        let records = self.0.disk.read(indexes.start, indexes.end, bytes_max);
        let records = records.inspect_err(|why| self.report_damage(why))?;
        Ok(records.last().map(|last| last.id.index + 1))
    }

    /// Checks that all files exist, and that the manifest is intact. It blocks.
    pub(crate) fn check_files(&self) -> io::Result<()> {
        self.0.disk.check_files()
    }

    /// Reads all entries. It blocks.
    pub(crate) fn find_damage(&self) -> io::Result<Vec<DamagedSegment>> {
        let purged = lock(&self.0.shared).purged;
        self.0.disk.find_damage(purged)
    }

    pub(crate) async fn replace(&self, file: Replacement) -> io::Result<()> {
        self.0.disk.write(WriteOp::Replace(file)).await
    }
}
