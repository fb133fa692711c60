//! The writer thread. It drains its queue into the journal or into one transaction, syncs once, and then completes
//! every operation.

use super::journal::{EPOCH_KEY, Journal};
use super::marker::StoredLevels;
use super::{Flushed, LOG, META, Reader, WriteOp, rewrite};
use crate::format::extend;
use crate::format::level::FeatureLevel;
use crate::format::record::Record;
use crate::format::types::{LogId, log_index};
use crate::histogram::Timings;
use crate::storage::space::DiskSpace;
use crate::util::{lock, write};
use redb::{Database, Durability, ReadableTable, Table, WriteTransaction};
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::Instant;

/// Orders in one transaction.
const BATCH_LEN_MAX: usize = 512;
/// A commit index that nothing follows is written after this, and one of a busy log this often.
const IDLE: Duration = Duration::from_millis(200);

/// Ends with its queue.
pub struct Writer {
    pub db: Arc<Database>,
    pub reader: Reader,
    pub space: Arc<DiskSpace>,
    pub journal: Journal,
    pub timings: Arc<Mutex<Timings>>,
    /// The last entry in the file.
    pub last: Option<LogId>,
    /// By Raft's word.
    pub committed: Arc<Mutex<Option<LogId>>>,
    pub noted: Noted,
    /// Told of the last entry after each flush.
    pub durable: Box<dyn Fn(Option<LogId>) + Send>,
    pub levels: StoredLevels,
    /// As [`crate::State::layout`].
    pub layout: String,
    /// Why a write has failed. Nothing is written after that.
    pub broken: Option<String>,
}

/// The commit index in the file, and since when it stands there.
pub struct Noted {
    pub id: Option<LogId>,
    pub at: Instant,
}

impl Noted {
    /// What is written now, if anything. A restart needs it for what it applies before anybody leads, as old as it may be; in the file it takes a page of its
    /// own. So appends, for which somebody waits, have it with them now and then. A vote always has: whoever stands next may have to show that
    /// the office before him is in what he has applied.
    fn due(&self, committed: Option<LogId>, batch: &[WriteOp], at_rest: bool) -> Option<LogId> {
        let appends = |order: &WriteOp| matches!(order, WriteOp::Append(..));
        let is_due = at_rest || !batch.iter().all(appends) || self.at.elapsed() >= IDLE;
        committed.filter(|_| is_due && committed > self.id)
    }
}

/// The writer's thread. Whoever drops this waits for its end: until then it holds the lock on the file.
#[derive(Default)]
pub struct Thread {
    handle: Option<JoinHandle<()>>,
    /// Wakes the task that replaces the thread in a simulation.
    #[cfg(feature = "simulation")]
    pub queued: Arc<tokio::sync::Notify>,
}

type Order = (WriteOp, Flushed);

impl Drop for Thread {
    fn drop(&mut self) {
        // a panic of the writer is on stderr, and its orders were answered by being dropped
        let _ = self.handle.take().map(JoinHandle::join);
    }
}

impl Writer {
    /// Runs until it is told to close, or nobody can give orders any more.
    pub fn spawn(self, queue: Receiver<Order>) -> io::Result<Thread> {
        let mut thread = Thread::default();
        #[cfg(feature = "simulation")]
        if let Some(host) = crate::runtime::simulated::host() {
            let running = self.simulate(queue, Arc::clone(&thread.queued));
            host.spawn(Box::pin(futures_util::FutureExt::map(running, drop)));
            return Ok(thread);
        }
        let builder = std::thread::Builder::new().name("log-writer".to_owned());
        thread.handle = Some(builder.spawn(move || _ = self.run(&queue))?);
        Ok(thread)
    }

    fn run(mut self, queue: &Receiver<Order>) -> Option<()> {
        loop {
            let first = match queue.recv_timeout(IDLE) {
                Ok(order) => Some(order),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return None,
            };
            self = self.step(
                first
                    .into_iter()
                    .chain(queue.try_iter().take(BATCH_LEN_MAX))
                    .collect(),
            )?;
        }
    }

