//! Proofs from stored leaves, also after damage and after pruning.

use super::*;
use crate::storage::folder::{Directory, Page};
use std::io::Read;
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
    // A restart applies the newest entries again.
    again.push(SIZE, tree.last());
    assert!(again.prove(SIZE, SIZE, root).is_ok());
    again.flush().unwrap();
    assert!(again.prove(SIZE, SIZE, root).is_ok());
}

#[test]
fn leaves_move_to_the_file_between_snapshots_and_stay_provable() {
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
fn a_root_after_a_trusted_tree_needs_only_the_later_leaves() {
    let dir = TempDir::new().unwrap();
    let (leaves, mut trees) = (open(dir.path()), vec![Tree::default()]);
    for index in 1..=20_u64 {
        let mut tree = trees.last().unwrap().clone();
        tree.push(&[&index.to_be_bytes()]);
        leaves.push(index, if index == 5 { Hash::ZERO } else { tree.last() });
        trees.push(tree);
    }
    let root = |base: usize, at| leaves.root_after(trees[base].clone(), at, 20, trees[20].root());
    assert_eq!(root(5, 12), Some(trees[12].root()));
    assert_eq!([root(4, 12), root(5, 4), root(5, 21)], [None; 3]);
}

#[test]
fn a_damaged_or_truncated_file_gives_no_proofs_until_it_is_repaired() {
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

struct Counted(Box<dyn Page>, Arc<AtomicU64>);

impl Page for Counted {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn get(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        // The header is not counted.
        let is_leaves = bytes.len().is_multiple_of(size_of::<Hash>());
        self.1
            .fetch_add(u64::from(is_leaves) * bytes.len() as u64, Ordering::Relaxed);
        self.0.get(at, bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn put(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.put(at, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

impl Folder for Metered {
    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>> {
        self.0.read(name, from)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Page>> {
        Ok(Box::new(Counted(self.0.open(name)?, Arc::clone(&self.1))))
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
        assert!(
            (1..=TWO_BLOCKS).contains(&read),
            "{read} bytes for entry {index}"
        );
    }
    // Proofs also work against earlier roots.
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

/// Stores `size` leaves, and returns the root at each size.
fn stored(dir: &Path, size: u64) -> (Leaves, impl Fn(u64) -> Hash + use<>) {
    let (leaves, mut tree) = (open(dir), Tree::default());
    let mut roots = vec![tree.root()];
    for index in 1..=size {
        tree.push(&[&index.to_be_bytes()]);
        leaves.push(index, tree.last());
        roots.push(tree.root());
    }
    leaves.flush().unwrap();
    (leaves, move |size| roots[to_usize(size)])
}

#[test]
fn pruning_keeps_every_later_root_and_the_pinned_ones() {
    let dir = TempDir::new().unwrap();
    let (leaves, root) = stored(dir.path(), 40);
    let (before, pins) = (leaves.view().unwrap(), [3..6, 17..18]);
    for upto in 1..40 {
        leaves.prune(upto, 40, root(40), &pins).unwrap();
        let restarted = open(dir.path());
        for size in upto..=40 {
            assert_eq!(restarted.root_at(size, 40, root(40)), Ok(root(size)));
            assert_eq!(leaves.root_at(upto, size, root(size)), Ok(root(upto)));
        }
        for size in pins.iter().cloned().flatten() {
            assert_eq!(leaves.root_at(size, 40, root(40)), Ok(root(size)));
        }
        assert_eq!(leaves.give(upto, 1).unwrap(), []);
    }
    assert_eq!(leaves.root_at(10, 40, root(40)), Err(NoProof::Missing));
    assert_eq!(leaves.pruned(), 39, "a pruned leaf is not damage");
    assert!(std::fs::metadata(dir.path().join(FILE)).unwrap().len() < 7 * LEAF_LEN);
    assert_eq!(before.read(1, 99).unwrap().len(), 40);
}

#[test]
fn damage_is_detected_before_pruning_and_anywhere_in_a_pruned_file() {
    let dir = TempDir::new().unwrap();
    let ((leaves, root), file) = (stored(dir.path(), 8), dir.path().join(FILE));
    leaves.prune(5, 8, root(8), &[]).unwrap();
    let whole = std::fs::read(&file).unwrap();
    for at in (0..whole.len()).step_by(7) {
        let mut damaged = whole.clone();
        damaged[at] ^= 2;
        std::fs::write(&file, &damaged).unwrap();
        assert!(open(dir.path()).prune(7, 8, root(8), &[]).is_err(), "{at}");
        assert_eq!(std::fs::read(&file).unwrap(), damaged);
        std::fs::remove_file(dir.path().join(MARK)).unwrap();
    }
}

#[test]
fn a_start_removes_a_draft_and_a_file_of_a_longer_log() {
    let dir = TempDir::new().unwrap();
    let (leaves, root) = stored(dir.path(), 8);
    leaves.prune(5, 8, root(8), &[]).unwrap();
    std::fs::write(dir.path().join(DRAFT), [1]).unwrap();
    let exist = || [DRAFT, FILE, MARK].map(|name| dir.path().join(name).exists());
    leaves.check_at_start(5).unwrap();
    assert_eq!(exist(), [false, true, false]);
    leaves.check_at_start(4).unwrap();
    assert_eq!(exist(), [false, false, true]);
    assert!(leaves.has_room(1) && !leaves.has_room(1 << 58));
}
