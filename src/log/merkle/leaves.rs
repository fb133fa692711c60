//! Stores the 32-byte leaf of each entry until it is pruned, so that inclusion can be proved after compaction. The
//! newest leaves are in memory, and the others in one file. The file is synced before compaction and after a backfill.
//!
//! A node that installed a snapshot lacks the earlier leaves. A marker file records that until they are fetched, and
//! the node gives no proofs meanwhile.

use super::file::{DRAFT, FILE, LEAF_LEN, LeafFile, header};
use super::proof::{Proof, tree_before};
use super::subtrees::{CACHED_LEN_MIN, NoRoot, Subtrees};
use super::tree::Tree;
use super::view::{LeafView, Newest};
use crate::runtime::spawn_background;
use crate::storage::folder::Folder;
use crate::storage::is_damage;
use crate::util::{lock, to_usize};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use synod_wire::Hash;
use tokio::sync::watch;

pub(crate) use super::view::PIECE_LEN;

const MARK: &str = "leaves.missing";

/// Why this node cannot prove an entry now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoProof {
    /// The entry has not been applied.
    #[error("an entry from 1 to {applied} expected, found {index}")]
    NotApplied {
        /// The requested index.
        index: u64,
        /// The last applied index.
        applied: u64,
    },
    /// This node has pruned the leaves, has installed a snapshot, or has found its file damaged.
    #[error(
        "this node is still fetching Merkle leaves, or has pruned them; ask another member for the proof"
    )]
    Missing,
    /// A disk operation failed.
    #[error("cannot read or write the log's Merkle leaves: {0}")]
    Disk(String),
}

pub struct Leaves {
    folder: Arc<dyn Folder>,
    /// For messages.
    path: PathBuf,
    newest: Mutex<Newest>,
    /// Held while leaves move from memory to the file. It is `true` if the file has unsynced leaves.
    putting: Mutex<bool>,
    /// Held while a proof is computed.
    subtrees: Mutex<Subtrees>,
    /// The size of the file's base when it was last read.
    pruned: AtomicU64,
    /// The largest base that still gives the root at the anchor.
    base_max: AtomicU64,
    /// Each view has a clone.
    readers: Arc<()>,
    /// Leaves up to this index may be missing. It is 0 if none are.
    missing: watch::Sender<u64>,
}

impl Leaves {
    /// Uses the leaves in `folder`. `dir` is for messages.
    pub fn within(folder: Arc<dyn Folder>, dir: &Path) -> Self {
        let is_marked = !matches!(folder.read(MARK, 0), Ok(None));
        Self {
            folder,
            path: dir.join(FILE),
            newest: Mutex::default(),
            putting: Mutex::default(),
            subtrees: Mutex::default(),
            pruned: AtomicU64::new(0),
            base_max: AtomicU64::new(u64::MAX),
            readers: Arc::default(),
            missing: watch::channel(u64::from(is_marked)).0,
        }
    }

    /// Adds the leaf of the entry that has just been applied.
    pub fn push(&self, index: u64, leaf: Hash) {
        let mut newest = lock(&self.newest);
        if newest.leaves.is_empty() {
            newest.first = index;
        }
        newest.leaves.push_back(leaf);
    }

    /// Whether the last leaf has completed a piece in memory. True once for each piece, even on a slow disk.
    pub fn has_a_piece(&self) -> bool {
        let len = lock(&self.newest).leaves.len() as u64;
        len > 0 && len.is_multiple_of(PIECE_LEN)
    }

    /// Moves leaves to the file without a sync. Until the next snapshot, a restart recomputes them from the log.
    pub fn put_away(&self) -> io::Result<()> {
        // Do not wait for another writer, which may be blocked on the disk.
        match self.putting.try_lock() {
            Ok(mut is_loose) => self.put_newest(&mut is_loose),
            Err(_) => Ok(()),
        }
    }

    /// Makes all leaves durable. Call it before their entries are compacted.
    pub fn flush(&self) -> io::Result<()> {
        let mut is_loose = lock(&self.putting);
        self.put_newest(&mut is_loose)?;
        if *is_loose {
            self.sync()?;
            *is_loose = false;
        }
        Ok(())
    }

    /// Writes the leaves that are in memory now, one piece at a time.
    fn put_newest(&self, is_loose: &mut bool) -> io::Result<()> {
        let mut left = lock(&self.newest).leaves.len();
        while left > 0 {
            let (first, piece) = {
                let newest = lock(&self.newest);
                let piece = newest.leaves.iter().take(left.min(to_usize(PIECE_LEN)));
                (newest.first, piece.copied().collect::<Vec<Hash>>())
            };
            *is_loose = true;
            self.write(first, &piece)?;
            left -= piece.len();
            let mut newest = lock(&self.newest);
            newest.leaves.drain(..piece.len());
            newest.first += piece.len() as u64;
        }
        Ok(())
    }