    /// As [`Self::run`], in virtual time. A power loss during the disk's latency loses the batch.
    #[cfg(feature = "simulation")]
    async fn simulate(
        mut self,
        queue: Receiver<Order>,
        queued: Arc<tokio::sync::Notify>,
    ) -> Option<()> {
        loop {
            let orders: Vec<_> = queue.try_iter().take(BATCH_LEN_MAX).collect();
            if !orders.is_empty() {
                let latency = crate::runtime::simulated::host()?.disk_latency();
                tokio::time::sleep(latency).await;
            } else if tokio::time::timeout(IDLE, queued.notified()).await.is_ok() {
                continue;
            }
            self = self.step(orders)?;
        }
    }

    /// Stores the orders with one sync, and completes them. Returns `None` once the file is closed.
    fn step(mut self, orders: Vec<Order>) -> Option<Self> {
        let at_rest = orders.is_empty();
        let (mut batch, mut waiting, mut closing) = (Vec::new(), Vec::new(), None);
        for (operation, done) in orders {
            if matches!(operation, WriteOp::Close) {
                closing = Some(done);
            } else {
                batch.push(operation);
                waiting.push(done);
            }
        }
        let at_rest = at_rest || closing.is_some();
        let committed = *lock(&self.committed);
        let committed = self.noted.due(committed, &batch, at_rest);
        // After a shutdown, the checksums of the tables cover even the last entry.
        let drain = closing.is_some() && !self.journal.is_empty();
        let flush = !batch.is_empty() || committed.is_some() || drain;
        if flush
            && self.broken.is_none()
            && let Err(why) = self.write(&batch, committed, closing.is_some())
        {
            tracing::error!(%why, "cannot write the log; this node has stopped replicating. Restart it with a working disk");
            self.broken = Some(why.to_string());
        }
        if flush && self.broken.is_none() {
            (self.durable)(self.last);
        }
        for (operation, done) in batch.iter().zip(waiting) {
            done(match (self.broken.as_deref(), operation) {
                (Some(why), _) => Err(io::Error::other(why)),
                // The batch's transaction has emptied the journal.
                (None, WriteOp::Rewrite) => self.rewrite().map_err(io::Error::other),
                (None, _) => Ok(()),
            });
        }
        if let Some(done) = closing {
            drop(self);
            done(Ok(()));
            return None;
        }
        Some(self)
    }

    fn rewrite(&mut self) -> Result<(), redb::Error> {
        let Some(path) = self.space.path.get() else {
            return Ok(());
        };
        let dir = std::fs::File::open(path.with_file_name("."))?;
        let (db, file) = rewrite::replace(&self.db, path, &self.space)?;
        let old = std::mem::replace(&mut self.db, Arc::new(db));
        self.journal.move_to(file);
        *write(&self.reader) = Some(Arc::clone(&self.db));
        // If the name is not durable, a power loss would undo all later writes.
        dir.sync_all()
            .inspect_err(|why| self.broken = Some(why.to_string()))?;
        drop(old);
        Ok(())
    }

    /// One fsync.
    fn write(
        &mut self,
        batch: &[WriteOp],
        committed: Option<LogId>,
        is_last: bool,
    ) -> Result<(), redb::Error> {
        let began = Instant::now();
        if committed.is_none()
            && !is_last
            && let Some(records) = self.plain_appends(batch)
            && self.journal.append(&records)?
        {
            self.last = records.last().map(|record| record.id).or(self.last);
        } else {
            self.transact(batch, committed)?;
            lock(&self.timings).transactions.record(began.elapsed());
        }
        lock(&self.timings).syncs.record(began.elapsed());
        Ok(())
    }

