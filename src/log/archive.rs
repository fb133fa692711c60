//! The archive: blocks of history that a state machine has moved out of its memory, back to back in one file.
//!
//! The host controls the disk, so every read is checked against the hash in the replicated [`Manifest`]. A new block
//! stays in memory until it is synced. That happens before a snapshot lists it, and a restart rebuilds later blocks from
//! the log. A block that is missing or damaged is fetched from another member (`raft::archive`).

pub(crate) mod index;
pub(crate) mod manifest;

use crate::storage::folder::Folder;
use crate::util::{lock, to_usize};
use index::Index;
use manifest::{Block, Manifest};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::sync::{Semaphore, watch};

const FILE: &str = "archive";
/// Reads for clients and peers that may run at once. Each takes a thread and a block of memory.
const READERS_MAX: usize = 2;

/// Why the archive cannot serve a read now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// This node has no valid copy of the block.
    #[error(
        "block {0} of the history is missing or damaged here, and is being fetched from another member"
    )]
    Missing(u64),
    /// The index file did not have the expected content.
    #[error("the index of the history was damaged, and is being rebuilt")]
    IndexDamaged,
    /// The log has stopped.
    #[error("this node is shutting down")]
    Stopped,
}

/// How much of the archive this node has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// The number of blocks in the manifest.
    pub blocks: u64,
    /// Blocks that are missing, damaged or not checked yet. The archive is complete at 0.
    pub missing: u64,
    /// How often this process has found that a block which should be on its disk is not.
    pub damaged: u64,
}

/// This node's copy of the archive. Its methods block.
pub(crate) struct Archive {
    folder: Arc<dyn Folder>,
    held: Mutex<Held>,
    /// Held during a write. True once the log is closed, because another process may own the directory then.
    is_closed: Mutex<bool>,
    changed: watch::Sender<()>,
    pub index: Mutex<Index>,
    pub readers: Arc<Semaphore>,
}

#[derive(Default)]
struct Held {
    count: u64,
    /// The blocks below this were in the manifest when the log started.
    at_start: u64,
    /// The blocks below this have been checked once.
    checked: u64,
    unsynced: BTreeMap<u64, (Block, Arc<Vec<u8>>)>,
    missing: BTreeSet<u64>,
    /// The missing block that a reader asked for last.
    wanted: Option<u64>,
    damaged: u64,
    /// The number of blocks that were fetched.
    repairs: u64,
}

impl Archive {
    /// Touches no file yet. `dir` is where the index goes.
    pub(crate) fn within(folder: Arc<dyn Folder>, dir: &Path) -> Self {
        Self {
            folder,
            held: Mutex::default(),
            is_closed: Mutex::default(),
            changed: watch::Sender::default(),
            index: Mutex::new(Index::new(dir.join(format!("{FILE}.index")))),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
        }
    }

    /// Reports new, missing, fetched and synced blocks.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Takes the new blocks from the state's manifest. Call it before a reader can see that state.
    pub(crate) fn follow(&self, manifest: &mut Manifest) {
        let mut held = lock(&self.held);
        let fresh = manifest.take_fresh();
        if held.count == manifest.count() && fresh.is_empty() {
            return;
        }
        held.count = manifest.count();
        for (block, bytes) in fresh {
            held.checked += u64::from(held.checked == block.number);
            held.unsynced.insert(block.number, (block, Arc::new(bytes)));
        }
        self.changed.send_replace(());
    }

    /// From now on, the current blocks count as damaged if they are not on the disk. Those of a snapshot that arrives
    /// later are merely missing.
    pub(crate) fn started(&self) {
        let mut held = lock(&self.held);
        held.at_start = held.count;
    }

    pub(crate) fn status(&self) -> ArchiveStatus {
        let held = lock(&self.held);
        let missing = held.missing.range(..held.checked).count() as u64;
        ArchiveStatus {
            blocks: held.count,
            missing: missing + held.count.saturating_sub(held.checked),
            damaged: held.damaged,
        }
    }

