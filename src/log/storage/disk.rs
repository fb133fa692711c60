//! The log's redb file. One writer thread puts all queued operations into one transaction or one write of the journal
//! (group commit). The stored commit index may lag, but is never ahead of the stored entries.

mod journal;
mod marker;
mod rewrite;
mod writer;

use super::damage::{self, OpenError};
use super::space::{self, DiskSpace};
use crate::format::LOG_FORMAT;
use crate::format::level::FeatureLevel;
use crate::format::record::Record;
use crate::format::types::{LogId, Vote};
use crate::histogram::Timings;
use crate::util::lock;
use journal::{EPOCH_KEY, Journal, Journaled};
use marker::StoredLevels;
use redb::Error::Corrupted;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use serde::de::DeserializeOwned;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;
use synod_wire::{ClusterId, Hash, Token};
use tokio::sync::oneshot;
use tokio::time::Instant;
use writer::{Noted, Thread, Writer};

const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
/// In the folder of a log.
pub const FILE: &str = "log.redb";
/// Orders that wait; more than this and Raft's task waits for the disk.
const QUEUE_LEN_MAX: usize = 1024;
/// Pause before a full queue is tried again.
const QUEUE_RETRY: Duration = Duration::from_millis(5);

/// The identity that a log file is bound to.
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
    /// Replaces the file by a copy of its current content. A failure leaves the old file in use.
    Rewrite,
    /// Completes once the writer has released the file.
    Close,
}

/// What the file said when it was opened.
pub struct Recovered {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<(LogId, Hash)>,
    pub last: Option<Record>,
    levels: StoredLevels,
    epoch: u64,
}

impl Recovered {
    /// The last entry and its chain hash, even if it has been purged.
    pub(super) fn newest(&self) -> Option<(LogId, Hash)> {
        self.last.as_ref().map(|r| (r.id, r.hash)).or(self.purged)
    }
}

/// The database for reads, until it is closed.
type Reader = Arc<RwLock<Option<Arc<Database>>>>;

/// Handle on the file; the writer thread holds the other one.
pub struct Disk {
    pub space: Arc<DiskSpace>,
    pub timings: Arc<Mutex<Timings>>,
    reader: Reader,
    journaled: Journaled,
    orders: SyncSender<(WriteOp, Flushed)>,
    /// For the writer.
    committed: Arc<Mutex<Option<LogId>>>,
    /// After `orders`: fields are dropped in order, and the writer ends with its queue.
    _writer: Thread,
}

impl Disk {
    /// Opens or makes the file. `durable` is called with the last id that is on disk, after each flush.
    pub fn open(
        dir: &Path,
        owner: &Owner,
        durable: impl Fn(Option<LogId>) + Send + 'static,
    ) -> Result<(Self, Recovered), OpenError> {
        let path = dir.join(FILE);
        let told = |why: redb::Error| damage::told(&path, why);
        std::fs::create_dir_all(dir).map_err(|why| told(why.into()))?;
        if !path.exists() {
            make(dir, &path, owner).map_err(told)?;
        }
        damage::named(&path, || {
            let (db, space) = space::open(&path).map_err(told)?;
            rewrite::remove_draft(&path).map_err(|why| told(why.into()))?;
            Self::on(db, space, path.clone(), owner, durable)
        })
    }

