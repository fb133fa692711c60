//! Log format 6: the entries are in segments, and the database is their manifest. An append writes only to the newest
//! segment. Every other change is one transaction of the manifest.
//!
//! A segment's name is durable before the manifest lists it. The manifest lists it before it takes new entries, and
//! drops it before its file is removed. So a listed segment is never missing, and an unlisted one is never needed.

mod repair;

pub(crate) use repair::{GappedLog, Replacement};

use super::log_dir::{self, LogDir, segment_name};
use super::meta::{Meta, unreadable};
use super::segment::{Row, Segment, Stamp};
use super::segments::Segments;
use super::{SEGMENTS, WriteOp};
use crate::format::extend;
use crate::format::record::Record;
use crate::format::types::{LogId, log_index};
use crate::storage::damage::{self, damaged};
use crate::storage::space::DiskSpace;
use crate::util::lock;
use redb::{Database, ReadableDatabase, ReadableTable};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_wire::Hash;
use tokio::time::Instant;

/// A busy log records its length in the manifest this often. Up to that length, damage never passes for a torn write.
const MANIFEST_INTERVAL: Duration = Duration::from_secs(1);
/// A segment that holds purged entries ends at this size, so that the files of a short log stay small.
const PURGED_SEGMENT_BYTES: u64 = 256 << 10;

/// After an error from a method that writes, it must not be used any more.
pub(super) struct SegmentLog {
    dir: Arc<LogDir>,
    db: Database,
    pub meta: Meta,
    /// The last entry and its chain hash, even if it has been purged.
    pub newest: Option<(LogId, Hash)>,
    segments: Segments,
    /// What readers see.
    pub published: Arc<Mutex<Segments>>,
    last_number: u64,
    stored: Stored,
}

/// The content of the manifest.
struct Stored {
    meta: Meta,
    segments: BTreeMap<u64, Arc<Segment>>,
    at: Instant,
}

impl Stored {
    fn new(meta: &Meta, segments: &Segments) -> Self {
        let segments = segments.list.iter().map(|it| (it.number, Arc::clone(it)));
        Self {
            meta: meta.clone(),
            segments: segments.collect(),
            at: Instant::now(),
        }
    }

    /// Segments are copied on write, so a changed one has another address.
    fn has(&self, segment: &Arc<Segment>) -> bool {
        let stored = self.segments.get(&segment.number);
        stored.is_some_and(|it| Arc::ptr_eq(it, segment))
    }
}

impl SegmentLog {
    pub(super) fn open(dir: Arc<LogDir>, mut db: Database) -> Result<Self, redb::Error> {
        damage::check_pages(&mut db)?;
        let mut meta = Meta::read(&db)?;
        let (list, first) = (open_listed(&dir, &db)?, meta.first());
        let mut segments = Segments { list, first };
        segments.verify(dir.options.verified_bytes)?;
        if let Some(newest) = segments.newest_mut() {
            meta.committed = meta.committed.max(newest.recover(meta.epoch)?);
        }
        segments.remove_unlisted(&dir, meta.epoch)?;
        Self::new(dir, db, meta, segments)
    }

    /// Makes `db` the manifest of these synced segments. It must list no others.
    pub(super) fn new(
        dir: Arc<LogDir>,
        db: Database,
        mut meta: Meta,
        segments: Segments,
    ) -> Result<Self, redb::Error> {
        let newest = segments.last_record()?.map(|it| (it.id, it.hash));
        let newest = newest.or(meta.purged);
        // A level is recorded before its entry, which a crash may have prevented.
        meta.levels.truncated(log_index(newest.map(|(id, _)| id)));
        Self::with_newest(dir, db, meta, segments, newest)
    }

    fn with_newest(
        dir: Arc<LogDir>,
        db: Database,
        meta: Meta,
        segments: Segments,
        newest: Option<(LogId, Hash)>,
    ) -> Result<Self, redb::Error> {
        let mut log = Self {
            last_number: segments.list.iter().map(|it| it.number).max().unwrap_or(0),
            stored: Stored::new(&meta, &Segments::default()),
            published: Arc::default(),
            dir,
            db,
            meta,
            newest,
            segments,
        };
        log.store_manifest()?;
        Ok(log)
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.newest.map(|(id, _)| id)
    }

    /// Stores the batch in order. An empty one brings the manifest up to date. Returns whether anything was written.
    pub(super) fn write(
        &mut self,
        batch: &[WriteOp],
        committed: Option<LogId>,
    ) -> Result<bool, redb::Error> {
        let mut pending = Vec::new();
        for operation in batch {
            if !matches!(operation, WriteOp::Append(..)) {
                self.append(&std::mem::take(&mut pending), committed)?;
            }
            match operation {
                WriteOp::Append(records, raised) => {
                    pending.extend(records);
                    if raised.is_empty() {
                        continue;
                    }
                    self.meta.levels.appended(raised);
                }
                WriteOp::Level(level) => self.meta.levels.raise_floor(*level),
                WriteOp::Vote(vote) => self.meta.vote = Some(*vote),
                WriteOp::Truncate(after) => self.truncate(*after)?,
                WriteOp::Purge(upto, hash) => self.purge(*upto, *hash)?,
                // The manifest may be the damaged file.
                WriteOp::Replace(_) => continue,
                WriteOp::Rewrite | WriteOp::Close => {}
            }
            self.update_manifest(committed)?;
        }
        self.append(&pending, committed)?;
        Ok(!batch.is_empty() || self.update_manifest(committed)?)
    }

