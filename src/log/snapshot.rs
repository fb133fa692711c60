//! The snapshot files of a log. A snapshot replaces the entries before it, on this disk and for members that need
//! compacted entries. A file gets its final name only when it is complete and durable.

mod checksums;
pub(crate) mod damaged;
pub(crate) mod file;
pub(crate) mod queue;
pub mod schedule;
pub(crate) mod signatures;

use crate::archive::Archive;
use crate::format::hashed::Hashed;
use crate::format::snapshot::{
    Decoded, SnapshotError, SnapshotHeader, SnapshotId, VERSION_INTERLEAVED,
};
use crate::format::stream::Decoder;
use crate::format::types::LogId;
use crate::merkle::leaves::Leaves;
use crate::operations::store::Operations;
use crate::storage::folder::{Directory, Folder};
use crate::storage::space::DiskSpace;
use crate::storage::{io_errors, is_damage};
use crate::util::lock;
use damaged::DamagedSnapshot;
use file::{Draft, Partial, Reader, SnapshotFile, read_prefix};
use queue::{Queue, Ticket};
use signatures::Signatures;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use synod_wire::Hash;
use tokio::sync::{OwnedMutexGuard, watch};

/// Snapshot version 2.
const RELEASED_FILE: &str = "snapshot";
/// Later versions. Under the released name, release 0.1.0 would report them as damage and advise to discard the log.
const FILE: &str = "snapshot.v3";
/// The snapshot that this node is writing.
const DRAFT: &str = "snapshot.new";
/// The snapshot that this node is receiving.
const PARTIAL: &str = "snapshot.part";
/// A peer's copy of this node's damaged snapshot.
const COPY: &str = "snapshot.copy";
/// The number of recent snapshots that this node can confirm to others.
const KNOWN_LEN_MAX: usize = 64;
/// A transfer must leave this much space for the log, or the snapshot's size if that is less.
const RESERVE_BYTES: u64 = 64 << 20;

/// The progress of the snapshots on this disk. An index is 0 if there is no such snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotIndexes {
    pub last: u64,
    /// The snapshot that was due before `last`, whether or not this node wrote it.
    pub previous: u64,
    /// The number of snapshots since the start of the process.
    pub count: u64,
    /// The entries up to this index are to be erased, once a snapshot covers them.
    pub erase: u64,
}

/// The newest snapshot on disk, and the Merkle leaves and archive blocks that it refers to.
pub struct Snapshots {
    pub leaves: Leaves,
    pub(crate) archive: Archive,
    pub(crate) operations: Arc<Operations>,
    pub(crate) queue: Queue,
    pub(crate) signatures: Mutex<Signatures>,
    /// An older, signed file that Raft gets instead of the newest when it next begins a transfer.
    pub(crate) fallback: Mutex<Weak<SnapshotFile>>,
    folder: Arc<dyn Folder>,
    /// For messages.
    dir: PathBuf,
    /// The name of the newest snapshot.
    name: Mutex<&'static str>,
    /// Held while a file becomes the newest snapshot.
    renaming: Mutex<()>,
    turn: Arc<tokio::sync::Mutex<()>>,
    newest: Mutex<Option<Arc<SnapshotFile>>>,
    /// Only a start sets this, until it has replaced the file.
    damaged: Mutex<Option<Arc<DamagedSnapshot>>>,
    known: Mutex<VecDeque<SnapshotId>>,
    indexes: watch::Sender<SnapshotIndexes>,
}

impl Snapshots {
    /// It has no snapshot until [`Self::load`] is called.
    pub fn open(dir: &Path) -> Self {
        Self::within(Arc::new(Directory(dir.to_owned())), dir)
    }

