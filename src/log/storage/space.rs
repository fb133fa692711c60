//! Handles a full disk. A write that finds no space is retried until it succeeds, so nothing is acknowledged or lost.
//! Meanwhile the node is read-only and does not lead. Other write errors are not retried.

use super::io_errors::{reading, writing};
use redb::{BackendError, Database, StorageBackend};
use rustix::io::Errno;
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

#[cfg(test)]
mod tests;

/// The pause before a write is retried.
const AGAIN: Duration = Duration::from_millis(250);
/// redb's cache, of which at most half is dirty. It can be small, because the store keeps the newest entries in memory.
const CACHE_BYTES: usize = 1 << 20;

/// Tracks whether a disk is full.
#[derive(Default)]
pub struct DiskSpace {
    /// The error that has paused writes.
    full: watch::Sender<Option<String>>,
    /// Whether writes wait for space. While the log opens or closes, they fail instead.
    patient: AtomicBool,
}

impl std::fmt::Debug for DiskSpace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("DiskSpace").field(&self.full()).finish()
    }
}

impl DiskSpace {
    /// Opens or creates a database whose writes wait for space.
    pub(crate) fn database(
        self: &Arc<Self>,
        file: Arc<dyn StorageBackend>,
    ) -> Result<Database, redb::Error> {
        let (mut builder, space) = (Database::builder(), Arc::clone(self));
        Ok(builder
            .set_cache_size(CACHE_BYTES)
            .create_with_backend(Patient { file, space })?)
    }

    /// Why writes are paused, or `None` if the disk is not known to be full.
    pub fn full(&self) -> Option<String> {
        self.full.borrow().clone()
    }

    /// Reports each change of [`Self::full`].
    pub fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.full.subscribe()
    }

    /// Waits until the disk is full, and returns the error.
    pub async fn ends(&self) -> String {
        let mut full = self.full.subscribe();
        let why = full.wait_for(Option::is_some).await;
        // `self` owns the sender, so the wait cannot fail.
        why.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// Makes writes wait for space from now on.
    pub fn be_patient(&self) {
        self.patient.store(true, Ordering::Release);
    }

    /// Undoes [`Self::be_patient`].
    pub fn give_up(&self) {
        self.patient.store(false, Ordering::Release);
    }

    /// Retries `write` until there is space. It blocks this thread.
    pub fn patiently<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            let done = write();
            match &done {
                Err(why) if is_full(why) && self.patient.load(Ordering::Acquire) => {
                    self.say(Some(why.to_string()));
                    std::thread::sleep(AGAIN);
                    continue;
                }
                // Keep the recorded reason, because the write did not succeed.
                Err(_) => {}
                Ok(_) => self.say(None),
            }
            return done;
        }
    }

    fn say(&self, full: Option<String>) {
        if full.is_some() == self.full.borrow().is_some() {
            return;
        }
        match &full {
            Some(why) => {
                tracing::error!(%why, "the disk is full; writes are paused until space is freed");
            }
            None => tracing::info!("the disk has free space again; writes resume"),
        }
        self.full.send_replace(full);
    }
}

/// Whether the error can go away once space or a file descriptor is freed.
fn is_full(why: &io::Error) -> bool {
    matches!(
        why.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    ) || lacks_descriptor(why)
}

/// A write also waits for a file descriptor, because clients may hold the others.
pub(super) fn lacks_descriptor(why: &io::Error) -> bool {
    matches!(Errno::from_io_error(why), Some(Errno::MFILE | Errno::NFILE))
}

#[derive(Debug)]
struct Patient {
    file: Arc<dyn StorageBackend>,
    space: Arc<DiskSpace>,
}

type Edge = Bound<u64>;

impl StorageBackend for Patient {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(reading(|| Ok(self.file.len()?))?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(reading(|| Ok(self.file.read(offset, out)?))?)
    }

    /// Needs no space, because the file becomes sparse.
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(writing(self.file.set_len(len).map_err(io::Error::from))?)
    }

    /// Never retried, because the file's content is unknown after a failed sync.
    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(writing(self.file.sync_data().map_err(io::Error::from))?)
    }

    /// Even a write of the header may wait, because a copy-on-write file system needs new space for it. dstack's
    /// volumes use ZFS. Readers may have to wait too (`LogStore::fetch`).
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let write = || Ok(self.file.write(offset, data)?);
        Ok(writing(self.space.patiently(write))?)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Edge, end: Edge) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Edge, end: Edge) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Edge, end: Edge) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Edge, end: Edge) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Edge, end: Edge) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Edge, end: Edge) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
