//! Stores the 32-byte leaf of every entry for ever, so that inclusion can be proved after compaction. The newest leaves
//! are in memory, and the others in one file. The file is synced before compaction and after a backfill.
//!
//! A node that installed a snapshot lacks the earlier leaves. A marker file records that until they are fetched, and
//! the node gives no proofs meanwhile.

use super::blocks::Blocks;
use super::proof::Proof;
use super::tree::above;
use crate::storage::folder::Folder;
use crate::util::{lock, to_usize};
use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use synod_wire::Hash;
use tokio::sync::watch;

const FILE: &str = "leaves";
const MARK: &str = "leaves.missing";
const LEAF_LEN: u64 = 32;
/// So many are read or written at once, and go into one answer.
pub const PIECE_LEN: u64 = 8_192;

/// An entry cannot be proven here and now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoProof {
    /// Nothing is applied there.
    #[error("an entry from 1 to {applied} expected, found {index}")]
    NotApplied {
        /// What was asked for.
        index: u64,
        /// The newest one.
        applied: u64,
    },
    /// This node came by a snapshot, or its file was damaged.
    #[error("this node is still fetching Merkle leaves; ask another member for the proof")]
    Missing,
    /// The disk.
    #[error("cannot read or write the log's Merkle leaves: {0}")]
    Disk(String),
}

pub struct Leaves {
    folder: Arc<dyn Folder>,
    /// For people.
    path: PathBuf,
    newest: Mutex<Newest>,
    /// Whoever takes leaves from memory to the file holds it. True: some there are not durable yet.
    putting: Mutex<bool>,
    /// Whoever proves holds it.
    blocks: Mutex<Blocks>,
    /// Up to here some are missing; 0 = none.
    missing: watch::Sender<u64>,
}

/// Those that are not in the file yet.
#[derive(Default)]
struct Newest {
    /// Where the first of them stands.
    first: u64,
    leaves: VecDeque<Hash>,
}

impl Leaves {
    /// Those in this folder; `dir` is for people.
    pub fn within(folder: Arc<dyn Folder>, dir: &Path) -> Self {
        let is_marked = !matches!(folder.read(MARK, 0), Ok(None));
        Self {
            folder,
            path: dir.join(FILE),
            newest: Mutex::default(),
            putting: Mutex::default(),
            blocks: Mutex::default(),
            missing: watch::channel(u64::from(is_marked)).0,
        }
    }

    /// The next entry was applied.
    pub fn push(&self, index: u64, leaf: Hash) {
        let mut newest = lock(&self.newest);
        if newest.leaves.is_empty() {
            newest.first = index;
        }
        newest.leaves.push_back(leaf);
    }

    /// Another whole piece is in memory. Said once for each, however long the disk takes for the one before it.
    pub fn has_a_piece(&self) -> bool {
        let len = lock(&self.newest).leaves.len() as u64;
        len > 0 && len.is_multiple_of(PIECE_LEN)
    }

    /// What is in memory goes to the file. It need not be durable: as long as no snapshot stands behind them the entries are there, and make the same leaves.
    pub fn put_away(&self) -> io::Result<()> {
        // whoever writes them already may be waiting for the disk
        match self.putting.try_lock() {
            Ok(mut is_loose) => self.put_newest(&mut is_loose),
            Err(_) => Ok(()),
        }
    }

    /// What is in memory goes to the disk, before the entries may go.
    pub fn flush(&self) -> io::Result<()> {
        let mut is_loose = lock(&self.putting);
        self.put_newest(&mut is_loose)?;
        if *is_loose {
            self.sync()?;
            *is_loose = false;
        }
        Ok(())
    }

    /// As many as there are now, a piece at a time.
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

    /// At their places, from `first` on; not durable yet.
    pub fn write(&self, first: u64, leaves: &[Hash]) -> io::Result<()> {
        let bytes: Vec<u8> = leaves.iter().flat_map(|leaf| leaf.0).collect();
        self.folder.open(FILE)?.put(place(first), &bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.folder.open(FILE)?.sync()?;
        // its name, too, before a snapshot says that the entries may go
        self.folder.sync()
    }

    /// For another member: from `first` on up to `count`, as many as go into an answer; none if not all are here.
    pub fn give(&self, first: u64, count: u64) -> io::Result<Vec<Hash>> {
        if *self.missing.borrow() > 0 {
            return Ok(Vec::new());
        }
        self.read(first, count)
    }

    /// Up to this entry some are missing, or wrong. Said on disk before a snapshot takes their place.
    pub fn miss(&self, index: u64) -> io::Result<()> {
        self.folder.open(MARK)?;
        self.folder.sync()?;
        self.missing
            .send_modify(|missing| *missing = index.max(*missing));
        Ok(())
    }

    /// Up to which entry some are missing.
    pub fn missing(&self) -> watch::Receiver<u64> {
        self.missing.subscribe()
    }

    /// Up to this entry all are in the file, and make our root. False: meanwhile more are missing.
    pub fn complete(&self, size: u64) -> io::Result<bool> {
        if *self.missing.borrow() > size {
            return Ok(false);
        }
        self.sync()?;
        self.folder.remove(MARK)?;
        self.folder.sync()?;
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
        // The siblings to the left of an entry cover all entries before it.
        let (leaf, mut proof) = self.checked_path(earlier, size, root)?;
        let mut left = Vec::new();
        Proof::make(earlier, size, |range| {
            let sibling = proof.path.pop().ok_or(NoProof::Missing)?;
            left.extend((range.start < earlier).then_some(sibling));
            Ok::<_, NoProof>(sibling)
        })?;
        Ok(left.iter().rfold(leaf, |right, left| above(*left, right)))
    }

    fn checked_path(&self, index: u64, size: u64, root: Hash) -> Result<(Hash, Proof), NoProof> {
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
            Err(why) if why.kind() != io::ErrorKind::UnexpectedEof => return Err(disk(why)),
            // what was made of them is worth nothing either
            Ok(_) | Err(_) => *lock(&self.blocks) = Blocks::default(),
        }
        tracing::warn!(file = %self.path.display(), "the stored leaves do not match the log's Merkle root; fetching them from peers");
        self.miss(size).map_err(disk)?;
        Err(NoProof::Missing)
    }