    /// As [`Self::open`], on any disk. `dir` is for messages.
    pub fn within(folder: Arc<dyn Folder>, dir: &Path) -> Self {
        let folder = io_errors::filtered(folder);
        Self {
            leaves: Leaves::within(Arc::clone(&folder), dir),
            archive: Archive::within(Arc::clone(&folder), dir),
            operations: Operations::within(Arc::clone(&folder)),
            queue: Queue::default(),
            signatures: Mutex::default(),
            fallback: Mutex::default(),
            folder,
            dir: dir.to_owned(),
            name: Mutex::new(RELEASED_FILE),
            renaming: Mutex::default(),
            turn: Arc::default(),
            newest: Mutex::default(),
            damaged: Mutex::default(),
            known: Mutex::default(),
            indexes: watch::Sender::default(),
        }
    }

    /// Reads the stored snapshot, if there is one. `decode` must check the bytes against the hash.
    pub fn load<S>(
        &self,
        decode: impl FnOnce(&mut dyn Read, Hash) -> Result<Decoded<S>, SnapshotError>,
    ) -> Result<Option<Decoded<S>>, SnapshotError> {
        // A crash can leave both files. The version never falls, so the later one is the newer.
        let Some(name) = [FILE, RELEASED_FILE]
            .into_iter()
            .find(|name| self.exists(name))
        else {
            return Ok(None);
        };
        *lock(&self.name) = name;
        let page = Arc::from(self.folder.open(name)?);
        let (hash, len) = read_prefix(&*page)?;
        let decoded = decode(&mut Reader::new(&page, len), hash)?;
        let file = SnapshotFile::new(page, decoded.id, decoded.header.clone());
        self.publish(Arc::new(file), 0);
        Ok(Some(decoded))
    }

    /// Stores the checksums of the loaded snapshot, unless they are there and intact.
    pub(crate) fn ensure_checksums(&self) {
        let recorded = checksums::load(&*self.folder).map(|(id, _)| id);
        if let Some(file) = self.newest().filter(|it| Some(it.id) != recorded)
            && let Ok(computed) = Hashed::after(file.reader(), ())
        {
            checksums::store(&*self.folder, file.id, &computed.finish().1);
        }
    }

    /// Records that [`Self::load`] has found no snapshot, or a damaged one that may have had one of these hashes.
    pub(crate) fn mark_damaged(&self, hashes: Vec<Hash>) -> io::Result<()> {
        let name = *lock(&self.name);
        let file = self.is_stored().then(|| self.folder.open(name));
        let damaged = DamagedSnapshot {
            file: file.transpose()?.map(Arc::from),
            hashes,
            checksums: checksums::load(&*self.folder),
        };
        let is_known = damaged.file.is_some() || damaged.checksums.is_some();
        *lock(&self.damaged) = is_known.then(|| Arc::new(damaged));
        Ok(())
    }

    pub(crate) fn damaged(&self) -> Option<Arc<DamagedSnapshot>> {
        lock(&self.damaged).clone()
    }

    /// Whether the directory has a snapshot, loaded or not.
    pub(crate) fn is_stored(&self) -> bool {
        self.exists(FILE) || self.exists(RELEASED_FILE)
    }

    pub(crate) fn folder(&self) -> &dyn Folder {
        &*self.folder
    }

