//! Keeps recorded operations: the newest in memory, older ones in files that a background task writes. Applying an
//! entry never waits for those files. If the disk is slow or full, this node only loses the ability to give receipts.

use super::chunk::{Chunk, Query, entries};
use super::error::OperationError;
use super::recent::Recent;
use super::recorder::{OperationId, Recorded, locate};
use super::segments::{FILE_LEN_MAX, Segments};
use super::tree::OperationTree;
use crate::format::salt::SaltSecret;
use crate::merkle::leaves::Leaves;
use crate::runtime;
use crate::storage::folder::Folder;
use crate::util::lock;
use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use synod_proof::{EntryLeaf, Inclusion, Operation, Series};
use synod_wire::Hash;
use tokio::sync::{Semaphore, watch};

/// A chunk is written when it reaches this size.
const CHUNK_BYTES: usize = 256 << 10;
/// While this much waits for the disk, further chunks are dropped.
pub(crate) const QUEUE_BYTES_MAX: usize = 8 << 20;
/// The most blocking threads that read operations.
const READERS_MAX: usize = 2;

/// The applied state that stored operations are checked against.
pub(crate) struct Trusted<'a> {
    pub secret: SaltSecret,
    pub size: u64,
    pub root: Hash,
    pub leaves: &'a Leaves,
}

impl Trusted<'_> {
    fn check(&self, leaf: EntryLeaf, bytes: &[u8]) -> Result<OperationTree, OperationError> {
        if !(1..=self.size).contains(&leaf.index) {
            return Err(OperationError::Damaged);
        }
        let proof = match self.leaves.prove(leaf.index, self.size, self.root) {
            _ if leaf.index <= self.leaves.pruned() => return Err(OperationError::NotKept),
            proof => proof?,
        };
        if proof.root(leaf.hash()) != Some(self.root) {
            return Err(OperationError::Damaged);
        }
        OperationTree::new(self.secret, leaf, bytes)
    }
}

#[derive(Default)]
struct Unwritten {
    open: Chunk,
    /// A chunk stays here until it is written. A writer runs whenever this is not empty.
    queue: VecDeque<Arc<Chunk>>,
    queued_bytes: usize,
}

pub(crate) struct Operations {
    pub recent: Recent,
    pub readers: Arc<Semaphore>,
    unwritten: Mutex<Unwritten>,
    /// Only blocking threads take this lock.
    segments: Mutex<Segments>,
    is_writing: watch::Sender<bool>,
    /// The last chunk was lost, and that has been logged.
    is_failing: AtomicBool,
}

impl Operations {
    pub(crate) fn within(folder: Arc<dyn Folder>) -> Arc<Self> {
        Arc::new(Self {
            recent: Recent::default(),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            unwritten: Mutex::default(),
            segments: Mutex::new(Segments::new(folder, FILE_LEN_MAX)),
            is_writing: watch::Sender::default(),
            is_failing: AtomicBool::new(false),
        })
    }

    /// Takes the entry that has just been applied.
    pub(crate) fn push(self: &Arc<Self>, entry: Recorded) {
        if entry.leaf.operations > 0 {
            let mut unwritten = lock(&self.unwritten);
            unwritten.open.push(&entry);
            if unwritten.open.body.len() >= CHUNK_BYTES {
                drop(unwritten);
                self.flush();
            }
        }
        self.recent.push(entry);
    }

    /// Ends the open chunk and queues it. Call it at each snapshot, because a restart replays only later entries.
    pub(crate) fn flush(self: &Arc<Self>) {
        let mut unwritten = lock(&self.unwritten);
        let chunk = std::mem::take(&mut unwritten.open);
        if chunk.body.is_empty() {
            return;
        }
        if unwritten.queued_bytes >= QUEUE_BYTES_MAX {
            return self.report_loss(&"the disk is too slow");
        }
        unwritten.queued_bytes += chunk.body.len();
        unwritten.queue.push_back(Arc::new(chunk));
        if !self.is_writing.send_replace(true) {
            let store = Arc::clone(self);
            runtime::spawn_blocking(move || store.write_queue());
        }
    }

    /// Waits until the queue is empty.
    pub(crate) async fn idle(&self) {
        let mut is_writing = self.is_writing.subscribe();
        // The sender lives as long as `self`.
        let _ = is_writing.wait_for(|is_writing| !is_writing).await;
    }

    /// The index of the oldest entry in the files. It blocks this thread.
    pub(crate) fn oldest_stored(&self) -> Option<u64> {
        lock(&self.segments).oldest()
    }

    fn write_queue(&self) {
        let mut next = lock(&self.unwritten).queue.front().cloned();
        while let Some(chunk) = next {
            let written = lock(&self.segments).append(&chunk);
            match written {
                Ok(()) => self.is_failing.store(false, Ordering::Relaxed),
                Err(why) => self.report_loss(&why),
            }
            let mut unwritten = lock(&self.unwritten);
            unwritten.queue.pop_front();
            unwritten.queued_bytes -= chunk.body.len();
            next = unwritten.queue.front().cloned();
            self.is_writing.send_replace(next.is_some());
        }
    }

    fn report_loss(&self, why: &dyn Display) {
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(%why, "cannot store operations; writes continue, but ask another node for their receipts");
        }
    }

    /// The body of the chunk that covers the query. It looks in the order in which chunks move, so it misses none.
    fn read(&self, query: Query) -> Result<Vec<u8>, OperationError> {
        let unwritten = lock(&self.unwritten);
        if unwritten.open.covers(query) {
            return Ok(unwritten.open.body.clone());
        }
        let queued = unwritten.queue.iter().find(|it| it.covers(query)).cloned();
        drop(unwritten);
        match queued {
            Some(chunk) => Ok(chunk.body.clone()),
            None => (lock(&self.segments).read(query)?).ok_or(OperationError::NotKept),
        }
    }

    /// Proves a stored operation in the tree of `size` entries. It blocks this thread.
    pub(crate) fn prove(
        &self,
        id: OperationId,
        size: u64,
        trusted: &Trusted,
    ) -> Result<(Operation, Inclusion), OperationError> {
        let body = self.read(Query::Index(id.index))?;
        let entry = entries(&body).find(|(leaf, _)| leaf.index == id.index);
        let (leaf, bytes) = entry.ok_or(OperationError::NotKept)?;
        let tree = trusted.check(leaf, bytes)?;
        let root = trusted.leaves.root_at(size, trusted.size, trusted.root)?;
        let proof = trusted.leaves.prove(id.index, size, root)?;
        tree.prove(bytes, id.position, proof.path)
    }

    /// The stored operation that uses up this serial number, and its own number. It blocks this thread.
    pub(crate) fn find(
        &self,
        series: Series,
        serial: u64,
        trusted: &Trusted,
    ) -> Result<(OperationId, u64), OperationError> {
        let body = self.read(Query::Serial(series, serial))?;
        for (leaf, bytes) in entries(&body) {
            if let Some((position, own)) = locate(bytes, series, serial) {
                trusted.check(leaf, bytes)?;
                return Ok((OperationId::new(leaf.index, position), own));
            }
        }
        Err(OperationError::NotKept)
    }
}
