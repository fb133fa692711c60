//! The engine's log store. New entries are readable at once from memory and acknowledged after the fsync.
//! What is committed is never cut.

mod tail;

use crate::disk::{Disk, Found, OpenError, Order};
use crate::gate::lock;
use crate::raft::{LogId, RaftEntry, Types, Vote, outside};
use crate::record::Record;
use crate::room::Room;
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use synod_wire::{ClusterId, Hash, Token};
use tail::{TAIL_LEN, Tail};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::spawn_blocking;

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
    /// The last one that is gone, with its hash.
    purged: Option<(LogId, Hash)>,
    /// The last entry of the snapshot that was installed: the log may go on there without having held it.
    installed: Option<(LogId, Hash)>,
    committed: Option<LogId>,
    vote: Option<Vote>,
}

struct Inner {
    shared: Arc<Mutex<Shared>>,
    disk: Disk,
    durable: watch::Receiver<Option<LogId>>,
    flushes: Arc<AtomicU64>,
    cut: AtomicU64,
    reads: Arc<Semaphore>,
}

/// Cheap to clone; all clones are one log.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

impl Store {
    /// Opens or makes the log in `dir`.
    pub fn open(dir: &Path, cluster: ClusterId, token: Token) -> Result<Self, OpenError> {
        Self::with(|durable| Disk::open(dir, cluster, token, durable))
    }

