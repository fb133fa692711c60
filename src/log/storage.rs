//! The log store. A new entry can be read from memory at once, and is acknowledged after the fsync. Committed entries
//! are never truncated.

mod damage;
pub mod disk;
pub mod folder;
pub(crate) mod io_errors;
mod latency;
pub(crate) mod quarantine;
mod read_ahead;
mod repair;
pub mod space;
mod tail;

pub(crate) use damage::damaged;
pub use damage::{OpenError, is_damage, told};
pub use latency::CommitLatency;
pub(crate) use read_ahead::ReadAhead;

use crate::format::level::FeatureLevel;
use crate::format::record::Record;
use crate::format::types::{LogEntry, LogId, Payload, Vote, log_index};
use crate::format::{encoded, encodes_as};
use crate::runtime::spawn_blocking;
use crate::util::lock;
use disk::{Disk, Flushed, Owner, Recovered, WriteOp};
use latency::CommitTimer;
use space::DiskSpace;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use synod_wire::Hash;
use tail::{TAIL_LEN, Tail};
use tokio::sync::{Semaphore, watch};

/// Bytes of entries in one answer to the replication task.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;

/// Disk reads in progress. A hung disk must not use up tokio's blocking threads.
const READS_MAX: usize = 4;

/// Called with the last id that is on disk.
pub type Durable = Box<dyn Fn(Option<LogId>) + Send>;

#[derive(Default)]
struct Shared {
    tail: Tail,
    last: Option<LogId>,
    last_hash: Hash,
    /// The entry that was last when the tail was empty. Sending the next one needs its hash, even if it gets damaged.
    before_tail: Option<(LogId, Hash)>,
    /// The last purged entry and its chain hash.
    purged: Option<(LogId, Hash)>,
    /// The last entry of the installed snapshot. The log may continue from it without ever having stored it.
    installed: Option<(LogId, Hash)>,
    committed: Option<LogId>,
    vote: Option<Vote>,
    is_saving_vote: bool,
}

struct Inner {
    shared: Arc<Mutex<Shared>>,
    disk: Disk,
    durable: watch::Receiver<Option<LogId>>,
    flushes: Arc<AtomicU64>,
    cut: AtomicU64,
    reads: Arc<Semaphore>,
    #[cfg(test)]
    disk_reads: AtomicU64,
    commit_timer: CommitTimer,
    damage: repair::KnownDamage,
    level_at_start: FeatureLevel,
}

/// A handle to the stored log. Clones are cheap and refer to the same log.
#[derive(Clone)]
pub struct LogStore(Arc<Inner>);

impl LogStore {
    /// Opens or creates the log in `dir`.
    pub fn open(dir: &Path, owner: &Owner) -> Result<Self, OpenError> {
        Self::with(|durable| Disk::open(dir, owner, durable))
    }

    /// `open` receives the callback to run after each sync.
    pub fn with(
        open: impl FnOnce(Durable) -> Result<(Disk, Recovered), OpenError>,
    ) -> Result<Self, OpenError> {
        let shared = Arc::new(Mutex::new(Shared::default()));
        let (sender, durable) = watch::channel(None);
        let flushes = Arc::new(AtomicU64::new(0));
        let (disk, found) = {
            let (shared, flushes) = (Arc::clone(&shared), Arc::clone(&flushes));
            let sender = sender.clone();
            open(Box::new(move |id| {
                flushes.fetch_add(1, Ordering::Relaxed);
                lock(&shared).tail.forget_old(log_index(id));
                sender.send_replace(id);
            }))?
        };
        {
            let mut s = lock(&shared);
            // If every entry is purged, this is the last purged one.
            let newest = found.newest;
            (s.last, s.last_hash) =
                newest.map_or((None, Hash::ZERO), |(id, hash)| (Some(id), hash));
            (s.vote, s.committed, s.purged) =
                (found.vote, found.committed.min(s.last), found.purged);
            sender.send_replace(s.last);
        }
        Ok(Self(Arc::new(Inner {
            shared,
            disk,
            durable,
            flushes,
            cut: AtomicU64::new(0),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            #[cfg(test)]
            disk_reads: AtomicU64::new(0),
            commit_timer: CommitTimer::default(),
            damage: repair::KnownDamage::default(),
            level_at_start: found.level,
        })))
    }

