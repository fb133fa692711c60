//! The log's files. One writer thread stores all queued appends with one sync (group commit). The entries are in
//! segments, and a database is their manifest. See `docs/design/log.md`.

mod kept;
mod log_dir;
mod marker;
mod meta;
mod migration;
mod remains;
mod salvage;
mod scrub;
mod segment;
mod segment_log;
mod segments;
mod store;
mod table;
mod writer;

use super::damage::{self, OpenError};
use super::folder::{Directory, Folder};
use super::space::DiskSpace;
use crate::format::level::FeatureLevel;
use crate::format::record::Record;
use crate::format::types::{LogId, Vote};
use crate::histogram::Timings;
use crate::util::{lock, to_usize};
use log_dir::LogDir;
use redb::TableDefinition;
use segments::Segments;
use std::io;
use std::path::Path;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_wire::{ClusterId, Hash, Token};
use tokio::sync::oneshot;
use writer::{Thread, Writer};

pub(crate) use kept::KeptEntries;
pub(crate) use log_dir::is_log_file;
pub(crate) use remains::Remains;
pub(crate) use salvage::Salvage;
pub(crate) use segment::{DamagedSegment, Gap, Span, purge_point};
pub(crate) use segment_log::{GappedLog, Replacement};
#[cfg(test)]
pub(crate) use table::fixture::rewrite_as_table;

/// The entries in log formats 4 and 5. It is empty in a manifest.
const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
/// The rows of the segments, by number.
const SEGMENTS: TableDefinition<u64, &[u8]> = TableDefinition::new("segments");
/// The database. Every release looks for this name, and refuses a format that it does not know.
pub const FILE: &str = "log.redb";
/// The most queued operations. Beyond that, Raft's task waits for the disk.
const QUEUE_LEN_MAX: usize = 1024;
/// Pause before a full queue is tried again.
const QUEUE_RETRY: Duration = Duration::from_millis(5);

/// The identity that a log file is bound to.
#[derive(Clone)]
pub struct Owner {
    pub cluster: ClusterId,
    pub token: Token,
    /// As [`crate::State::layout`].
    pub layout: String,
    /// As [`crate::State::highest_level`].
    pub highest: FeatureLevel,
}

impl Owner {
    fn id(&self) -> Vec<u8> {
        [&self.cluster.0.0[..], &self.token.0.to_be_bytes()].concat()
    }
}

/// Tests change these to reach the end of a segment with few entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// A segment of this size takes no further write.
    pub segment_bytes: u64,
    /// A start verifies the newest segments until it has read this much. Replay verifies the older entries after the
    /// snapshot, and the scrub verifies the rest.
    pub verified_bytes: u64,
}

impl Options {
    pub(crate) const DEFAULT: Self = Self {
        segment_bytes: 32 << 20,
        verified_bytes: 32 << 20,
    };

    /// A migration or an erasure copies about this much at a time.
    fn copy_bytes(self) -> usize {
        to_usize(self.segment_bytes / 16)
    }
}

/// Called on the writer's thread when an operation is durable or has failed.
pub type Flushed = Box<dyn FnOnce(io::Result<()>) + Send>;

/// An operation for the writer thread.
pub enum WriteOp {
    /// Records, and the level entries among them.
    Append(Vec<Record>, Vec<(LogId, FeatureLevel)>),
    /// The level of a received snapshot.
    Level(FeatureLevel),
    Vote(Vote),
    /// Removes the entries after this one, or all.
    Truncate(Option<LogId>),
    /// Removes the entries up to this one. The next entry's chain continues from the hash.
    Purge(LogId, Hash),
    /// Erases purged and truncated entries from the files. It fails on a full disk, and the log goes on.
    Rewrite,
    /// Replaces a damaged file. It fails on a full disk, and the log goes on.
    Replace(Replacement),
    /// Completes once the writer has released the file.
    Close,
}

/// The state that was found when the log was opened.
pub struct Recovered {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<(LogId, Hash)>,
    /// The last entry and its chain hash, even if it has been purged.
    pub newest: Option<(LogId, Hash)>,
    /// The highest feature level of the snapshot and the entries.
    pub level: FeatureLevel,
}

/// A handle to the log's files, which the writer thread owns.
pub struct Disk {
    pub space: Arc<DiskSpace>,
    pub timings: Arc<Mutex<Timings>>,
    dir: Arc<LogDir>,
    /// What the writer has made durable.
    segments: Arc<Mutex<Segments>>,
    orders: SyncSender<(WriteOp, Flushed)>,
    /// The commit index, shared with the writer.
    committed: Arc<Mutex<Option<LogId>>>,
    /// Must follow `orders`: fields are dropped in order, and the writer ends when its queue is dropped.
    _writer: Thread,
}

