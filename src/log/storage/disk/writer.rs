//! The writer thread. It drains its queue, stores the batch, and then completes every operation.

use super::segment_log::SegmentLog;
use super::{Flushed, WriteOp};
use crate::format::types::LogId;
use crate::histogram::Timings;
use crate::util::lock;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::Instant;

/// The most operations in one batch.
const BATCH_LEN_MAX: usize = 512;
/// An idle writer stores the commit index after this long.
const IDLE: Duration = Duration::from_millis(200);

/// The writer's state. It stops when its queue is dropped.
pub(super) struct Writer {
    pub log: SegmentLog,
    pub timings: Arc<Mutex<Timings>>,
    /// Raft's commit index.
    pub committed: Arc<Mutex<Option<LogId>>>,
    /// Called with the last entry after each sync.
    pub durable: Box<dyn Fn(Option<LogId>) + Send>,
    /// Why a write has failed. Nothing is written after that.
    pub broken: Option<String>,
}

/// The writer's thread. Dropping this joins the thread, which holds the file's lock until it ends.
#[derive(Default)]
pub(super) struct Thread {
    handle: Option<JoinHandle<()>>,
    /// Wakes the task that replaces the thread in a simulation.
    #[cfg(all(feature = "simulation", debug_assertions))]
    pub queued: Arc<tokio::sync::Notify>,
    /// The writer, until that task has begun. A log that is dropped at once then releases its files at once.
    #[cfg(all(feature = "simulation", debug_assertions))]
    unstarted: Arc<Mutex<Option<Writer>>>,
}

type Order = (WriteOp, Flushed);

impl Drop for Thread {
    fn drop(&mut self) {
        // A panic of the writer is already on stderr, and dropping its operations has failed them.
        let _ = self.handle.take().map(JoinHandle::join);
    }
}

impl Writer {
    /// Runs until it is told to close, or its queue is dropped.
    pub(super) fn spawn(self, queue: Receiver<Order>) -> io::Result<Thread> {
        let mut thread = Thread::default();
        #[cfg(all(feature = "simulation", debug_assertions))]
        if let Some(host) = crate::runtime::simulated::host() {
            *lock(&thread.unstarted) = Some(self);
            let (slot, queued) = (
                Arc::downgrade(&thread.unstarted),
                Arc::clone(&thread.queued),
            );
            host.spawn(Box::pin(async move {
                if let Some(writer) = slot.upgrade().and_then(|it| lock(&it).take()) {
                    writer.simulate(queue, queued).await;
                }
            }));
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
    #[cfg(all(feature = "simulation", debug_assertions))]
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

    /// Stores and completes the operations. Returns `None` once the file is closed.
    fn step(mut self, orders: Vec<Order>) -> Option<Self> {
        let (mut batch, mut waiting, mut closing) = (Vec::new(), Vec::new(), None);
        for (operation, done) in orders {
            if matches!(operation, WriteOp::Close) {
                closing = Some(done);
            } else {
                batch.push(operation);
                waiting.push(done);
            }
        }
        let (committed, began) = (*lock(&self.committed), Instant::now());
        let written = self.attempt(|log| log.write(&batch, committed));
        if written == Ok(true) {
            lock(&self.timings).syncs.record(began.elapsed());
            (self.durable)(self.log.last());
        }
        // Durable appends do not wait for an erasure or a repair.
        let mut completions = Vec::from_iter(batch.iter().zip(waiting));
        completions.sort_by_key(|(operation, _)| {
            matches!(operation, WriteOp::Rewrite | WriteOp::Replace(_))
        });
        for (operation, done) in completions {
            let result = match operation {
                WriteOp::Rewrite => self.attempt(SegmentLog::erase),
                WriteOp::Replace(file) => self.attempt(|log| log.replace(file)),
                _ => written.clone().map(|_| Ok(())),
            };
            done(result.unwrap_or_else(|why| Err(io::Error::other(why))));
        }
        if let Some(done) = closing {
            // After a shutdown, damage to the last write does not pass for a torn write.
            let stored = self.attempt(|log| log.write(&[], committed));
            drop(self);
            done(stored.map(drop).map_err(io::Error::other));
            return None;
        }
        if self.log.is_manifest_due() {
            // The next operation reports a failure.
            let _ = self.attempt(|log| log.write(&[], committed));
        }
        Some(self)
    }

    fn attempt<T>(
        &mut self,
        write: impl FnOnce(&mut SegmentLog) -> Result<T, redb::Error>,
    ) -> Result<T, String> {
        if let Some(why) = &self.broken {
            return Err(why.clone());
        }
        write(&mut self.log).map_err(|why| {
            tracing::error!(%why, "cannot write the log; this node has stopped replicating. Restart it with a working disk");
            self.broken.insert(why.to_string()).clone()
        })
    }
}