    pub(super) fn is_manifest_due(&self) -> bool {
        self.stored.at.elapsed() >= MANIFEST_INTERVAL
    }

    fn append(&mut self, records: &[&Record], committed: Option<LogId>) -> Result<(), redb::Error> {
        // Raft's storage interface allows a jump in the indexes.
        for run in records.chunk_by(|a, b| a.id.index + 1 == b.id.index) {
            let next = (
                run[0].id.index,
                self.newest.map_or(Hash::ZERO, |(_, hash)| hash),
            );
            if !self
                .segments
                .list
                .last()
                .is_some_and(|it| self.continues(it, next))
            {
                self.segments.truncate(next.0)?;
                self.last_number += 1;
                let segment = Segment::create(&self.dir, self.last_number, next, &self.dir.space)?;
                self.segments.list.push(Arc::new(segment));
                self.store_manifest()?;
            }
            let epoch = self.meta.epoch;
            let segment = self.segments.newest_mut().expect("there is one by now");
            // A start deletes an unlisted segment, and finds further records only in the newest listed one.
            let listed = self
                .stored
                .segments
                .values()
                .max_by_key(|it| it.indexes().start);
            assert!(
                listed.is_some_and(|it| it.number == segment.number && !it.is_closed()),
                "the manifest does not end with the segment of an append"
            );
            segment.append(run, Stamp { epoch, committed }, &self.dir.space)?;
            self.newest = run.last().map(|it| (it.id, it.hash));
            lock(&self.published).clone_from(&self.segments);
        }
        Ok(())
    }

    fn continues(&self, segment: &Segment, next: (u64, Hash)) -> bool {
        let has_purged = segment.indexes().start < self.segments.first;
        segment.accepts(next) && !(has_purged && segment.bytes() >= PURGED_SEGMENT_BYTES)
    }

    fn truncate(&mut self, after: Option<LogId>) -> io::Result<()> {
        self.segments.truncate(log_index(after))?;
        self.meta.levels.truncated(log_index(after));
        let last = self.segments.last_record()?.map(|it| (it.id, it.hash));
        let last = last.or(self.meta.purged);
        self.newest = after.map(|after| {
            let held = last.filter(|(id, _)| id.index == after.index);
            (after, held.map_or(Hash::ZERO, |(_, hash)| hash))
        });
        Ok(())
    }

    fn purge(&mut self, upto: LogId, hash: Hash) -> io::Result<()> {
        if self.meta.levels.has_entry_up_to(upto.index) {
            let is_own = match self.segments.get(upto.index) {
                // A level that is too high only keeps an older release from opening the log.
                Err(why) if damage::is_damage(&why) => true,
                held => held?.is_some_and(|it| it.id == upto),
            };
            self.meta.levels.purged(upto.index, is_own);
        }
        self.meta.purged = self.meta.purged.max(Some((upto, hash)));
        self.segments.purge(self.meta.first());
        if self.last().is_none_or(|last| last.index <= upto.index) {
            self.newest = Some((upto, hash));
        }
        Ok(())
    }

    /// Replaces each segment that may hold purged or truncated entries by a copy without them. After the inner error,
    /// such as a full disk, the log is still usable.
    pub(super) fn erase(&mut self) -> Result<io::Result<()>, redb::Error> {
        let mut erased = self.segments.clone();
        let first = erased.first;
        erased.purge(first);
        let copied = erased.list.iter_mut().try_for_each(|segment| {
            if segment.is_closed() || segment.indexes().start < first {
                *segment = Arc::new(self.copy(segment)?);
            }
            Ok(())
        });
        if copied.is_ok() {
            self.segments = erased;
            self.store_manifest()?;
        }
        let removed = self.remove_unlisted();
        Ok(copied.and(removed).and_then(|()| self.dir.folder.sync()))
    }

    /// Removes the files of an erasure or a repair that are not needed.
    fn remove_unlisted(&self) -> io::Result<()> {
        // The list in memory decides what stays, but a start needs every segment that the manifest lists.
        let is_kept = |number: &u64| self.segments.list.iter().any(|it| it.number == *number);
        assert!(
            self.stored.segments.keys().all(is_kept),
            "a listed segment would be removed"
        );
        self.segments.remove_unlisted(&self.dir, self.meta.epoch)
    }