impl Disk {
    /// Opens or creates the files. After each sync, `durable` is called with the last id on disk.
    pub fn open(
        dir: &Path,
        owner: &Owner,
        durable: impl Fn(Option<LogId>) + Send + 'static,
    ) -> Result<(Self, Recovered), OpenError> {
        std::fs::create_dir_all(dir).map_err(|why| damage::told(&dir.join(FILE), why.into()))?;
        let folder = Arc::new(Directory(dir.to_owned()));
        Self::within(folder, dir, owner, Options::DEFAULT, durable)
    }

    /// As [`Self::open`], on any disk. `dir` is for messages.
    pub(crate) fn within(
        folder: Arc<dyn Folder>,
        dir: &Path,
        owner: &Owner,
        options: Options,
        durable: impl Fn(Option<LogId>) + Send + 'static,
    ) -> Result<(Self, Recovered), OpenError> {
        let path = dir.join(FILE);
        let dir = Arc::new(LogDir::new(folder, dir, owner, options));
        let log = damage::named(&path, || store::open(&dir))?;
        let found = Recovered {
            vote: log.meta.vote,
            committed: log.meta.committed,
            purged: log.meta.purged,
            newest: log.newest,
            level: log.meta.levels.level(),
        };
        let (orders, queue) = sync_channel(QUEUE_LEN_MAX);
        let committed = Arc::new(Mutex::new(found.committed));
        let segments = Arc::clone(&log.published);
        let writer = Writer {
            log,
            timings: Arc::clone(&dir.timings),
            committed: Arc::clone(&committed),
            durable: Box::new(durable),
            broken: None,
        };
        let writer = writer
            .spawn(queue)
            .map_err(|why| damage::told(&path, why.into()))?;
        let disk = Self {
            timings: Arc::clone(&dir.timings),
            space: Arc::clone(&dir.space),
            dir,
            segments,
            orders,
            committed,
            _writer: writer,
        };
        Ok((disk, found))
    }

    /// Queues an operation. A full queue suspends the calling task, never its thread. If the writer stops, it drops
    /// `done`.
    pub async fn order(&self, operation: WriteOp, done: Flushed) -> io::Result<()> {
        let mut order = (operation, done);
        loop {
            order = match self.orders.try_send(order) {
                Ok(()) => {
                    #[cfg(all(feature = "simulation", debug_assertions))]
                    self._writer.queued.notify_one();
                    return Ok(());
                }
                Err(TrySendError::Full(order)) => order,
                Err(TrySendError::Disconnected(_)) => return Err(stopped()),
            };
            tokio::time::sleep(QUEUE_RETRY).await;
        }
    }

    /// Queues an operation and waits until it is durable.
    pub async fn write(&self, operation: WriteOp) -> io::Result<()> {
        let (done, flushed) = oneshot::channel();
        // If the caller has gone, nobody relies on the result.
        let done = Box::new(|result| drop(done.send(result)));
        self.order(operation, done).await?;
        flushed.await.map_err(|_| stopped())?
    }

    /// Sets the commit index. Nobody waits for its sync, so the writer stores it with its next batch or when idle.
    pub fn commit(&self, upto: Option<LogId>) {
        *lock(&self.committed) = upto;
    }

    /// Reads the stored records in `start..end`. It stops after more than `bytes_max`.
    pub fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Record>> {
        let segments = lock(&self.segments).holding(&(start..end));
        segments.read(start..end, bytes_max)
    }

    pub(super) fn check_files(&self) -> io::Result<()> {
        scrub::check_files(&self.dir, &self.segments)
    }

    pub(super) fn read_past_damage(&self, next: (u64, Hash)) -> io::Result<Vec<Record>> {
        self.segments().read_past_damage(next)
    }

    pub(super) fn find_damage(
        &self,
        purged: Option<(LogId, Hash)>,
    ) -> io::Result<Vec<DamagedSegment>> {
        self.segments().find_damage(&self.dir, purged)
    }

    /// Returns a clone, so that a slow read holds no lock.
    fn segments(&self) -> Segments {
        lock(&self.segments).clone()
    }

    /// Flushes the log, stops the writer and releases the files.
    pub async fn close(&self) {
        let _ = self.write(WriteOp::Close).await;
    }
}

/// Without [`Disk::close`], dropping waits for queued writes but not for disk space. The files can then be reopened.
impl Drop for Disk {
    fn drop(&mut self) {
        self.space.give_up();
    }
}

/// Appends the records from index `split` on, unless a limit has ended the older ones before it.
pub(super) fn join(mut older: Vec<Record>, split: u64, newer: Vec<Record>) -> Vec<Record> {
    let reached = |last: &Record| last.id.index.saturating_add(1) >= split;
    if older.last().is_none_or(reached) {
        older.extend(newer);
    }
    older
}

fn stopped() -> io::Error {
    io::Error::other("the log writer has stopped")
}