    /// Writes leaves from entry `first` on, without a sync.
    pub fn write(&self, first: u64, leaves: &[Hash]) -> io::Result<()> {
        LeafFile::open(&*self.folder)?.write(first, leaves)
    }

    fn sync(&self) -> io::Result<()> {
        self.folder.open(FILE)?.sync()?;
        // The file's name must be durable too before a snapshot allows compaction.
        self.folder.sync()
    }

    /// Up to `count` leaves from `first` on, as many as fit into a response. Empty while any are missing.
    pub fn give(&self, first: u64, count: u64) -> io::Result<Vec<Hash>> {
        self.complete_view()?
            .map_or(Ok(Vec::new()), |view| view.read(first, count))
    }

    /// Adds the stored leaves that follow `tree`, up to `size` or as far as there are any. They are not verified.
    pub(crate) fn extend(&self, mut tree: Tree, size: u64) -> io::Result<Tree> {
        let view = self.view()?;
        loop {
            let leaves = view.read(tree.size() + 1, size - tree.size())?;
            if leaves.is_empty() {
                return Ok(tree);
            }
            leaves.into_iter().for_each(|leaf| tree.push_leaf(leaf));
        }
    }

    /// `None` while leaves are missing.
    pub fn complete_view(&self) -> io::Result<Option<LeafView>> {
        let is_complete = *self.missing.borrow() == 0;
        is_complete.then(|| self.view()).transpose()
    }

    pub fn view(&self) -> io::Result<LeafView> {
        // Leaves move from memory to the file, so this order misses none.
        let (_reader, newest) = (Arc::clone(&self.readers), lock(&self.newest).clone());
        let exists = self.folder.read(FILE, 0)?.is_some();
        let file = exists.then(|| LeafFile::open(&*self.folder)).transpose()?;
        let view = LeafView {
            newest,
            file,
            _reader,
        };
        self.pruned.store(view.pruned(), Ordering::Relaxed);
        Ok(view)
    }

    /// The number of pruned leaves, as the last proof or rewrite found it. It is 0 while leaves are missing.
    pub fn pruned(&self) -> u64 {
        match *self.missing.borrow() {
            0 => self.pruned.load(Ordering::Relaxed),
            _ => 0,
        }
    }

    pub fn base_max(&self) -> u64 {
        self.base_max.load(Ordering::Relaxed)
    }

    pub fn set_base_max(&self, size: u64) {
        self.base_max.store(size, Ordering::Relaxed);
    }

    /// Durably marks the leaves up to `index` as missing or wrong. Call it before a snapshot replaces their entries.
    pub fn miss(&self, index: u64) -> io::Result<()> {
        self.folder.open(MARK)?;
        self.folder.sync()?;
        self.missing
            .send_modify(|missing| *missing = index.max(*missing));
        Ok(())
    }

    /// Watches the index up to which leaves are missing.
    pub fn missing(&self) -> watch::Receiver<u64> {
        self.missing.subscribe()
    }

    /// Marks the leaves up to `size` as stored and verified. Returns `false` if later ones have gone missing meanwhile.
    pub fn complete(&self, size: u64) -> io::Result<bool> {
        if *self.missing.borrow() > size {
            return Ok(false);
        }
        self.sync()?;
        self.folder.remove(MARK)?;
        self.folder.sync()?;
        *lock(&self.subtrees) = Subtrees::default();
        self.missing.send_replace(0);
        Ok(true)
    }

    /// Proves entry `index` against the root of the first `size` entries.
    pub fn prove(&self, index: u64, size: u64, root: Hash) -> Result<Proof, NoProof> {
        self.checked_path(index, size, root).map(|(_, proof)| proof)
    }

    /// The root of the first `earlier` entries, checked against the root of the first `size`.
    pub fn root_at(&self, earlier: u64, size: u64, root: Hash) -> Result<Hash, NoProof> {
        if earlier == size {
            return Ok(root);
        }
        let proof = self.prove(earlier.saturating_add(1), size, root)?;
        Ok(tree_before(&proof).root())
    }

    /// As [`Self::root_at`], from a trusted tree and the leaves after it. Earlier leaves may be missing or wrong.
    pub(crate) fn root_after(
        &self,
        base: Tree,
        earlier: u64,
        size: u64,
        root: Hash,
    ) -> Option<Hash> {
        if !(base.size()..=size).contains(&earlier) {
            return None;
        }
        let tree = self
            .extend(base, earlier)
            .ok()
            .filter(|it| it.size() == earlier)?;
        let found = tree.root();
        (self.extend(tree, size).ok()?.root() == root).then_some(found)
    }