    fn copy(&mut self, old: &Segment) -> io::Result<Segment> {
        let first = old.indexes().start.max(self.segments.first);
        let (before, bytes) = old.suffix(first)?;
        self.dir.check_space(bytes)?;
        let (start, no_wait) = ((first, before), DiskSpace::default());
        self.last_number += 1;
        let mut new = Segment::create(&self.dir, self.last_number, start, &no_wait)?;
        while new.indexes().end < old.indexes().end {
            let rest = new.indexes().end..old.indexes().end;
            let records = self.segments.read(rest, self.dir.options.copy_bytes())?;
            let stamp = Stamp {
                epoch: self.meta.epoch,
                committed: None,
            };
            new.append(&Vec::from_iter(&records), stamp, &no_wait)?;
        }
        Ok(new)
    }

    /// Returns whether the manifest was out of date.
    fn update_manifest(&mut self, committed: Option<LogId>) -> Result<bool, redb::Error> {
        self.meta.commit(committed, self.last());
        let (stored, list) = (&self.stored, &self.segments.list);
        let is_current = stored.meta == self.meta
            && stored.segments.len() == list.len()
            && list.iter().all(|it| stored.has(it));
        if is_current {
            self.stored.at = Instant::now();
        } else {
            self.store_manifest()?;
        }
        Ok(!is_current)
    }

    /// Panics before a transaction from which a start could not recover the log, or that deletes live entries.
    fn assert_recoverable(&self) {
        let (old, new, list) = (&self.stored.meta, &self.meta, &self.segments.list);
        // A node that forgets a term could vote twice in it.
        let term = |meta: &Meta| meta.vote.map(|it| it.term);
        assert!(term(old) <= term(new), "the vote goes back");
        // The files of purged entries are gone, and a start reads from the recorded index on.
        assert!(old.first() <= new.first(), "the purge index goes back");
        assert_eq!(self.segments.first, new.first());
        // A start orders the segments by their first index, and expects each entry in only one.
        let is_ordered = list.is_sorted_by(|a, b| a.indexes().end <= b.indexes().start);
        assert!(is_ordered, "two segments overlap");
        // The file of a segment that is no longer listed is deleted, so each of its live entries must have a copy.
        let live = new.first()..self.segments.end_index();
        for segment in self.stored.segments.values() {
            if list.iter().any(|it| it.number == segment.number) {
                continue;
            }
            let held = segment.indexes();
            let needed = held.start.max(live.start)..held.end.min(live.end);
            let covers = |it: Range<u64>| it.start <= needed.start && needed.end <= it.end;
            assert!(
                needed.is_empty() || list.iter().any(|it| covers(it.indexes())),
                "entries {needed:?} would be deleted with their segment"
            );
        }
    }

    fn store_manifest(&mut self) -> Result<(), redb::Error> {
        self.assert_recoverable();
        self.meta.epoch += 1;
        let mut old = std::mem::replace(&mut self.stored, Stored::new(&self.meta, &self.segments));
        let changed = Vec::from_iter(self.segments.list.iter().filter(|it| !old.has(it)));
        old.segments
            .retain(|number, _| !self.stored.segments.contains_key(number));
        let (dir, dropped) = (&self.dir, old.segments);
        let mut epoch = lock(&dir.manifest_epoch);
        dir.transact(&self.db, |txn| {
            let mut rows = txn.open_table(SEGMENTS)?;
            for segment in changed {
                rows.insert(segment.number, extend(Vec::new(), &segment.row).as_slice())?;
            }
            for number in dropped.keys() {
                rows.remove(number)?;
            }
            self.meta.write(txn, &dir.owner.layout)
        })?;
        *epoch = self.meta.epoch;
        drop(epoch);
        self.stored.at = Instant::now();
        lock(&self.published).clone_from(&self.segments);
        // The files are still open, so this only removes their names.
        for number in dropped.keys() {
            dir.space
                .patiently(|| dir.folder.remove(&segment_name(*number)))?;
        }
        // A segment that a reader shares is left to that reader.
        let unshared = dropped.into_values().filter_map(Arc::into_inner);
        log_dir::free(unshared.map(|it| it.file).collect());
        Ok(())
    }
}

fn open_listed(dir: &Arc<LogDir>, db: &Database) -> Result<Vec<Arc<Segment>>, redb::Error> {
    let (present, mut list) = (dir.segment_numbers()?, Vec::new());
    for (number, row) in listed_rows(db)? {
        if !present.contains(&number) {
            let path = dir.path.join(segment_name(number));
            return Err(damaged(path, "the segment is missing".to_owned()).into());
        }
        let segment = Segment::open(dir, number, row)?;
        segment.check_length()?;
        list.push(Arc::new(segment));
    }
    Ok(list)
}

/// The numbers and rows of the segments, in the order of their entries.
fn listed_rows(db: &Database) -> Result<Vec<(u64, Row)>, redb::Error> {
    let (table, mut rows) = (
        db.begin_read()?.open_table(SEGMENTS)?,
        Vec::<(u64, Row)>::new(),
    );
    for item in table.iter()? {
        let (number, row) = item?;
        let row = postcard::from_bytes(row.value()).map_err(|_| unreadable("list of segments"))?;
        rows.push((number.value(), row));
    }
    // An erasure or a repair gives old entries a new number.
    rows.sort_by_key(|(_, row)| row.first_index());
    Ok(rows)
}