    /// `open` is told what to call after each flush.
    pub fn with(
        open: impl FnOnce(Durable) -> Result<(Disk, Found), OpenError>,
    ) -> Result<Self, OpenError> {
        let shared = Arc::new(Mutex::new(Shared::default()));
        let (sender, durable) = watch::channel(None);
        let flushes = Arc::new(AtomicU64::new(0));
        let (disk, found) = {
            let (shared, flushes) = (Arc::clone(&shared), Arc::clone(&flushes));
            let sender = sender.clone();
            open(Box::new(move |id| {
                flushes.fetch_add(1, Ordering::Relaxed);
                lock(&shared).tail.forget_old(outside(id));
                sender.send_replace(id);
            }))?
        };
        {
            let mut s = lock(&shared);
            // all that is left is behind what is gone
            let newest = found.last.map(|r| (r.id, r.hash)).or(found.purged);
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
        })))
    }

    /// The last id on disk.
    pub fn durable(&self) -> watch::Receiver<Option<LogId>> {
        self.0.durable.clone()
    }

    /// Transactions that this file was flushed for since it was opened.
    pub fn flushes(&self) -> u64 {
        self.0.flushes.load(Ordering::Relaxed)
    }

    /// Entries that no majority had, and that went since this file was opened.
    pub fn cut(&self) -> u64 {
        self.0.cut.load(Ordering::Relaxed)
    }

    /// Entries that are not on disk yet: they wait for it.
    pub fn unsynced(&self) -> u64 {
        let last = outside(lock(&self.0.shared).last);
        last.saturating_sub(outside(*self.0.durable.borrow()))
    }

    /// On the disk that this log is on.
    pub fn room(&self) -> &Arc<Room> {
        &self.0.disk.room
    }

    /// The highest id that the engine called committed.
    pub fn committed(&self) -> Option<LogId> {
        lock(&self.0.shared).committed
    }

    /// Has this file ever followed a leader, or voted for one?
    pub fn has_vote(&self) -> bool {
        lock(&self.0.shared).vote.is_some()
    }

    /// The last entry that is gone; a snapshot holds what it did.
    pub fn purged(&self) -> Option<LogId> {
        lock(&self.0.shared).purged.map(|(id, _)| id)
    }

    /// A snapshot that ends with this entry takes the place of the log up to there.
    pub fn continue_at(&self, last: LogId, hash: Hash) {
        let mut s = lock(&self.0.shared);
        s.installed = Some((last, hash));
        s.committed = s.committed.max(Some(last));
    }

    /// At a start: an installation may have ended between the snapshot and the log. What is left of entries that the snapshot does not know goes, however high
    /// their terms were.
    pub async fn go_on_from(&mut self, last: LogId, hash: Hash) -> io::Result<()> {
        self.continue_at(last, hash);
        match self.id_at(last.index).await? {
            // `Files` has seen that it is the same one
            Some(_) => Ok(()),
            None => self.purge(last).await,
        }
    }

    /// Id and chain hash of the entry at an engine index. It may block on the disk; tasks use [`Self::id_at`].
    pub fn at(&self, index: u64) -> io::Result<Option<(LogId, Hash)>> {
        if let Some(found) = self.edge_at(index) {
            return Ok(Some(found));
        }
        let mut found = self.records(index, index.saturating_add(1), usize::MAX)?;
        Ok(found.pop().map(|r| (r.id, r.hash)))
    }

    /// As [`Self::at`], without blocking the thread.
    pub async fn id_at(&self, index: u64) -> io::Result<Option<(LogId, Hash)>> {
        if let Some(found) = self.edge_at(index) {
            return Ok(Some(found));
        }
        let mut found = self
            .fetch(index, index.saturating_add(1), usize::MAX)
            .await?;
        Ok(found.pop().map(|r| (r.id, r.hash)))
    }

    /// The last purged entry and the last entry are known without a read.
    fn edge_at(&self, index: u64) -> Option<(LogId, Hash)> {
        let s = lock(&self.0.shared);
        let mut edges = s
            .purged
            .into_iter()
            .chain(s.last.map(|id| (id, s.last_hash)));
        edges.find(|(id, _)| id.index == index)
    }

    /// What stands where this entry would stand: (same id, same bytes); `None` = nothing.
    pub async fn holds(&self, entry: &RaftEntry) -> io::Result<Option<(bool, bool)>> {
        let index = entry.index();
        let found = self
            .fetch(index, index.saturating_add(1), usize::MAX)
            .await?;
        let Some(own) = found.last() else {
            return Ok(None);
        };
        let bytes = postcard::to_stdvec(entry).map_err(io::Error::other)?;
        Ok(Some((own.id == entry.log_id(), *own.bytes == *bytes)))
    }

    /// Flush and let go of the file.
    pub async fn close(&self) {
        self.0.disk.close().await;
    }

    /// Without a gap; ends once the disk has given more than so many bytes.
    fn records(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Record>> {
        let (split, newer) = self.in_memory(start, end);
        let mut records = if start < split {
            self.0.disk.read(start, split, bytes_max)?
        } else {
            Vec::new()
        };
        let reached = |last: &Record| last.id.index.saturating_add(1) >= split;
        if records.last().is_none_or(reached) {
            records.extend(newer);
        }
        Ok(records)
    }

    /// The index below which the range must be read from the disk, and the records from there on.
    fn in_memory(&self, start: u64, end: u64) -> (u64, Vec<Record>) {
        let s = lock(&self.0.shared);
        let end = end.min(outside(s.last));
        let split = s.tail.first().unwrap_or(end).clamp(start.min(end), end);
        (split, s.tail.range(split..end))
    }

    /// Reads on a blocking thread, because a read may wait for the writer and the writer for a hung or full disk.
    async fn fetch(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Record>> {
        let (split, newer) = self.in_memory(start, end);
        if split <= start {
            return Ok(newer);
        }
        let permit = Arc::clone(&self.0.reads).acquire_owned().await;
        let store = self.clone();
        let reading = spawn_blocking(move || {
            let _permit = permit;
            store.records(start, end, bytes_max)
        });
        reading.await.map_err(io::Error::other)?
    }

    fn append_records(
        &self,
        entries: impl IntoIterator<Item = RaftEntry>,
    ) -> io::Result<Vec<Record>> {
        let mut s = lock(&self.0.shared);
        let mut records = Vec::new();
        for entry in entries {
            let bytes: Arc<[u8]> = postcard::to_stdvec(&entry)
                .map_err(io::Error::other)?
                .into();
            let record = Record::new(s.last_hash, entry.log_id(), bytes);
            (s.last, s.last_hash) = (Some(record.id), record.hash);
            s.tail.insert(record.clone());
            records.push(record);
        }
        Ok(records)
    }
}

async fn answered(answer: oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    answer
        .await
        .map_err(|_| io::Error::other("the log writer has stopped"))?
}

fn decode(records: Vec<Record>) -> io::Result<Vec<RaftEntry>> {
    let one = |r: Record| {
        postcard::from_bytes(&r.bytes).map_err(|e| {
            io::Error::other(format!(
                "cannot read entry {} from this node's disk: {e}",
                r.id.index
            ))
        })
    };
    records.into_iter().map(one).collect()
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(i) => *i,
            Bound::Excluded(i) => i.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(i) => i.saturating_add(1),
            Bound::Excluded(i) => *i,
            Bound::Unbounded => u64::MAX,
        };
        decode(self.fetch(start, end, usize::MAX).await?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(lock(&self.0.shared).vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        let mut bytes = 0;
        let end = end.min(start.saturating_add(TAIL_LEN));
        let mut records = self.fetch(start, end, CHUNK_BYTES_MAX).await?;
        let fits = records.iter().take_while(|r| {
            bytes += r.bytes.len();
            bytes <= CHUNK_BYTES_MAX
        });
        let keep = fits.count().max(1);
        records.truncate(keep);
        decode(records)
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let s = lock(&self.0.shared);
        Ok(LogState {
            last_purged_log_id: s.purged.map(|(id, _)| id),
            last_log_id: s.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (done, answer) = oneshot::channel();
        self.0.disk.order(Order::Vote { vote: *vote, done }).await?;
        answered(answer).await?;
        lock(&self.0.shared).vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut s = lock(&self.0.shared);
        if committed > s.committed {
            s.committed = committed;
            self.0.disk.commit(committed);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.committed())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = self.append_records(entries)?;
        self.0
            .disk
            .order(Order::Append {
                records,
                done: callback,
            })
            .await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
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
                    outside(last),
                    outside(s.committed),
                    s.vote.map(|v| (v.leader_id.term, v.leader_id.voted_for)),
                );
                tracing::error!("{message}");
                return Err(io::Error::other(message));
            }
            let from = last.map_or(0, |id| id.index.saturating_add(1));
            let to = s.last.map_or(0, |id| id.index.saturating_add(1));
            self.0
                .cut
                .fetch_add(to.saturating_sub(from), Ordering::Relaxed);
            s.tail.keep(..from);
            (s.last, s.last_hash) = (last, hash.unwrap_or(Hash::ZERO));
        }
        let (done, answer) = oneshot::channel();
        self.0
            .disk
            .order(Order::Truncate { after: last, done })
            .await?;
        answered(answer).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let held = self.id_at(upto.index).await?.filter(|(id, _)| *id == upto);
        let hash = {
            let mut s = lock(&self.0.shared);
            let installed = s.installed.filter(|(id, _)| *id == upto);
            // only the engine's own tests purge what was neither here nor in a snapshot
            let hash = installed.or(held).map_or(Hash::ZERO, |(_, hash)| hash);
            s.tail.keep(upto.index.saturating_add(1)..);
            s.purged = s.purged.max(Some((upto, hash)));
            // by place: what a deposed leader left here may have a higher term
            if s.last.is_none_or(|last| last.index <= upto.index) {
                (s.last, s.last_hash) = (Some(upto), hash);
            }
            hash
        };
        let (done, answer) = oneshot::channel();
        self.0.disk.order(Order::Purge { upto, hash, done }).await?;
        answered(answer).await
    }
}