    fn path(&self, index: u64, size: u64) -> io::Result<(Hash, Proof)> {
        let mut blocks = lock(&self.blocks);
        while let Some(next) = blocks.next(size) {
            let root = self.root(&blocks, next)?;
            blocks.push(root);
        }
        let leaf = self.root(&blocks, index - 1..index)?;
        let proof = Proof::make(index, size, |range| self.root(&blocks, range))?;
        Ok((leaf, proof))
    }

    /// Over these leaves, counted from 0, whatever their number: those of whole blocks are not read, and of the others one piece at a time is in memory.
    fn root(&self, blocks: &Blocks, range: Range<u64>) -> io::Result<Hash> {
        let mut tree = blocks.over(&range);
        let mut next = range.start + tree.size();
        while next < range.end {
            let leaves = self.read(next + 1, range.end - next)?;
            if leaves.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            next += leaves.len() as u64;
            leaves.into_iter().for_each(|leaf| tree.push_leaf(leaf));
        }
        Ok(tree.root())
    }

    /// From `first` on up to `len`, as many as stand in one place and go into one piece.
    fn read(&self, first: u64, len: u64) -> io::Result<Vec<Hash>> {
        let mut len = len.min(PIECE_LEN);
        {
            let newest = lock(&self.newest);
            if !newest.leaves.is_empty() {
                if let Some(skip) = first.checked_sub(newest.first) {
                    let behind = newest.leaves.iter().skip(to_usize(skip));
                    return Ok(behind.take(to_usize(len)).copied().collect());
                }
                len = len.min(newest.first - first);
            }
        }
        let Some(file) = self.folder.read(FILE, place(first))? else {
            return Ok(Vec::new());
        };
        let mut bytes = Vec::new();
        file.take(len * LEAF_LEN).read_to_end(&mut bytes)?;
        let (leaves, _) = bytes.as_chunks::<32>();
        Ok(leaves.iter().copied().map(Hash).collect())
    }
}