    pub fn path(&self) -> PathBuf {
        self.dir.join(*lock(&self.name))
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<SnapshotIndexes> {
        self.indexes.subscribe()
    }

    pub(crate) fn request_erasure(&self, index: u64) {
        self.indexes.send_modify(|indexes| indexes.erase = index);
    }

    /// Waits for the writes that are due.
    pub async fn idle(&self) {
        self.queue.idle().await;
    }

    /// Keeps an installation, which marks data as missing, apart from a backfill, which marks it as complete.
    /// [`Self::idle`] waits for the holder.
    pub(crate) async fn turn(&self) -> (OwnedMutexGuard<()>, Ticket) {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        (turn, self.queue.ticket())
    }

    pub(crate) fn newest(&self) -> Option<Arc<SnapshotFile>> {
        lock(&self.newest).clone()
    }

    /// The last entry of the newest snapshot, and its chain hash.
    pub fn last(&self) -> Option<(LogId, Hash)> {
        let header = &self.newest()?.header;
        header.last.map(|last| (last, header.chain))
    }

    /// The snapshot that this node computed or installed at `index`, if it is recent.
    pub fn known_at(&self, index: u64) -> Option<SnapshotId> {
        let known = lock(&self.known);
        known.iter().find(|id| id.index == index).copied()
    }

    /// The recent snapshots that this node has computed or installed.
    pub(crate) fn known(&self) -> Vec<SnapshotId> {
        lock(&self.known).iter().copied().collect()
    }

    /// Begins a snapshot. There must be only one draft at a time.
    pub fn draft(&self) -> Draft {
        Draft::create(self.folder.open(DRAFT))
    }

    /// Makes a draft the newest snapshot. `previous` is the index at which the one before it was due.
    pub fn commit(
        &self,
        draft: Draft,
        id: SnapshotId,
        header: SnapshotHeader,
        previous: u64,
    ) -> io::Result<()> {
        // Other members may ask for it before it is durable, and even if it cannot be stored.
        self.remember(id);
        let committed = draft.into_file(id, header).and_then(|file| {
            self.sync_referenced_files()?;
            let (name, _renaming) = (name_of(&file)?, lock(&self.renaming));
            self.folder.rename(DRAFT, name)?;
            self.folder.sync()?;
            self.take_over(name, Arc::new(file), previous);
            Ok(())
        });
        // A failed draft would keep the space that the log needs.
        committed.inspect_err(|_| self.remove(DRAFT))
    }

    /// Makes the received file the newest snapshot. An error here stops Raft, so each step waits for disk space.
    pub(crate) fn install(&self, file: Arc<SnapshotFile>, space: &DiskSpace) -> io::Result<()> {
        space.patiently(|| self.sync_referenced_files())?;
        // This node has not applied the entries before the snapshot.
        space.patiently(|| self.leaves.miss(file.id.index))?;
        let (name, _renaming) = (name_of(&file)?, lock(&self.renaming));
        space.patiently(|| self.folder.rename(PARTIAL, name))?;
        space.patiently(|| self.folder.sync())?;
        self.take_over(name, file, 0);
        Ok(())
    }

    /// Syncs everything that is derived from entries and kept outside the snapshot. This precedes every rename of a
    /// snapshot into place, because the entries may be deleted afterwards.
    fn sync_referenced_files(&self) -> io::Result<()> {
        self.leaves.flush()?;
        self.archive.flush()
    }

    /// Opens the file for a transfer. It continues an earlier transfer of the same snapshot, and replaces any other.
    pub(crate) fn receive(&self, id: SnapshotId) -> io::Result<Partial> {
        self.with_space(Partial::resume(self.folder.open(PARTIAL)?.into(), id)?)
    }

    fn with_space(&self, partial: Partial) -> io::Result<Partial> {
        let id = partial.id;
        let needed = (id.len - partial.offset()).saturating_add(id.len.min(RESERVE_BYTES));
        match self.folder.free_bytes() {
            Some(free) if free < needed => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!(
                    "it needs {needed} bytes of disk space, but {free} are free. Free some space, or enlarge the disk"
                ),
            )),
            Some(_) | None => Ok(partial),
        }
    }

    /// The newest snapshot, or an older one that is still open.
    pub(crate) fn with_hash(&self, hash: Hash) -> Option<Arc<SnapshotFile>> {
        let newest = self.newest().filter(|it| it.id.hash == hash);
        newest.or_else(|| lock(&self.signatures).file_with_hash(hash))
    }

    /// Reads the newest snapshot, and returns its hash if the file is damaged or missing.
    pub(crate) fn find_damage(&self) -> io::Result<Option<Hash>> {
        let Some(file) = self.newest() else {
            return Ok(None);
        };
        let matches = || {
            io::Result::Ok(
                file.has_prefix()?
                    && Decoder::new(&mut file.reader()).finish()?.hash == file.id.hash,
            )
        };
        match matches() {
            Ok(true) if self.is_stored() => Ok(None),
            Err(why) if !is_damage(&why) => Err(why),
            Ok(_) | Err(_) => Ok(Some(file.id.hash)),
        }
    }

    /// Opens the file for a peer's copy of the damaged snapshot.
    pub(crate) fn begin_copy(&self, id: SnapshotId) -> io::Result<Partial> {
        self.with_space(Partial::empty(self.folder.open(COPY)?.into(), id)?)
    }

    /// Renames a verified copy over the damaged file of a running log, unless a newer snapshot has replaced that.
    pub(crate) fn replace_damaged(&self, mut copy: Partial) -> io::Result<()> {
        let _renaming = lock(&self.renaming);
        let Some(loaded) = self.newest().filter(|it| it.id.hash == copy.id.hash) else {
            return Ok(());
        };
        copy.id = loaded.id;
        self.adopt_copy(copy.finish(loaded.header.clone())?)
    }

    /// Makes the file that [`Self::begin_copy`] has opened the newest snapshot.
    pub(crate) fn adopt_copy(&self, file: SnapshotFile) -> io::Result<()> {
        // A start prefers this name, so no damaged file may keep it.
        let name = match self.exists(FILE) {
            true => FILE,
            false => name_of(&file)?,
        };
        self.folder.rename(COPY, name)?;
        self.folder.sync()?;
        let previous = self.indexes.borrow().previous;
        self.take_over(name, Arc::new(file), previous);
        *lock(&self.damaged) = None;
        Ok(())
    }

    pub(crate) fn remove_copy(&self) {
        self.remove(COPY);
    }

    pub(crate) fn remove_partial(&self) {
        self.remove(PARTIAL);
    }

    /// Removes a draft that a crash left behind. The caller must hold the directory's lock.
    pub(crate) fn remove_draft(&self) {
        self.remove(DRAFT);
    }

    /// Removes a version 2 snapshot that a crash left beside the loaded one. The caller must hold the directory's lock.
    pub(crate) fn remove_superseded(&self) {
        let name = *lock(&self.name);
        // The crash may have come before the new name was durable.
        if name == FILE && self.exists(RELEASED_FILE) && self.folder.sync().is_ok() {
            self.remove(RELEASED_FILE);
        }
    }

    /// Publishes a file that is durable under this name.
    fn take_over(&self, name: &'static str, file: Arc<SnapshotFile>, previous: u64) {
        *lock(&self.name) = name;
        if name == FILE {
            self.remove(RELEASED_FILE);
        }
        // The old checksums go before compaction can remove the entries that follow their snapshot.
        checksums::store(&*self.folder, file.id, &file.checksums);
        self.publish(file, previous);
    }

    /// A file that cannot be opened may still exist.
    fn exists(&self, name: &str) -> bool {
        !matches!(self.folder.read(name, 0), Ok(None))
    }

    /// A file that cannot be removed only takes up space.
    fn remove(&self, name: &str) {
        if self.exists(name)
            && let Err(why) = self.folder.remove(name)
        {
            tracing::debug!(name, %why, "cannot remove a snapshot file");
        }
    }

    fn remember(&self, id: SnapshotId) {
        let mut known = lock(&self.known);
        known.retain(|other| other.index != id.index);
        if known.len() == KNOWN_LEN_MAX {
            known.pop_front();
        }
        known.push_back(id);
    }

    fn publish(&self, file: Arc<SnapshotFile>, previous: u64) {
        let last = file.id.index;
        self.remember(file.id);
        let replaced = lock(&self.newest).replace(file);
        self.indexes.send_modify(|indexes| {
            (indexes.last, indexes.previous) = (last, previous);
            indexes.count += 1;
        });
        if let Some(replaced) = replaced {
            replaced.mark_replaced();
        }
    }
}

pub(crate) fn is_snapshot_file(name: &str) -> bool {
    [FILE, RELEASED_FILE, checksums::FILE].contains(&name)
}

fn name_of(file: &SnapshotFile) -> io::Result<&'static str> {
    Ok(match file.chunk(0, 1)?[..] {
        [VERSION_INTERLEAVED] => RELEASED_FILE,
        _ => FILE,
    })
}

#[cfg(test)]
mod tests;
