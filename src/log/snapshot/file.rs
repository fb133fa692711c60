//! A snapshot on disk: its SHA-256, then its bytes. A file is open for reading, being written, or being received.

use crate::format::hashed::{Checksum, Hashed};
use crate::format::sha256::Sha256;
use crate::format::snapshot::{SnapshotHeader, SnapshotId};
use crate::storage::folder::Page;
use crate::util::to_usize;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use synod_wire::Hash;

pub(super) const HASH_LEN: u64 = 32;
/// A file is synced at every multiple of this, so that the log's own syncs never wait behind a large flush.
pub(crate) const SYNC_BYTES: u64 = 2 << 20;
/// A replaced file of this size is freed gradually.
const LARGE_BYTES: u64 = 32 << 20;

/// A complete snapshot. It stays readable after a newer one has taken its name.
pub(crate) struct SnapshotFile {
    pub id: SnapshotId,
    pub header: SnapshotHeader,
    /// Empty unless this process has written the file.
    pub(super) checksums: Vec<Checksum>,
    page: Arc<dyn Page>,
    is_replaced: AtomicBool,
}

impl SnapshotFile {
    pub(super) fn new(page: Arc<dyn Page>, id: SnapshotId, header: SnapshotHeader) -> Self {
        let is_replaced = AtomicBool::new(false);
        Self {
            id,
            header,
            checksums: Vec::new(),
            page,
            is_replaced,
        }
    }

    /// The bytes may have changed on disk, so they must be hashed before they are used.
    pub(crate) fn reader(&self) -> Reader {
        Reader::new(&self.page, self.id.len)
    }

    /// As [`Self::reader`], for one chunk.
    pub(crate) fn chunk(&self, offset: u64, len_max: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len_max.min(to_usize(self.id.len - offset))];
        self.page.get(HASH_LEN + offset, &mut bytes)?;
        Ok(bytes)
    }

    /// Whether the file still has the hash and the length that a start expects.
    pub(crate) fn has_prefix(&self) -> io::Result<bool> {
        Ok(read_prefix(&*self.page)? == (self.id.hash, self.id.len))
    }

    /// Its successor is durable.
    pub(super) fn mark_replaced(&self) {
        self.is_replaced.store(true, Ordering::Release);
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        if *self.is_replaced.get_mut() && self.id.len >= LARGE_BYTES {
            let page = Arc::clone(&self.page);
            // If either step fails, closing the file frees it at once.
            let _ = std::thread::Builder::new().spawn(move || page.release());
        }
    }
}

/// The hash that a file begins with, and the number of bytes after it.
pub(super) fn read_prefix(page: &dyn Page) -> io::Result<(Hash, u64)> {
    let mut hash = Hash::ZERO;
    page.get(0, &mut hash.0)?;
    Ok((hash, page.size()?.saturating_sub(HASH_LEN)))
}

/// Reads the bytes after the hash.
pub(crate) struct Reader {
    page: Arc<dyn Page>,
    at: u64,
    len: u64,
}

impl Reader {
    pub(super) fn new(page: &Arc<dyn Page>, len: u64) -> Self {
        let page = Arc::clone(page);
        Self { page, at: 0, len }
    }
}

impl Read for Reader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let len = bytes.len().min(to_usize(self.len - self.at));
        if len > 0 {
            self.page.get(HASH_LEN + self.at, &mut bytes[..len])?;
        }
        self.at += len as u64;
        Ok(len)
    }
}

/// Writes no byte past a multiple of [`SYNC_BYTES`] until all before it are durable.
struct Appender {
    page: Arc<dyn Page>,
    len: u64,
}

impl Appender {
    fn empty(page: Arc<dyn Page>) -> io::Result<Self> {
        page.clear()?;
        Ok(Self { page, len: 0 })
    }

    /// Makes the complete file durable.
    fn finish(
        self,
        id: SnapshotId,
        header: SnapshotHeader,
        checksums: Vec<Checksum>,
    ) -> io::Result<SnapshotFile> {
        self.page.sync()?;
        let mut file = SnapshotFile::new(self.page, id, header);
        file.checksums = checksums;
        Ok(file)
    }
}

impl Write for Appender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let free = to_usize(SYNC_BYTES - self.len % SYNC_BYTES);
        let part = &bytes[..free.min(bytes.len())];
        self.page.put(HASH_LEN + self.len, part)?;
        let end = self.len + part.len() as u64;
        if part.len() == free {
            self.page.sync()?;
            self.page.uncache(end - SYNC_BYTES, SYNC_BYTES);
        }
        self.len = end;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A snapshot that this node is writing.