    pub(crate) fn timings(&self) -> std::sync::MutexGuard<'_, crate::histogram::Timings> {
        crate::util::lock(&self.0.disk.timings)
    }

    pub(crate) fn commit_timer(&self) -> &CommitTimer {
        &self.0.commit_timer
    }

    /// The feature level that the manifest had when it was opened.
    pub(crate) fn level_at_start(&self) -> FeatureLevel {
        self.0.level_at_start
    }

    /// The last id on disk.
    pub fn durable(&self) -> watch::Receiver<Option<LogId>> {
        self.0.durable.clone()
    }

    /// Syncs of this file since it was opened.
    pub fn flushes(&self) -> u64 {
        self.0.flushes.load(Ordering::Relaxed)
    }

    /// The number of uncommitted entries that were truncated since the log was opened.
    pub fn cut(&self) -> u64 {
        self.0.cut.load(Ordering::Relaxed)
    }

    /// The number of entries that are not durable yet.
    pub fn unsynced(&self) -> u64 {
        let last = log_index(lock(&self.0.shared).last);
        last.saturating_sub(log_index(*self.0.durable.borrow()))
    }

    /// The space on this log's disk.
    pub fn space(&self) -> &Arc<DiskSpace> {
        &self.0.disk.space
    }

    /// The highest id that Raft called committed.
    pub fn committed(&self) -> Option<LogId> {
        lock(&self.0.shared).committed
    }

    /// `None` if this node has never voted for or followed a leader.
    pub fn vote(&self) -> Option<Vote> {
        lock(&self.0.shared).vote
    }

    /// The last entry, durable or not.
    pub fn last(&self) -> Option<LogId> {
        lock(&self.0.shared).last
    }

    /// The last purged entry. A snapshot covers it.
    pub fn purged(&self) -> Option<LogId> {
        lock(&self.0.shared).purged.map(|(id, _)| id)
    }

    /// Records that a snapshot replaces the log up to and including `last`.
    pub fn continue_at(&self, last: LogId, hash: Hash) {
        let mut s = lock(&self.0.shared);
        s.installed = s.installed.max(Some((last, hash)));
        s.committed = s.committed.max(Some(last));
    }

    /// Completes a snapshot installation that a crash interrupted before the log was purged. The entries that the
    /// snapshot replaces are removed, even if they have higher terms.
    pub async fn go_on_from(&self, last: LogId, hash: Hash) -> io::Result<()> {
        self.continue_at(last, hash);
        match self.id_at(last.index).await? {
            // `Files` has checked that the entry matches the snapshot.
            Some(_) => Ok(()),
            None => self.purge(last).await,
        }
    }

    /// The id and chain hash of the entry at a Raft index. It may block on the disk, so tasks use [`Self::id_at`].
    pub fn at(&self, index: u64) -> io::Result<Option<(LogId, Hash)>> {
        if let Some(found) = self.edge_at(index) {
            return Ok(Some(found));
        }
        let mut found = self.records(index, index.saturating_add(1), usize::MAX)?;
        Ok(found.pop().map(|r| (r.id, r.hash)))
    }

    /// As [`Self::at`], without blocking the thread.
    pub async fn id_at(&self, index: u64) -> io::Result<Option<(LogId, Hash)>> {
        match self.edge_at(index) {
            Some(found) => Ok(Some(found)),
            None => Ok(self.record(index).await?.map(|r| (r.id, r.hash))),
        }
    }

    async fn record(&self, index: u64) -> io::Result<Option<Record>> {
        let end = index.saturating_add(1);
        Ok(self.fetch(index, end, usize::MAX).await?.pop())
    }

    /// The entries that are known without a read.
    fn edge_at(&self, index: u64) -> Option<(LogId, Hash)> {
        let s = lock(&self.0.shared);
        let last = s.last.map(|id| (id, s.last_hash));
        s.purged
            .into_iter()
            .chain(last)
            .chain(s.before_tail)
            .find(|(id, _)| id.index == index)
    }

    /// Whether the stored entry at this index has (the same id, the same bytes). `None` if there is none.
    pub async fn holds(&self, entry: &LogEntry) -> io::Result<Option<(bool, bool)>> {
        let own = self.record(entry.log_id.index).await?;
        Ok(own.map(|own| same_id_and_bytes(&own, entry)))
    }

    /// Erases removed entries from the files.
    pub(crate) async fn rewrite(&self) -> io::Result<()> {
        self.0.disk.write(WriteOp::Rewrite).await
    }

    /// Flushes the log and releases its files.
    pub async fn close(&self) {
        self.0.disk.close().await;
    }

    #[cfg(test)]
    pub(crate) fn disk_reads(&self) -> u64 {
        self.0.disk_reads.load(Ordering::Relaxed)
    }

    /// Drops the durable records from memory, as many newer entries would.
    #[cfg(any(test, all(feature = "simulation", debug_assertions)))]
    pub(crate) fn evict_tail(&self) {
        let unsynced = log_index(*self.0.durable.borrow());
        lock(&self.0.shared).tail.keep(unsynced..);
    }

    /// Reads consecutive records. It stops once it has read more than `bytes_max` from the disk.
    fn records(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Record>> {
        let (split, newer) = self.in_memory(start, end);
        let older = if start < split {
            let read = self.0.disk.read(start, split, bytes_max);
            read.inspect_err(|why| self.report_damage(why))?
        } else {
            Vec::new()
        };
        Ok(disk::join(older, split, newer))
    }

    /// The index below which the range must be read from the disk, and the records from there on.
    pub(crate) fn in_memory(&self, start: u64, end: u64) -> (u64, Vec<Record>) {
        let s = lock(&self.0.shared);
        let end = end.min(log_index(s.last));
        let split = s.tail.first().unwrap_or(end).clamp(start.min(end), end);
        (split, s.tail.range(split..end))
    }

    /// Reads on a blocking thread, because a read may wait for the writer and the writer for a hung or full disk.
    async fn fetch(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Record>> {
        let (split, newer) = self.in_memory(start, end);
        if split <= start {
            return Ok(newer);
        }
        #[cfg(test)]
        self.0.disk_reads.fetch_add(1, Ordering::Relaxed);
        let permit = Arc::clone(&self.0.reads).acquire_owned().await;
        let store = self.clone();
        let reading = spawn_blocking(move || {
            let _permit = permit;
            store.records(start, end, bytes_max)
        });
        reading.await.map_err(io::Error::other)?
    }

    pub async fn entries(&self, indexes: Range<u64>) -> io::Result<Vec<LogEntry>> {
        decode(self.fetch(indexes.start, indexes.end, usize::MAX).await?)
    }

    /// As many of these entries as one append request should carry, and at least one.
    pub async fn first_entries(&self, indexes: Range<u64>) -> io::Result<Vec<LogEntry>> {
        let end = indexes.end.min(indexes.start.saturating_add(TAIL_LEN));
        let records = self.fetch(indexes.start, end, CHUNK_BYTES_MAX).await?;
        decode(fitting(records, CHUNK_BYTES_MAX))
    }

    /// The first of these entries, up to a bounded size. It blocks on the disk.
    pub(crate) fn read_some(&self, indexes: Range<u64>) -> io::Result<Vec<LogEntry>> {
        decode(self.records(indexes.start, indexes.end, CHUNK_BYTES_MAX)?)
    }

    pub async fn save_vote(&self, vote: Vote) -> io::Result<()> {
        lock(&self.0.shared).is_saving_vote = true;
        let saved = self.0.disk.write(WriteOp::Vote(vote)).await;
        let mut s = lock(&self.0.shared);
        s.is_saving_vote = false;
        saved.inspect(|()| s.vote = Some(vote))
    }

    pub(crate) fn is_saving_vote(&self) -> bool {
        lock(&self.0.shared).is_saving_vote
    }

    /// Marks the file with the level of a snapshot, before that snapshot is stored.
    pub async fn record_level(&self, level: FeatureLevel) -> io::Result<()> {
        match level {
            FeatureLevel::V1 => Ok(()),
            _ => self.0.disk.write(WriteOp::Level(level)).await,
        }
    }

    pub fn save_committed(&self, committed: Option<LogId>) {
        let mut s = lock(&self.0.shared);
        if committed > s.committed {
            s.committed = committed;
            self.0.disk.commit(committed);
        }
    }

    /// Returns once the entries can be read. `done` is called when they are durable.
    pub async fn append(&self, entries: Vec<LogEntry>, done: Flushed) -> io::Result<()> {
        if let Some(last) = entries.last() {
            self.0.commit_timer.appended(log_index(Some(last.log_id)));
        }
        let levels = entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Normal(normal) => Some((entry.log_id, normal.raise_level()?.level)),
            Payload::Blank | Payload::Membership(_) => None,
        });
        let levels = levels.collect();
        let records = {
            let mut s = lock(&self.0.shared);
            if s.tail.first().is_none() {
                s.before_tail = s.last.map(|id| (id, s.last_hash));
            }
            let chain = |entry: LogEntry| {
                let bytes = encoded(&entry).into();
                let record = Record::new(s.last_hash, entry.log_id, bytes);
                (s.last, s.last_hash) = (Some(record.id), record.hash);
                s.tail.insert(record.clone());
                record
            };
            entries.into_iter().map(chain).collect()
        };
        self.0
            .disk
            .order(WriteOp::Append(records, levels), done)
            .await
    }

    pub async fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        if last >= lock(&self.0.shared).last {
            return Ok(());
        }
        let hash = match last {
            Some(id) => self.id_at(id.index).await?.map(|(_, hash)| hash),
            None => None,
        };
        {
            let mut s = lock(&self.0.shared);
            if s.committed > last {
                let message = format!(
                    "refused to truncate after {}: {} is committed (requested under vote {:?})",
                    log_index(last),
                    log_index(s.committed),
                    s.vote.map(|v| (v.term, v.voted_for)),
                );
                tracing::error!("{message}");
                return Err(io::Error::other(message));
            }
            let from = log_index(last);
            let cut = log_index(s.last).saturating_sub(from);
            self.0.cut.fetch_add(cut, Ordering::Relaxed);
            s.tail.keep(..from);
            s.before_tail.take_if(|(id, _)| id.index >= from);
            (s.last, s.last_hash) = (last, hash.unwrap_or(Hash::ZERO));
        }
        self.0.disk.write(WriteOp::Truncate(last)).await
    }

    pub async fn purge(&self, upto: LogId) -> io::Result<()> {
        let held = self.id_at(upto.index).await;
        let hash = {
            let mut s = lock(&self.0.shared);
            let installed = s.installed.filter(|(id, _)| *id == upto);
            // The entry may be damaged, so the snapshot's hash comes first.
            let known = installed
                .map_or(held, |it| Ok(Some(it)))?
                .filter(|(id, _)| *id == upto);
            // Only openraft's test suite purges an entry that is neither in the log nor in a snapshot.
            let hash = known.map_or(Hash::ZERO, |(_, hash)| hash);
            s.tail.keep(upto.index.saturating_add(1)..);
            s.before_tail.take_if(|(id, _)| id.index <= upto.index);
            s.purged = s.purged.max(Some((upto, hash)));
            // Compare indexes, because a deposed leader's entries may have a higher term.
            if s.last.is_none_or(|last| last.index <= upto.index) {
                (s.last, s.last_hash) = (Some(upto), hash);
            }
            hash
        };
        self.0.disk.write(WriteOp::Purge(upto, hash)).await
    }
}

fn same_id_and_bytes(own: &Record, entry: &LogEntry) -> (bool, bool) {
    (own.id == entry.log_id, encodes_as(entry, &own.bytes))
}

/// The first records that fit into `bytes_max`, and at least one.
pub(crate) fn fitting(mut records: Vec<Record>, bytes_max: usize) -> Vec<Record> {
    let mut bytes = 0;
    let fits = records.iter().take_while(|record| {
        bytes += record.bytes.len();
        bytes <= bytes_max
    });
    records.truncate(fits.count().max(1));
    records
}

fn decode(records: Vec<Record>) -> io::Result<Vec<LogEntry>> {
    let one = |r: Record| {
        let index = r.id.index;
        let why = |e| format!("cannot read entry {index} from this node's disk: {e}");
        r.decode().map_err(|e| io::Error::other(why(e)))
    };
    records.into_iter().map(one).collect()
}