/// Of an entry's leaf in the file.
fn place(index: u64) -> u64 {
    index.saturating_sub(1).saturating_mul(LEAF_LEN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merkle::tree::Tree;
    use crate::storage::folder::{Directory, Page};
    use std::sync::atomic::{AtomicU64, Ordering};
    use tempfile::TempDir;

    /// They are read in several pieces, from the file and then from memory.
    const IN_FILE: u64 = 2 * PIECE_LEN + 2;
    const SIZE: u64 = IN_FILE + PIECE_LEN + 3;

    fn open(dir: &Path) -> Leaves {
        Leaves::within(Arc::new(Directory(dir.to_owned())), dir)
    }

    fn grown(dir: &Path) -> (Leaves, Tree) {
        let (leaves, mut tree) = (open(dir), Tree::default());
        for index in 1..=SIZE {
            tree.push(&[&index.to_be_bytes()]);
            leaves.push(index, tree.last());
            if [5_000, IN_FILE].contains(&index) {
                leaves.flush().unwrap();
            }
        }
        (leaves, tree)
    }

    #[test]
    fn any_entry_is_proven_from_the_file_and_from_memory_and_after_a_restart() {
        let dir = TempDir::new().unwrap();
        let (leaves, tree) = grown(dir.path());
        let root = tree.root();
        for index in [1, PIECE_LEN + 1, IN_FILE, IN_FILE + 1, SIZE] {
            let proof = leaves.prove(index, SIZE, root).unwrap();
            assert_eq!((proof.index, proof.size), (index, SIZE));
        }
        for index in [0, SIZE + 1, u64::MAX] {
            let applied = SIZE;
            let refused = Err(NoProof::NotApplied { index, applied });
            assert_eq!(leaves.prove(index, SIZE, root), refused);
        }
        leaves.flush().unwrap();
        let again = open(dir.path());
        assert!(again.prove(7, SIZE, root).is_ok());
        // after a restart the newest entries are applied once more
        again.push(SIZE, tree.last());
        assert!(again.prove(SIZE, SIZE, root).is_ok());
        again.flush().unwrap();
        assert!(again.prove(SIZE, SIZE, root).is_ok());
    }

    #[test]
    fn between_two_snapshots_whole_pieces_go_to_the_file_and_prove_as_before() {
        let dir = TempDir::new().unwrap();
        let (leaves, mut tree) = (open(dir.path()), Tree::default());
        let (mut put, mut most) = (0, 0);
        for index in 1..=SIZE {
            tree.push(&[&index.to_be_bytes()]);
            leaves.push(index, tree.last());
            if leaves.has_a_piece() {
                leaves.put_away().unwrap();
                put += 1;
            }
            most = most.max(lock(&leaves.newest).leaves.len() as u64);
        }
        assert_eq!((put, most), (SIZE / PIECE_LEN, PIECE_LEN - 1));
        for index in [1, PIECE_LEN, PIECE_LEN + 1, SIZE] {
            assert!(leaves.prove(index, SIZE, tree.root()).is_ok(), "{index}");
        }
        leaves.flush().unwrap();
        let again = open(dir.path());
        assert!(again.prove(1, SIZE, tree.root()).is_ok());
    }

    #[test]
    fn a_file_that_is_damaged_or_cut_proves_nothing_and_is_marked_until_it_is_whole() {
        let dir = TempDir::new().unwrap();
        let (leaves, tree) = grown(dir.path());
        leaves.flush().unwrap();
        let file = dir.path().join(FILE);
        let whole = std::fs::read(&file).unwrap();
        let mut damaged = whole.clone();
        damaged[whole.len() / 2] ^= 1;
        for bytes in [&damaged[..], &whole[..whole.len() - 1]] {
            std::fs::write(&file, bytes).unwrap();
            let root = tree.root();
            assert_eq!(leaves.prove(1, SIZE, root), Err(NoProof::Missing));
            assert!(
                leaves.give(1, PIECE_LEN).unwrap().is_empty(),
                "nobody is misled"
            );
            std::fs::write(&file, &whole).unwrap();
            let again = open(dir.path());
            assert_eq!(again.prove(1, SIZE, root), Err(NoProof::Missing));
            assert!(!leaves.complete(SIZE - 1).unwrap(), "one may be missing");
            assert!(leaves.complete(SIZE).unwrap());
            assert!(leaves.prove(1, SIZE, root).is_ok());
            assert!(open(dir.path()).prove(1, SIZE, root).is_ok());
        }
    }

    /// Counts the bytes that are read.
    struct Metered(Directory, Arc<AtomicU64>);

    struct Counted(Box<dyn Read>, Arc<AtomicU64>);

    impl Read for Counted {
        fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
            let len = self.0.read(bytes)?;
            self.1.fetch_add(len as u64, Ordering::Relaxed);
            Ok(len)
        }
    }

    impl Folder for Metered {
        fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>> {
            let Some(file) = self.0.read(name, from)? else {
                return Ok(None);
            };
            Ok(Some(Box::new(Counted(file, Arc::clone(&self.1)))))
        }

        fn open(&self, name: &str) -> io::Result<Box<dyn Page>> {
            self.0.open(name)
        }

        fn rename(&self, from: &str, to: &str) -> io::Result<()> {
            self.0.rename(from, to)
        }

        fn remove(&self, name: &str) -> io::Result<()> {
            self.0.remove(name)
        }

        fn sync(&self) -> io::Result<()> {
            self.0.sync()
        }
    }

    #[test]
    fn a_proof_after_the_first_reads_its_own_block_and_the_last_one() {
        const TWO_BLOCKS: u64 = 2 * 1_024 * LEAF_LEN;
        let dir = TempDir::new().unwrap();
        let (leaves, tree) = grown(dir.path());
        leaves.flush().unwrap();
        let read = Arc::<AtomicU64>::default();
        let metered = Metered(Directory(dir.path().to_owned()), Arc::clone(&read));
        let leaves = Leaves::within(Arc::new(metered), dir.path());
        assert!(leaves.prove(1, SIZE, tree.root()).is_ok());
        for index in [1, PIECE_LEN + 1, IN_FILE, SIZE] {
            read.store(0, Ordering::Relaxed);
            assert!(leaves.prove(index, SIZE, tree.root()).is_ok());
            let read = read.load(Ordering::Relaxed);
            assert!(read <= TWO_BLOCKS, "{read} bytes for entry {index}");
        }
        // and in the log as it was before
        let mut tree = Tree::default();
        for size in 1..SIZE {
            tree.push(&[&size.to_be_bytes()]);
            if [1, 1_023, 1_024, 1_025, 3_072, SIZE - 1].contains(&size) {
                for index in [1, size / 2 + 1, size] {
                    let proven = leaves.prove(index, size, tree.root());
                    assert!(proven.is_ok(), "entry {index} of {size}: {proven:?}");
                }
            }
        }
    }
}