    /// In this database, whatever it is made of and has room for.
    pub fn on(
        mut db: Database,
        space: Arc<DiskSpace>,
        path: PathBuf,
        owner: &Owner,
        durable: impl Fn(Option<LogId>) + Send + 'static,
    ) -> Result<(Self, Recovered), OpenError> {
        check_owner(&db, &path, owner)?;
        let mut found = read_all(&db, &path).map_err(|why| damage::told(&path, why))?;
        damage::check_pages(&mut db, &path)?;
        let before = found.newest().map_or(Hash::ZERO, |(_, hash)| hash);
        let journal = Journal::open(Arc::clone(&space), found.epoch, before);
        let journal = journal.map_err(|why| damage::told(&path, why))?;
        let journaled = Arc::clone(&journal.records);
        found.last = lock(&journaled).last().cloned().or(found.last);
        let db = Arc::new(db);
        let (orders, queue) = sync_channel(QUEUE_LEN_MAX);
        let committed = Arc::new(Mutex::new(found.committed));
        let reader = Arc::new(RwLock::new(Some(Arc::clone(&db))));
        let timings = Arc::default();
        let writer = Writer {
            timings: Arc::clone(&timings),
            db,
            reader: Arc::clone(&reader),
            space: Arc::clone(&space),
            journal,
            last: found.newest().map(|(id, _)| id),
            committed: Arc::clone(&committed),
            noted: Noted {
                id: found.committed,
                at: Instant::now(),
            },
            durable: Box::new(durable),
            levels: found.levels.clone(),
            layout: owner.layout.clone(),
            broken: None,
        };
        let writer = writer.spawn(queue).map_err(|e| OpenError::Disk {
            path,
            why: e.to_string(),
        })?;
        let disk = Self {
            timings,
            space,
            reader,
            journaled,
            orders,
            committed,
            _writer: writer,
        };
        Ok((disk, found))
    }

