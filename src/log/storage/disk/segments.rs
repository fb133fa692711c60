//! The ordered list of a log's segments. Readers work on a clone of it.

use super::log_dir::{LogDir, segment_name};
use super::segment::{self, DamagedSegment, Segment};
use crate::format::record::Record;
use crate::format::types::{LogId, log_index};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use synod_wire::Hash;

#[derive(Clone, Default)]
pub(crate) struct Segments {
    pub(super) list: Vec<Arc<Segment>>,
    /// The entries below this index are purged, even if a segment still holds them.
    pub first: u64,
}

impl Segments {
    /// The segments that a read of `indexes` needs. A segment that a reader holds cannot be freed gradually.
    pub(super) fn holding(&self, indexes: &Range<u64>) -> Self {
        let overlaps = |held: Range<u64>| held.start < indexes.end && indexes.start < held.end;
        let needed = self.list.iter().filter(|it| overlaps(it.indexes()));
        Self {
            list: needed.cloned().collect(),
            first: self.first,
        }
    }

    /// Stops after more than `bytes_max`.
    pub(super) fn read(&self, indexes: Range<u64>, bytes_max: usize) -> io::Result<Vec<Record>> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        for segment in &self.list {
            for record in segment.records(indexes.start.max(self.first)..indexes.end)? {
                let record = record?;
                bytes += record.bytes.len();
                records.push(record);
                if bytes > bytes_max {
                    return Ok(records);
                }
            }
        }
        Ok(records)
    }

    pub(crate) fn get(&self, index: u64) -> io::Result<Option<Record>> {
        Ok(self.read(index..index.saturating_add(1), 0)?.pop())
    }

    pub(super) fn last_record(&self) -> io::Result<Option<Record>> {
        let last = self
            .list
            .iter()
            .rev()
            .find_map(|it| it.indexes().next_back());
        last.map_or(Ok(None), |index| self.get(index))
    }

    /// The index of the next entry.
    pub(crate) fn end_index(&self) -> u64 {
        self.list.last().map_or(self.first, |it| it.indexes().end)
    }

    pub(super) fn newest_mut(&mut self) -> Option<&mut Segment> {
        self.list.last_mut().map(Arc::make_mut)
    }

    /// Drops the entries from this index on, and any empty segment.
    pub(super) fn truncate(&mut self, from: u64) -> io::Result<()> {
        self.list
            .retain(|it| it.indexes().start < from.min(it.indexes().end));
        let cut = self.newest_mut().filter(|it| it.indexes().end > from);
        cut.map_or(Ok(()), |segment| segment.close_at(from))
    }

    /// Drops the entries below this index.
    pub(super) fn purge(&mut self, first: u64) {
        self.first = first;
        self.list.retain(|it| it.indexes().end > first);
    }

    /// Verifies the newest segments up to about `bytes_max`, and the last record of each older one.
    pub(super) fn verify(&self, bytes_max: u64) -> io::Result<()> {
        let mut bytes = 0;
        for segment in self.list.iter().rev() {
            let Range { start, end } = segment.indexes();
            let start = if bytes < bytes_max {
                start
            } else {
                end.saturating_sub(1)
            };
            segment
                .records(start.max(self.first)..end)?
                .try_for_each(|it| it.map(drop))?;
            bytes += segment.bytes();
        }
        Ok(())
    }

    /// As [`Segment::read_past_damage`].
    pub(crate) fn read_past_damage(&self, next: (u64, Hash)) -> io::Result<Vec<Record>> {
        let segment = self.list.iter().find(|it| it.indexes().contains(&next.0));
        segment.map_or(Ok(Vec::new()), |it| it.read_past_damage(next))
    }

    /// Reads every entry after the last purged one.
    pub(super) fn find_damage(
        &self,
        dir: &LogDir,
        purged: Option<(LogId, Hash)>,
    ) -> io::Result<Vec<DamagedSegment>> {
        let (present, (id, hash)) = (dir.segment_numbers()?, purged.unzip());
        let first = (log_index(id), hash.unwrap_or(Hash::ZERO));
        let check = |it: &Arc<Segment>| {
            it.find_damage(first, present.contains(&it.number))
                .transpose()
        };
        self.list.iter().filter_map(check).collect()
    }

    /// Removes the files that an interrupted operation has left. It removes nothing, and fails, if one of them was
    /// written after the manifest's transaction `epoch`.
    pub(super) fn remove_unlisted(&self, dir: &LogDir, epoch: u64) -> io::Result<()> {
        let mut unlisted = dir.segment_numbers()?;
        unlisted.retain(|number| self.list.iter().all(|it| it.number != *number));
        for number in &unlisted {
            segment::check_unlisted(dir, *number, epoch)?;
        }
        unlisted
            .into_iter()
            .try_for_each(|number| dir.folder.remove(&segment_name(number)))
    }
}
