//! Replaces damaged files of a log that is in segments. One transaction or one rename makes each new file count.

use super::{SegmentLog, Stored, listed_rows};
use crate::format::level::FeatureLevel;
use crate::format::types::{LogId, Vote};
use crate::storage::damage::{self, OpenError, is_damage};
use crate::storage::disk::log_dir::LogDir;
use crate::storage::disk::marker::Entries;
use crate::storage::disk::meta::Meta;
use crate::storage::disk::segment::{DamagedSegment, Gap, Segment};
use crate::storage::disk::segments::Segments;
use crate::storage::disk::{FILE, Options, Owner};
use crate::storage::folder::Folder;
use crate::storage::quarantine;
use crate::util::lock;
use redb::Database;
use redb::Error::Corrupted;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Mutex};
use synod_wire::Hash;

/// A file to write again.
pub enum Replacement {
    Segment(DamagedSegment),
    /// The writer has all of its content in memory.
    Manifest,
}

impl SegmentLog {
    /// After the inner error, such as a full disk, the log is unchanged and still usable.
    pub(crate) fn replace(&mut self, file: &Replacement) -> Result<io::Result<()>, redb::Error> {
        match file {
            Replacement::Segment(damaged) => self.replace_segment(damaged),
            Replacement::Manifest => self.replace_manifest(),
        }
    }

    fn replace_segment(&mut self, damaged: &DamagedSegment) -> Result<io::Result<()>, redb::Error> {
        let Some(old) = self
            .segments
            .list
            .iter_mut()
            .find(|it| it.number == damaged.number)
        else {
            return Ok(Ok(()));
        };
        self.last_number += 1;
        let (first, epoch) = ((self.meta.first(), self.meta.first_hash()), self.meta.epoch);
        match old.repaired(self.last_number, &damaged.gaps, first, epoch) {
            Ok(copy) => *old = Arc::new(copy),
            Err(why) => {
                return Ok(self.remove_unlisted().and(Err(why)));
            }
        }
        self.store_manifest().map(Ok)
    }

    fn replace_manifest(&mut self) -> Result<io::Result<()>, redb::Error> {
        if let Err(why) = self
            .dir
            .check_space(self.dir.folder.file_bytes(FILE).unwrap_or(0))
        {
            return Ok(Err(why));
        }
        let old = std::mem::replace(&mut self.db, self.dir.create_draft()?.0);
        self.stored = Stored::new(&self.meta, &Segments::default());
        self.store_manifest()?;
        self.dir.publish_draft()?;
        // redb reads its pages when it closes a file, and panics on inconsistent ones.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(old)));
        Ok(Ok(()))
    }
}

/// A log that cannot start because its entries have gaps. Its manifest is intact. All methods block.
pub(crate) struct GappedLog {
    dir: Arc<LogDir>,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    published: Arc<Mutex<Segments>>,
    /// `None` once it is closed, or a write has failed. Its `newest` is unknown, so it must not append.
    log: Mutex<Option<SegmentLog>>,
}

impl GappedLog {
    /// Damage that no peer could repair is an error. The node becomes a lost disk if the log's end is in doubt.
    pub(crate) fn open(
        folder: Arc<dyn Folder>,
        path: &Path,
        owner: &Owner,
        options: Options,
    ) -> Result<Self, OpenError> {
        let (dir, path) = (
            Arc::new(LogDir::new(folder, path, owner, options)),
            path.join(FILE),
        );
        let told = |why| damage::told(&path, why);
        let log = damage::named(&path, || {
            let (mut db, _) = dir.open_database().map_err(told)?;
            damage::check_pages(&mut db).map_err(told)?;
            match dir.check_owner(&db)? {
                Entries::InSegments => open_with_gaps(&dir, db).map_err(told),
                Entries::InTable => Err(told(Corrupted("the log has no segments".to_owned()))),
            }
        })?;
        Ok(Self {
            dir,
            vote: log.meta.vote,
            committed: log.meta.committed,
            published: Arc::clone(&log.published),
            log: Mutex::new(Some(log)),
        })
    }

    pub(crate) fn segments(&self) -> Segments {
        lock(&self.published).clone()
    }

    pub(crate) fn find_damage(&self) -> io::Result<Vec<DamagedSegment>> {
        let purged = self.with_log(|log| Ok(log.meta.purged))?;
        self.segments().find_damage(&self.dir, purged)
    }