    /// As [`Self::prove`], with the entry's leaf.
    pub fn checked_path(
        &self,
        index: u64,
        size: u64,
        root: Hash,
    ) -> Result<(Hash, Proof), NoProof> {
        if !(1..=size).contains(&index) {
            let applied = size;
            return Err(NoProof::NotApplied { index, applied });
        }
        if *self.missing.borrow() > 0 {
            return Err(NoProof::Missing);
        }
        let disk = |why: io::Error| NoProof::Disk(why.to_string());
        let proven = self.path(index, size);
        match proven {
            Ok((leaf, proof)) if proof.root(leaf) == Some(root) => return Ok((leaf, proof)),
            Err(NoRoot::Disk(why)) if !is_damage(&why) => return Err(disk(why)),
            Err(NoRoot::Pruned) => return Err(NoProof::Missing),
            // Roots that were computed from wrong leaves are wrong too.
            Ok(_) | Err(NoRoot::Truncated | NoRoot::Disk(_)) => {
                *lock(&self.subtrees) = Subtrees::default()
            }
        }
        tracing::warn!(file = %self.path.display(), "the stored leaves do not match the log's Merkle root; fetching them from peers");
        self.miss(size).map_err(disk)?;
        Err(NoProof::Missing)
    }

    fn path(&self, index: u64, size: u64) -> Result<(Hash, Proof), NoRoot> {
        let mut subtrees = lock(&self.subtrees);
        let view = self.view().map_err(NoRoot::Disk)?;
        let leaf = subtrees.root(&view, index - 1..index)?;
        // This also caches the leaf's own ancestors, which other proofs need.
        let whole_blocks = size - size % CACHED_LEN_MIN;
        if whole_blocks > view.pruned() {
            subtrees.root(&view, 0..whole_blocks)?;
        }
        let proof = Proof::make(index, size, |range| subtrees.root(&view, range))?;
        Ok((leaf, proof))
    }

    /// Removes a draft that a crash has left, and a file that is pruned beyond the snapshot and so is not this log's.
    pub fn check_at_start(&self, snapshot_index: u64) -> io::Result<()> {
        if self.folder.read(DRAFT, 0)?.is_some() {
            self.folder.remove(DRAFT)?;
        }
        if self.view()?.pruned() > snapshot_index {
            self.miss(snapshot_index.max(1))?;
            self.folder.remove(FILE)?;
        }
        Ok(())
    }

    /// Whether so many leaves take at most half of the free disk space.
    pub fn has_room(&self, count: u64) -> bool {
        self.folder
            .free_bytes()
            .is_none_or(|free| count <= free / 2 / LEAF_LEN)
    }

    /// Caches the roots over the first `size` leaves. The next proof checks them.
    pub fn hash_ahead(&self, size: u64) -> io::Result<()> {
        let mut subtrees = lock(&self.subtrees);
        let view = self
            .complete_view()?
            .ok_or_else(|| io::Error::other(NoProof::Missing))?;
        match subtrees.root(&view, 0..size) {
            Err(NoRoot::Disk(why)) => Err(why),
            Ok(_) | Err(NoRoot::Pruned | NoRoot::Truncated) => Ok(()),
        }
    }

    /// Replaces the first `upto` leaves with a base that is proved against the root of the first `size`. The leaves in
    /// `pins`, counted from 0, stay in memory.
    pub fn prune(&self, upto: u64, size: u64, root: Hash, pins: &[Range<u64>]) -> io::Result<()> {
        let proof = self.prove(upto + 1, size, root).map_err(io::Error::other)?;
        lock(&self.subtrees).pin(&self.view()?, upto, pins);
        self.rebase(tree_before(&proof), upto)?;
        lock(&self.subtrees).forget(upto);
        Ok(())
    }

    /// Gives the file this base, and keeps the leaves after entry `after`. The caller writes those in between.
    pub fn rebase(&self, base: Tree, after: u64) -> io::Result<()> {
        let mut is_loose = lock(&self.putting);
        let (old, pruned) = (LeafFile::open(&*self.folder)?, base.size());
        if header(&old.base) == header(&base) {
            return Ok(());
        }
        if *self.missing.borrow() > after {
            return Err(io::Error::other("later leaves are missing too"));
        }
        // If the new name does not become durable here, the next flush syncs it.
        *is_loose = true;
        old.rewrite(&*self.folder, base, after)?;
        self.pruned.store(pruned, Ordering::Relaxed);
        if Arc::strong_count(&self.readers) == 1 {
            // Otherwise the file is freed all at once when it is closed.
            let _ = spawn_background("leaves", move || drop(old.page.release()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
