//! One file, one writer thread. The thread drains its queue into one transaction and answers after the fsync
//! (group commit): many entries, one flush. The commit index is written at rest, and now and then: it may be a moment
//! older than the truth, never newer than the log in the file.

mod writer;

use crate::damage;
use crate::gate::lock;
use crate::raft::{LogId, Types, Vote};
use crate::record::Record;
use crate::room::{self, Room};
use openraft::storage::IOFlushed;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};
use synod_wire::{ClusterId, Hash, Token};
use tokio::sync::oneshot;
use writer::{Noted, Thread, Writer};

const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
/// 4: the hash of the last entry that is gone stands beside its id.
const FORMAT: u8 = 4;
/// In the folder of a log.
pub const FILE: &str = "log.redb";
/// Orders that wait; more than this and the engine's task waits for the disk.
const QUEUE_LEN_MAX: usize = 1024;
/// Pause before a full queue is tried again.
const QUEUE_RETRY: Duration = Duration::from_millis(5);

/// The log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another cluster's or another token's directory.
    #[error(
        "{path} belongs to token {found_token} of cluster {found_cluster}, but this node is token {token} of cluster {cluster}. Give it its own directory"
    )]
    Foreign {
        /// The file.
        path: PathBuf,
        /// Ours.
        cluster: ClusterId,
        /// Ours.
        token: Token,
        /// What the file says.
        found_cluster: ClusterId,
        /// What the file says.
        found_token: Token,
    },
    /// Another format.
    #[error(
        "{path} was written by another version of Synod: expected log format {FORMAT}, found {found:?}. Run the version that wrote it"
    )]
    Format {
        /// The file.
        path: PathBuf,
        /// What stood there.
        found: Vec<u8>,
    },
    /// The file says something that no log says.
    #[error(
        "{path}: {what}: the file is damaged. Move only the folder `log` out of the data directory, and restart the node. Keep that folder until `synod health --without` on another node confirms that the others have all its data"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// The disk.
    #[error("{path}: {why}")]
    Disk {
        /// The file.
        path: PathBuf,
        /// What it said.
        why: String,
    },
    /// The engine.
    #[error("Raft cannot start: {0}")]
    Engine(String),
}

/// What the writer is told.
pub enum Order {
    Append {
        records: Vec<Record>,
        done: IOFlushed<Types>,
    },
    Vote {
        vote: Vote,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Everything behind this index goes; `None` = everything.
    Truncate {
        after: Option<LogId>,
        done: oneshot::Sender<io::Result<()>>,
    },
    Purge {
        upto: LogId,
        /// Its chain hash: the entry behind it continues there.
        hash: Hash,
        done: oneshot::Sender<io::Result<()>>,
    },
    Close {
        done: oneshot::Sender<()>,
    },
}

/// What the file said when it was opened.
#[derive(Default)]
pub struct Found {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<(LogId, Hash)>,
    pub last: Option<Record>,
}

/// Handle on the file; the writer thread holds the other one.
pub struct Disk {
    /// Where the file is.
    pub room: Arc<Room>,
    reader: RwLock<Option<Arc<Database>>>,
    orders: SyncSender<Order>,
    /// For the writer.
    committed: Arc<Mutex<Option<LogId>>>,
    /// After `orders`: fields are dropped in order, and the writer ends with its queue.
    _writer: Thread,
}

impl Disk {
    /// Opens or makes the file. `durable` is called with the last id that is on disk, after each flush.
    pub fn open(
        dir: &Path,
        cluster: ClusterId,
        token: Token,
        durable: impl Fn(Option<LogId>) + Send + 'static,
    ) -> Result<(Self, Found), OpenError> {
        let path = dir.join(FILE);
        let told = |why: redb::Error| damage::told(&path, why);
        std::fs::create_dir_all(dir).map_err(|why| told(why.into()))?;
        if !path.exists() {
            make(dir, &path, &owner(cluster, token)).map_err(told)?;
        }
        damage::named(&path, || {
            let (db, room) = room::open(&path).map_err(told)?;
            Self::on(db, room, path.clone(), cluster, token, durable)
        })
    }

    /// In this database, whatever it is made of and has room for.
    pub fn on(
        mut db: Database,
        room: Arc<Room>,
        path: PathBuf,
        cluster: ClusterId,
        token: Token,
        durable: impl Fn(Option<LogId>) + Send + 'static,
    ) -> Result<(Self, Found), OpenError> {
        check_owner(&db, &path, cluster, token)?;
        let found = read_all(&db, &path)?;
        damage::check_pages(&mut db, &path)?;
        let db = Arc::new(db);
        let (orders, queue) = sync_channel(QUEUE_LEN_MAX);
        let committed = Arc::new(Mutex::new(found.committed));
        let writer = Writer {
            db: Arc::clone(&db),
            last: (found.last.as_ref().map(|r| r.id)).or(found.purged.map(|(id, _)| id)),
            committed: Arc::clone(&committed),
            noted: Noted {
                id: found.committed,
                at: Instant::now(),
            },
            durable: Box::new(durable),
        };
        let writer = writer.spawn(queue).map_err(|e| OpenError::Disk {
            path,
            why: e.to_string(),
        })?;
        Ok((
            Self {
                room,
                reader: RwLock::new(Some(db)),
                orders,
                committed,
                _writer: writer,
            },
            found,
        ))
    }