pub(crate) type Draft = Hashed<DraftFile>;

/// The file of a [`Draft`]. A disk error is kept until the end, because the node needs the snapshot's length for its
/// schedule and its hash for other members even when the disk is full.
pub struct DraftFile(io::Result<Appender>);

impl Draft {
    pub(super) fn create(page: io::Result<Box<dyn Page>>) -> Self {
        Self::new(DraftFile(page.map(Arc::from).and_then(Appender::empty)))
    }

    pub(super) fn into_file(
        self,
        id: SnapshotId,
        header: SnapshotHeader,
    ) -> io::Result<SnapshotFile> {
        let (DraftFile(file), checksums) = self.finish();
        let file = file?;
        file.page.put(0, &id.hash.0)?;
        file.finish(id, header, checksums)
    }
}

impl Write for DraftFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Ok(file) = &mut self.0
            && let Err(why) = file.write_all(bytes)
        {
            self.0 = Err(why);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A snapshot that this node is receiving.
pub(crate) struct Partial {
    pub id: SnapshotId,
    file: Hashed<Appender>,
    /// Tells a [`Follower`] each new length.
    follower: Option<mpsc::Sender<u64>>,
}

impl Partial {
    fn new(id: SnapshotId, file: Hashed<Appender>) -> Self {
        let follower = None;
        Self { id, file, follower }
    }

    pub(super) fn empty(page: Arc<dyn Page>, id: SnapshotId) -> io::Result<Self> {
        let file = Appender::empty(page)?;
        file.page.put(0, &id.hash.0)?;
        Ok(Self::new(id, Hashed::new(file)))
    }

    /// Keeps the synced part of an earlier transfer of the same snapshot. A power failure may have torn the rest.
    pub(super) fn resume(page: Arc<dyn Page>, id: SnapshotId) -> io::Result<Self> {
        match read_prefix(&*page) {
            Ok((hash, len)) if hash == id.hash && len <= id.len => {
                let len = len.saturating_sub(1) / SYNC_BYTES * SYNC_BYTES;
                let appender = |len| Appender {
                    page: Arc::clone(&page),
                    len,
                };
                let kept = Hashed::after(Reader::new(&page, len), appender(len));
                Ok(Self::new(
                    id,
                    kept.unwrap_or_else(|_| Hashed::new(appender(0))),
                ))
            }
            Ok(_) | Err(_) => Self::empty(page, id),
        }
    }

    /// The number of bytes that have arrived.
    pub(crate) fn offset(&self) -> u64 {
        self.file.output.len
    }

    /// A hasher that has read the bytes that have arrived.
    pub(crate) fn digest(&self) -> Sha256 {
        self.file.digest()
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        let len = self.offset();
        // A follower that has stopped needs no more lengths.
        self.follower.take_if(|it| it.send(len).is_err());
        Ok(())
    }

    /// Returns a reader of the whole snapshot, including the bytes that have not arrived yet.
    pub(crate) fn follow(&mut self) -> Follower {
        let (sender, lens) = mpsc::channel();
        self.follower = Some(sender);
        Follower {
            reader: self.reader(),
            len: self.id.len,
            lens,
        }
    }

    /// As [`SnapshotFile::reader`].
    pub(crate) fn reader(&self) -> Reader {
        Reader::new(&self.file.output.page, self.offset())
    }

    /// Makes the complete file durable. `header` must have been decoded from it.
    pub(crate) fn finish(self, header: SnapshotHeader) -> io::Result<SnapshotFile> {
        let (file, checksums) = self.file.finish();
        file.finish(self.id, header, checksums)
    }
}

/// Reads a [`Partial`] while it grows. A read blocks until there are new bytes, and fails once the partial is dropped.
pub(crate) struct Follower {
    /// Its length is the number of bytes that have arrived.
    reader: Reader,
    /// The length of the complete snapshot.
    len: u64,
    lens: mpsc::Receiver<u64>,
}

impl Read for Follower {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            let Reader { at, len, .. } = self.reader;
            let received = match at == len && len < self.len {
                true => self.lens.recv().map_err(TryRecvError::from),
                false => self.lens.try_recv(),
            };
            match received {
                Ok(len) => self.reader.len = len,
                Err(TryRecvError::Empty) => return self.reader.read(bytes),
                Err(TryRecvError::Disconnected) => {
                    return Err(io::Error::other("the transfer was abandoned"));
                }
            }
        }
    }
}