    /// The batch's records, if it only extends the log. Release 0.1.0 knows no journal, so level 1 has none.
    fn plain_appends<'a>(&self, batch: &'a [WriteOp]) -> Option<Vec<&'a Record>> {
        let mut all = Vec::new();
        for operation in batch {
            match operation {
                WriteOp::Append(records, raised) if raised.is_empty() => all.extend(records),
                _ => return None,
            }
        }
        let mut indexes = all.iter().zip(log_index(self.last)..);
        let extends = indexes.all(|(record, index)| record.id.index == index);
        (extends && self.levels.level() > FeatureLevel::V1).then_some(all)
    }

    /// Stores the journal's entries and then the batch.
    fn transact(&mut self, batch: &[WriteOp], committed: Option<LogId>) -> Result<(), redb::Error> {
        let journaled = lock(&self.journal.records).clone();
        let (mut last, mut levels) = (self.last, self.levels.clone());
        let mut txn = self.db.begin_write()?;
        txn.set_durability(Durability::Immediate)?;
        let noted = {
            let mut log = txn.open_table(LOG)?;
            insert(&mut log, &journaled)?;
            for order in batch {
                match order {
                    WriteOp::Append(records, raised) => {
                        for (id, level) in raised {
                            levels.appended(*id, *level);
                        }
                        insert(&mut log, records)?;
                        last = records.last().map(|record| record.id).or(last);
                    }
                    WriteOp::Level(level) => levels.raise_floor(*level),
                    WriteOp::Vote(vote) => note(&txn, "vote", vote)?,
                    WriteOp::Truncate(after) => {
                        log.retain_in(log_index(*after).., |_, _| false)?;
                        levels.truncated(log_index(*after));
                        last = *after;
                    }
                    WriteOp::Purge(upto, hash) => {
                        let held = log.get(upto.index)?.map(|it| Record::parse(it.value()));
                        let is_own = matches!(held, Some(Ok(record)) if record.id == *upto);
                        levels.purged(upto.index, is_own);
                        log.retain_in(..=upto.index, |_, _| false)?;
                        note(&txn, "purged", &(upto, hash))?;
                        if last.is_none_or(|last| last.index <= upto.index) {
                            last = Some(*upto);
                        }
                    }
                    WriteOp::Rewrite | WriteOp::Close => {}
                }
            }
            // never newer than the log in this same file
            let noted = committed.min(last);
            if let Some(id) = noted {
                note(&txn, "committed", &id)?;
            }
            noted
        };
        if levels != self.levels {
            levels.write(&txn, &self.layout)?;
        }
        let has_journal = levels.level().max(self.levels.level()) > FeatureLevel::V1;
        let epoch = self.journal.epoch() + u64::from(has_journal);
        if has_journal {
            note(&txn, EPOCH_KEY, &epoch)?;
        }
        txn.commit()?;
        self.journal.restart(epoch);
        (self.last, self.levels) = (last, levels);
        if noted.is_some() {
            let at = Instant::now();
            self.noted = Noted { id: noted, at };
        }
        Ok(())
    }
}

fn insert(log: &mut Table<u64, &[u8]>, records: &[Record]) -> Result<(), redb::Error> {
    for record in records {
        let value = [&record.hash.0[..], &record.bytes].concat();
        log.insert(record.id.index, value.as_slice())?;
    }
    Ok(())
}

/// Beside the entries.
fn note(
    txn: &WriteTransaction,
    key: &str,
    value: &impl serde::Serialize,
) -> Result<(), redb::Error> {
    let text = extend(Vec::new(), value);
    let mut meta = txn.open_table(META)?;
    meta.insert(key, text.as_slice())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{IDLE, Noted, WriteOp};
    use crate::format::types::LogId;
    use std::time::Duration;
    use synod_wire::Hash;
    use tokio::time::Instant;

    fn id(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    fn append() -> WriteOp {
        WriteOp::Append(vec![], vec![])
    }

    fn purge() -> WriteOp {
        WriteOp::Purge(id(1), Hash::ZERO)
    }

    #[test]
    fn appends_have_the_commit_index_with_them_now_and_then_and_all_else_has_it_always() {
        let (noted, now) = (Some(id(3)), Instant::now());
        // nothing has passed since an instant that is still to come
        let at = now + Duration::from_secs(3_600);
        let (new, at) = (Noted { id: noted, at }, now.checked_sub(IDLE).unwrap());
        let old = Noted { id: noted, at };
        let next = Some(id(4));
        assert_eq!(new.due(next, &[append()], false), None);
        assert_eq!(old.due(next, &[append()], false), next);
        assert_eq!(new.due(next, &[append(), purge()], false), next);
        assert_eq!(new.due(next, &[], true), next);
        assert_eq!(old.due(noted, &[], true), None, "it stands there");
    }
}