    /// Returns the verified content, or records that the block has to be fetched.
    pub(crate) fn read(&self, block: Block) -> Result<Arc<Vec<u8>>, ArchiveError> {
        let number = block.number;
        let repairs = {
            let held = lock(&self.held);
            if let Some((_, bytes)) = held.unsynced.get(&number) {
                return Ok(Arc::clone(bytes));
            }
            held.repairs
        };
        let found = self.read_file(block);
        let mut held = lock(&self.held);
        match found {
            Ok(bytes) => {
                if held.missing.remove(&number) {
                    held.repairs += 1;
                    self.changed.send_replace(());
                }
                return Ok(Arc::new(bytes));
            }
            // The block may have arrived while the file was read.
            Err(_) if held.repairs != repairs => {}
            Err(why) => self.lose(&mut held, number, &why),
        }
        Err(ArchiveError::Missing(number))
    }

    fn lose(&self, held: &mut Held, number: u64, why: &io::Error) {
        if !held.missing.insert(number) {
            return;
        }
        if number < held.checked.max(held.at_start) {
            held.damaged += 1;
            tracing::debug!(number, %why, "a block of the archive is damaged");
        }
        self.changed.send_replace(());
    }

    fn read_file(&self, block: Block) -> io::Result<Vec<u8>> {
        let file = self.folder.read(FILE, block.offset)?;
        let mut bytes = vec![0; to_usize(block.len)];
        file.ok_or(io::ErrorKind::NotFound)?
            .read_exact(&mut bytes)?;
        match block.matches(&bytes) {
            true => Ok(bytes),
            false => Err(io::Error::other("it does not have the hash in the log")),
        }
    }

    /// Takes a block from elsewhere, if it has the right hash. [`Self::flush`] writes it.
    #[must_use]
    pub(crate) fn insert(&self, block: Block, bytes: Vec<u8>) -> bool {
        if !block.matches(&bytes) {
            return false;
        }
        let mut held = lock(&self.held);
        held.unsynced.insert(block.number, (block, Arc::new(bytes)));
        held.missing.remove(&block.number);
        held.repairs += 1;
        self.changed.send_replace(());
        true
    }

    /// Writes and syncs the blocks that are only in memory. After an error they stay there, and are written again.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let is_closed = lock(&self.is_closed);
        let blocks: Vec<_> = lock(&self.held).unsynced.values().cloned().collect();
        if blocks.is_empty() {
            return Ok(());
        }
        if *is_closed {
            return Err(io::Error::other("the log is closed"));
        }
        let file = self.folder.open(FILE)?;
        for (block, bytes) in &blocks {
            file.put(block.offset, bytes)?;
        }
        file.sync()?;
        self.folder.sync()?;
        let mut held = lock(&self.held);
        for (block, _) in &blocks {
            held.unsynced.remove(&block.number);
        }
        self.changed.send_replace(());
        Ok(())
    }

    /// Waits for a write in progress, and allows no further one.
    pub(crate) fn close(&self) {
        *lock(&self.is_closed) = true;
        lock(&self.index).close();
    }

    /// The number of blocks that are only in memory.
    pub(crate) fn unsynced(&self) -> usize {
        lock(&self.held).unsynced.len()
    }

    /// The next block that this process has not checked yet.
    pub(crate) fn unchecked(&self) -> Option<u64> {
        let held = lock(&self.held);
        (held.checked < held.count).then_some(held.checked)
    }

    /// Checks the block that [`Self::unchecked`] named. It stays unchecked if the read was inconclusive.
    pub(crate) fn check(&self, block: Block) {
        let is_valid = self.read(block).is_ok();
        let mut held = lock(&self.held);
        if is_valid || held.missing.contains(&block.number) {
            held.checked = held.checked.max(block.number + 1);
        }
    }

    /// A reader waits for this block, so it is fetched first.
    pub(crate) fn want(&self, number: u64) {
        lock(&self.held).wanted = Some(number);
    }

    /// The block to fetch. They take turns from `from` on, so one that no member has does not hold up the others.
    pub(crate) fn next_missing(&self, from: u64) -> Option<u64> {
        let mut held = lock(&self.held);
        let wanted = held.wanted.take().filter(|n| held.missing.contains(n));
        let next = held.missing.range(from..).next().or(held.missing.first());
        wanted.or(next.copied())
    }
}