    /// Queues an order. A full queue suspends the calling task, never its thread. A writer that is gone answers by
    /// dropping the order.
    pub async fn order(&self, mut order: Order) -> io::Result<()> {
        loop {
            order = match self.orders.try_send(order) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(order)) => order,
                Err(TrySendError::Disconnected(_)) => {
                    return Err(io::Error::other("the log writer has stopped"));
                }
            };
            tokio::time::sleep(QUEUE_RETRY).await;
        }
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
        read_range(db, start..end, bytes_max).map_err(io::Error::other)
    }

    /// Flush, stop the writer, let go of the file.
    pub async fn close(&self) {
        let (done, closed) = oneshot::channel();
        if self.order(Order::Close { done }).await.is_ok() {
            let _ = closed.await;
        }
        // when nobody reads any more
        let reader = self.reader.write();
        reader.unwrap_or_else(PoisonError::into_inner).take();
    }
}

/// Whoever lets go without [`Disk::close`] waits for what was ordered, but not for room; then the file can be opened again.
impl Drop for Disk {
    fn drop(&mut self) {
        self.room.give_up();
    }
}

/// A file that was never whole would be refused for ever: it gets its name when it is.
fn make(dir: &Path, path: &Path, owner: &[u8]) -> Result<(), redb::Error> {
    let beside = dir.join(format!("{FILE}.new"));
    if beside.exists() {
        std::fs::remove_file(&beside)?;
    }
    claim_file(&room::open(&beside)?.0, owner)?;
    std::fs::rename(&beside, path)?;
    Ok(std::fs::File::open(dir)?.sync_all()?)
}

fn owner(cluster: ClusterId, token: Token) -> Vec<u8> {
    [&cluster.0.0[..], &token.0.to_be_bytes()].concat()
}

fn check_owner(
    db: &Database,
    path: &Path,
    cluster: ClusterId,
    token: Token,
) -> Result<(), OpenError> {
    let owner = owner(cluster, token);
    let claimed = claim_file(db, &owner).map_err(|why| damage::told(path, why))?;
    let Some((format, found)) = claimed else {
        return Ok(());
    };
    if format != [FORMAT] {
        return Err(OpenError::Format {
            path: path.to_owned(),
            found: format,
        });
    }
    if found == owner {
        return Ok(());
    }
    let damaged = || OpenError::Damaged {
        path: path.to_owned(),
        what: "no owner".to_owned(),
    };
    let (found_cluster, found_token) = found.split_first_chunk::<32>().ok_or_else(damaged)?;
    let found_token = u64::from_be_bytes(found_token.try_into().map_err(|_| damaged())?);
    Err(OpenError::Foreign {
        path: path.to_owned(),
        cluster,
        token,
        found_cluster: ClusterId(Hash(*found_cluster)),
        found_token: Token(found_token),
    })
}

/// Format and owner.
type Claim = (Vec<u8>, Vec<u8>);

/// Writes format and owner into a new file; answers what an old one says.
fn claim_file(db: &Database, owner: &[u8]) -> Result<Option<Claim>, redb::Error> {
    let txn = db.begin_write()?;
    let found = {
        let mut meta = txn.open_table(META)?;
        txn.open_table(LOG)?;
        let format = meta.get("format")?.map(|v| v.value().to_vec());
        let old = meta.get("owner")?.map(|v| v.value().to_vec());
        if format.is_none() && old.is_none() {
            meta.insert("format", &[FORMAT][..])?;
            meta.insert("owner", owner)?;
            None
        } else {
            Some((format.unwrap_or_default(), old.unwrap_or_default()))
        }
    };
    txn.commit()?;
    Ok(found)
}

fn read_all(db: &Database, path: &Path) -> Result<Found, OpenError> {
    let read = || -> Result<(Found, Option<String>), redb::Error> {
        let txn = db.begin_read()?;
        let meta = txn.open_table(META)?;
        let log = txn.open_table(LOG)?;
        let text = |key: &str| -> Result<Option<Vec<u8>>, redb::Error> {
            Ok(meta.get(key)?.map(|v| v.value().to_vec()))
        };
        let (vote, committed, purged) = (text("vote")?, text("committed")?, text("purged")?);
        let last = log.last()?.map(|(_, v)| Record::parse(v.value()));
        let mut damage = None;
        let mut note = |what: &str| damage = Some(what.to_owned());
        let found = Found {
            vote: vote.and_then(|b| {
                postcard::from_bytes(&b)
                    .map_err(|_| note("vote unreadable"))
                    .ok()
            }),
            committed: committed.and_then(|b| {
                postcard::from_bytes(&b)
                    .map_err(|_| note("commit index unreadable"))
                    .ok()
            }),
            purged: purged.and_then(|b| {
                postcard::from_bytes(&b)
                    .map_err(|_| note("purge index unreadable"))
                    .ok()
            }),
            last: last.and_then(|r| r.map_err(|_| note("last entry unreadable")).ok()),
        };
        let before = found.purged.map_or(Hash::ZERO, |(_, hash)| hash);
        let damage = match damage {
            None => check_chain(&log, before, path)?,
            some => some,
        };
        Ok((found, damage))
    };
    match read() {
        Ok((found, None)) => Ok(found),
        Ok((_, Some(what))) => Err(OpenError::Damaged {
            path: path.to_owned(),
            what,
        }),
        Err(why) => Err(damage::told(path, why)),
    }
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

/// The whole log from where it begins: what is wrong with it, if anything is.
fn check_chain(
    log: &impl ReadableTable<u64, &'static [u8]>,
    mut before: Hash,
    path: &Path,
) -> Result<Option<String>, redb::Error> {
    for item in log.iter()? {
        let (index, value) = item?;
        let record = Record::parse(value.value());
        match record.and_then(|record| record.check(before).map(|()| record.hash)) {
            Ok(hash) => before = hash,
            Err(why) => {
                let place = damage::place(path, value.value());
                let place = place.unwrap_or_else(|| format!("record {}", index.value()));
                return Ok(Some(format!("{place}: {why}")));
            }
        }
    }
    Ok(None)
}