    /// Queues an order. A full queue suspends the calling task, never its thread. A writer that is gone answers by
    /// dropping the order.
    pub async fn order(&self, operation: WriteOp, done: Flushed) -> io::Result<()> {
        let mut order = (operation, done);
        loop {
            order = match self.orders.try_send(order) {
                Ok(()) => {
                    #[cfg(feature = "simulation")]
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

    /// So much is committed. Nobody waits for the disk to know it, so nobody is woken: the writer looks when it writes, or rests.
    pub fn commit(&self, upto: Option<LogId>) {
        *lock(&self.committed) = upto;
    }

    /// Records in `start..end` that are in the file; ends once it has read more than so many bytes.
    pub fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Record>> {
        let reader = self.reader.read().unwrap_or_else(PoisonError::into_inner);
        let db = reader.as_ref();
        let db = db.ok_or_else(|| io::Error::other("the log is closed"))?;
        // The journal comes first, because an entry leaves it only once it is in the tables.
        let mut newer = lock(&self.journaled).clone();
        newer.retain(|record| (start..end).contains(&record.id.index));
        let split = newer.first().map_or(end, |record| record.id.index);
        let older = read_range(db, start..split, bytes_max).map_err(io::Error::other)?;
        Ok(join(older, split, newer))
    }

    /// Flush, stop the writer, let go of the file.
    pub async fn close(&self) {
        let _ = self.write(WriteOp::Close).await;
        // when nobody reads any more
        let reader = self.reader.write();
        reader.unwrap_or_else(PoisonError::into_inner).take();
    }
}

/// Whoever lets go without [`Disk::close`] waits for what was ordered, but not for room; then the file can be opened again.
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

/// A file that was never whole would be refused for ever: it gets its name when it is.
fn make(dir: &Path, path: &Path, owner: &Owner) -> Result<(), redb::Error> {
    let beside = rewrite::remove_draft(path)?;
    claim_file(&space::open(&beside)?.0, owner)?;
    std::fs::rename(&beside, path)?;
    Ok(std::fs::File::open(dir)?.sync_all()?)
}

fn check_owner(db: &Database, path: &Path, owner: &Owner) -> Result<(), OpenError> {
    let (format, found) = claim_file(db, owner).map_err(|why| damage::told(path, why))?;
    marker::check(path, &format, owner.highest, &owner.layout)?;
    let path = path.to_owned();
    if found == owner.id() {
        return Ok(());
    }
    let damaged = || damage::told(&path, Corrupted("no owner".to_owned()));
    let (found_cluster, found_token) = found.split_first_chunk::<32>().ok_or_else(damaged)?;
    let found_token = u64::from_be_bytes(found_token.try_into().map_err(|_| damaged())?);
    Err(OpenError::Foreign {
        path,
        cluster: owner.cluster,
        token: owner.token,
        found_cluster: ClusterId(Hash(*found_cluster)),
        found_token: Token(found_token),
    })
}

/// Returns the file's format and owner. A new file gets those of `owner` first.
fn claim_file(db: &Database, owner: &Owner) -> Result<(Vec<u8>, Vec<u8>), redb::Error> {
    let txn = db.begin_write()?;
    let found = {
        let mut meta = txn.open_table(META)?;
        txn.open_table(LOG)?;
        let format = meta.get("format")?.map(|v| v.value().to_vec());
        let old = meta.get("owner")?.map(|v| v.value().to_vec());
        if format.is_none() && old.is_none() {
            meta.insert("format", [LOG_FORMAT].as_slice())?;
            meta.insert("owner", owner.id().as_slice())?;
            (vec![LOG_FORMAT], owner.id())
        } else {
            (format.unwrap_or_default(), old.unwrap_or_default())
        }
    };
    txn.commit()?;
    Ok(found)
}

fn read_all(db: &Database, path: &Path) -> Result<Recovered, redb::Error> {
    let txn = db.begin_read()?;
    let (meta, log) = (txn.open_table(META)?, txn.open_table(LOG)?);
    let last = log.last()?.map(|(_, v)| Record::parse(v.value()));
    let found = Recovered {
        last: last.transpose().map_err(|_| unreadable("last entry"))?,
        purged: read_meta(&meta, "purged", "purge index")?,
        committed: read_meta(&meta, "committed", "commit index")?,
        vote: read_meta(&meta, "vote", "vote")?,
        levels: StoredLevels::read(&meta)?,
        epoch: read_meta(&meta, EPOCH_KEY, "journal epoch")?.unwrap_or(0),
    };
    let before = found.purged.map_or(Hash::ZERO, |(_, hash)| hash);
    check_chain(&log, before, path).map(|()| found)
}

fn read_meta<T: DeserializeOwned>(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
    key: &str,
    name: &str,
) -> Result<Option<T>, redb::Error> {
    let parsed = meta.get(key)?.map(|v| postcard::from_bytes(v.value()));
    parsed.transpose().map_err(|_| unreadable(name))
}

fn unreadable(name: &str) -> redb::Error {
    Corrupted(format!("{name} unreadable"))
}

/// In order; each is what was written after the one before it, which is read too if it is there.
fn read_range(db: &Database, range: Range<u64>, bytes_max: usize) -> Result<Vec<Record>, String> {
    let read = || -> Result<Vec<Result<Record, String>>, redb::Error> {
        let txn = db.begin_read()?;
        let log = txn.open_table(LOG)?;
        let (mut records, mut bytes) = (Vec::new(), 0);
        for item in log.range(range.start.saturating_sub(1)..range.end)? {
            let (_, value) = item?;
            bytes += value.value().len();
            records.push(Record::parse(value.value()));
            if bytes > bytes_max && records.len() > 1 {
                break;
            }
        }
        Ok(records)
    };
    let read = read().map_err(|e| e.to_string())?;
    let mut records: Vec<Record> = read.into_iter().collect::<Result<_, _>>()?;
    for (before, record) in records.iter().zip(records.iter().skip(1)) {
        record.check(before.hash)?;
    }
    records.retain(|record| range.contains(&record.id.index));
    Ok(records)
}

/// Verifies the chain hash of every record.
fn check_chain(
    log: &impl ReadableTable<u64, &'static [u8]>,
    mut before: Hash,
    path: &Path,
) -> Result<(), redb::Error> {
    for item in log.iter()? {
        let (index, value) = item?;
        let record = Record::parse(value.value());
        match record.and_then(|record| record.check(before).map(|()| record.hash)) {
            Ok(hash) => before = hash,
            Err(why) => {
                let place = damage::place(path, value.value());
                let place = place.unwrap_or_else(|| format!("record {}", index.value()));
                return Err(Corrupted(format!("{place}: {why}")));
            }
        }
    }
    Ok(())
}