    pub(crate) fn replace(&self, damaged: &DamagedSegment) -> io::Result<()> {
        self.check_end(damaged.gaps.last().filter(|it| it.is_filled()))?;
        self.with_log(|log| log.replace_segment(damaged))?
    }

    /// Makes the node a lost disk if the log's end is wiped. Call it before the gap is removed, which hides that.
    fn check_end(&self, gap: Option<&Gap>) -> io::Result<()> {
        match self.segments().list.last().zip(gap) {
            Some((newest, gap)) if newest.is_end_wiped(gap)? => {
                quarantine::mark_as_lost(&*self.dir.folder)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether the entries continue from a snapshot that ends with `last`, or that snapshot replaces them all.
    pub(crate) fn continues(&self, (last, hash): (LogId, Hash)) -> io::Result<bool> {
        let (segments, next) = (self.segments(), last.index + 1);
        if next <= segments.first {
            return self.with_log(|log| Ok(log.meta.purged == Some((last, hash))));
        }
        match segments.get(last.index) {
            Ok(Some(held)) => Ok((held.id, held.hash) == (last, hash)),
            Err(why) if !is_damage(&why) => Err(why),
            Ok(None) | Err(_) => Ok(next >= segments.end_index()
                || !segments.read_past_damage((next, hash))?.is_empty()),
        }
    }

    /// Records the term and the level of a peer's snapshot, before that is stored.
    pub(crate) fn prepare_for(&self, last: LogId, level: FeatureLevel) -> io::Result<()> {
        self.with_log(|log| {
            if log.meta.vote.is_none_or(|it| it.term < last.term) {
                log.meta.vote = Some(Vote::for_nobody(last.term));
            }
            log.meta.levels.raise_floor(level);
            log.store_manifest()
        })
    }

    /// An intact snapshot must cover the entry.
    pub(crate) fn purge(&self, (upto, hash): (LogId, Hash)) -> io::Result<()> {
        self.check_end(
            self.find_damage()?
                .last()
                .and_then(|it| it.gaps.last())
                .filter(|it| it.indexes().start <= upto.index),
        )?;
        self.with_log(|log| {
            log.purge(upto, hash)?;
            log.store_manifest()
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        lock(&self.log).is_some()
    }

    /// Releases the files.
    pub(crate) fn close(&self) {
        lock(&self.log).take();
        *lock(&self.published) = Segments::default();
    }

    fn with_log<T>(
        &self,
        work: impl FnOnce(&mut SegmentLog) -> Result<T, redb::Error>,
    ) -> io::Result<T> {
        let mut log = lock(&self.log);
        let done = work(
            log.as_mut()
                .ok_or_else(|| io::Error::other("the log is closed"))?,
        );
        done.inspect_err(|_| *log = None).map_err(io::Error::other)
    }
}

fn open_with_gaps(dir: &Arc<LogDir>, db: Database) -> Result<SegmentLog, redb::Error> {
    let (mut meta, rows, present) = (Meta::read(&db)?, listed_rows(&db)?, dir.segment_numbers()?);
    let is_listed = |number: &u64| rows.iter().any(|(listed, _)| listed == number);
    if rows.iter().any(|(number, _)| !present.contains(number)) && !present.iter().all(is_listed) {
        return Err(Corrupted(
            "the manifest may be older than the segments".to_owned(),
        ));
    }
    // Opening a missing file creates it, and so hides that it was lost.
    if rows
        .last()
        .is_some_and(|(number, _)| !present.contains(number))
    {
        quarantine::mark_as_lost(&*dir.folder)?;
    }
    let open = |(number, row)| Segment::open(dir, number, row).map(Arc::new);
    let list = rows.into_iter().map(open).collect::<io::Result<_>>()?;
    dir.folder.sync()?;
    let mut segments = Segments {
        list,
        first: meta.first(),
    };
    if let Some(newest) = segments.newest_mut() {
        if newest.may_have_lost_its_end()? {
            quarantine::mark_as_lost(&*dir.folder)?;
        }
        meta.committed = loop {
            match newest.recover(meta.epoch) {
                Err(why) if is_damage(&why) && newest.adopt_gap(meta.epoch)? => {}
                committed => break meta.committed.max(committed?),
            }
        };
    }
    segments.remove_unlisted(dir, meta.epoch)?;
    SegmentLog::with_newest(Arc::clone(dir), db, meta, segments, None)
}
