//! The store of operations, fed by a bare state and run on disks that are small, full, hung or edited.

use super::chunk::{Chunk, Query, entries};
use super::error::OperationError;
use super::recent::ENTRIES_MAX;
use super::recorder::{OperationId, Recorded};
use super::segments::{FILES_MAX, RESERVE_BYTES, Segments};
use super::store::{Operations, QUEUE_BYTES_MAX, Trusted};
use crate::merkle::leaves::Leaves;
use crate::storage::folder::{Directory, Folder, Page};
use crate::tests::genesis;
use crate::{Context, FeatureLevel, Payload, Proposal, State, StateMachine};
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use synod_proof::merkle::Proof;
use synod_proof::{EntryLeaf, Inclusion, KvChange, KvOperation, Operation, Series, operation_leaf};
use synod_wire::{Address, Hash};
use tempfile::TempDir;

const SERIES: Series = Series::Revisions(None);

fn operation(revision: u64, key_len: usize) -> Operation {
    let (deleted, key, end) = (1, vec![b'k'; key_len], Vec::new());
    Operation::Kv(KvOperation {
        app: None,
        revision,
        changes: vec![KvChange::Delete { deleted, key, end }],
    })
}

/// A command is a number of operations to record, and the length of their keys.
#[derive(Default)]
struct Revisions(u64);

impl StateMachine for Revisions {
    const NAME: &'static str = "revisions";
    const TAG: u8 = 200;
    type Command = (u64, usize);
    type Response = ();
    type Snapshot = u64;

    fn apply(&mut self, context: &mut Context, (count, key_len): (u64, usize)) {
        for position in 1..=count {
            self.0 += 1;
            let id = context.record(&operation(self.0, key_len));
            assert_eq!(id, OperationId::new(context.index(), position));
        }
    }

    fn snapshot(&self) -> u64 {
        self.0
    }

    fn restore(snapshot: u64) -> Result<Self, &'static str> {
        Ok(Self(snapshot))
    }
}

struct Disk {
    dir: TempDir,
    free_bytes: AtomicU64,
    /// Writes hang while a test holds this lock.
    hung: RwLock<()>,
}

impl Disk {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            dir: TempDir::new().unwrap(),
            free_bytes: AtomicU64::new(u64::MAX),
            hung: RwLock::default(),
        })
    }

    fn real(&self) -> Directory {
        Directory(self.dir.path().to_owned())
    }

    fn file_lens(&self) -> Vec<u64> {
        let files = std::fs::read_dir(self.dir.path()).unwrap();
        let len = |file: io::Result<std::fs::DirEntry>| file.unwrap().metadata().unwrap().len();
        files.map(len).collect()
    }
}

impl Folder for Disk {
    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>> {
        self.real().read(name, from)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Page>> {
        drop(self.hung.read().unwrap());
        self.real().open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.real().rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.real().remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        unreachable!("operations are never synced")
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.free_bytes.load(Ordering::Relaxed))
    }
}

struct Node {
    state: State,
    disk: Arc<Disk>,
    leaves: Leaves,
    store: Arc<Operations>,
    /// The root at each size.
    roots: Vec<Hash>,
}

fn raise() -> Payload {
    let raise = Proposal::raise(FeatureLevel::V2);
    raise.stamp::<Revisions>(0).unwrap()
}

impl Node {
    /// A log of two entries: Genesis and `raise`.
    fn new(disk: &Arc<Disk>, raise: &Payload) -> Self {
        let mut node = Self {
            state: State::default().with::<Revisions>(),
            disk: Arc::clone(disk),
            leaves: Leaves::within(disk.clone(), disk.dir.path()),
            store: Operations::within(disk.clone()),
            roots: vec![Hash::ZERO],
        };
        let genesis = Proposal::Control(genesis(1 << 20));
        assert!(
            node.apply(&genesis.stamp::<Revisions>(0).unwrap())
                .is_none()
        );
        assert!(node.apply(raise).is_none());
        node
    }

    fn size(&self) -> u64 {
        self.state.log.applied_index
    }

    fn apply(&mut self, payload: &Payload) -> Option<Recorded> {
        let index = self.size() + 1;
        self.state.apply(index, payload).unwrap();
        self.leaves.push(index, self.state.log.tree.last());
        self.roots.push(self.state.log.tree.root());
        self.state.recorder.take()
    }

    fn record(&mut self, count: u64, key_len: usize) -> Recorded {
        let payload = Proposal::Command((count, key_len)).stamp::<Revisions>(self.size());
        self.apply(&payload.unwrap()).unwrap()
    }

    /// Returns the entry's index.
    fn write(&mut self, count: u64, key_len: usize) -> u64 {
        let recorded = self.record(count, key_len);
        self.store.push(recorded);
        self.size()
    }

    async fn flush(&self) {
        self.store.flush();
        self.store.idle().await;
    }

    /// Forgets what is only in the store's memory.
    fn reopen(&mut self) {
        self.store = Operations::within(self.disk.clone());
    }

    fn trusted(&self) -> Trusted<'_> {
        Trusted {
            secret: self.state.log.salt_secret,
            size: self.size(),
            root: self.state.log.tree.root(),
            leaves: &self.leaves,
        }
    }

    #[track_caller]
    fn verify(&self, (operation, it): &(Operation, Inclusion), size: u64) {
        let climb = |index, size, path: &[Hash], leaf| {
            let path = path.to_vec();
            Proof { index, size, path }.root(leaf).unwrap()
        };
        let leaf = operation_leaf(&it.salt, &operation.encode());
        let entry = EntryLeaf {
            index: it.index,
            time_ms: it.time_ms,
            operations: it.operations,
            entry_hash: it.entry_hash,
            operations_root: climb(it.position, it.operations, &it.operation_path, leaf),
        };
        let root = climb(it.index, size, &it.entry_path, entry.hash());
        assert_eq!(root, self.roots[usize::try_from(size).unwrap()]);
    }

    /// Finds a revision outside the recent entries, and proves it.
    fn stored(&self, revision: u64) -> Result<Operation, OperationError> {
        let (id, _) = self.store.find(SERIES, revision, &self.trusted())?;
        let proved = self.store.prove(id, self.size(), &self.trusted())?;
        self.verify(&proved, self.size());
        Ok(proved.0)
    }
}

#[tokio::test]
async fn memory_and_disk_give_the_same_proof_of_every_operation_at_every_size() {
    let mut node = Node::new(&Disk::new(), &raise());
    let counts = [1, 2, 0, 3, 7, 8, 0, 0, 9, 1, 1, 5, 17, 1, 1, 2];
    let written = counts.map(|count| (node.write(count, 1), count));
    node.flush().await;
    let (mut revision, mut salts) = (0, BTreeSet::new());
    for (index, count) in written {
        for id in (1..=count).map(|position| OperationId::new(index, position)) {
            revision += 1;
            let found = Some((id, revision));
            assert_eq!(node.store.recent.find(SERIES, revision), found);
            let stored = node.store.find(SERIES, revision, &node.trusted());
            assert_eq!(stored.ok(), found);
            for size in (index..=node.size()).flat_map(|size| [size, size]) {
                let proved = node.store.recent.prove(id, size).unwrap().unwrap();
                node.verify(&proved, size);
                assert_eq!(proved.0, operation(revision, 1));
                salts.insert(proved.1.salt.0);
                assert_eq!(node.store.prove(id, size, &node.trusted()), Ok(proved));
            }
        }
        for position in [0, count + 1, u64::MAX] {
            let proved = node
                .store
                .recent
                .prove(OperationId::new(index, position), index);
            assert_eq!(proved, Some(Err(OperationError::NoSuchOperation)));
        }
    }
    assert_eq!(salts.len() as u64, revision);
    let other = Series::Revisions(Some(Address([1; 20])));
    assert_eq!(node.store.recent.find(other, 1), None);
    let stored = node.store.find(other, 1, &node.trusted());
    assert_eq!(stored, Err(OperationError::NotKept));
}

#[test]
fn salts_depend_on_the_secret_and_on_the_entry_and_the_secret_is_never_printed() {
    let (disk, shared) = (Disk::new(), raise());
    let salt = |raise: &Payload, count| {
        let mut node = Node::new(&disk, raise);
        let id = OperationId::new(node.write(count, 1), 1);
        let (_, inclusion) = node.store.recent.prove(id, id.index).unwrap().unwrap();
        (inclusion.salt, inclusion.entry_hash)
    };
    let first = salt(&shared, 1);
    assert_eq!(salt(&shared, 1), first);
    for other in [salt(&raise(), 1), salt(&shared, 2)] {
        assert!(other.0 != first.0 && other.1 != first.1);
    }
    let mut node = Node::new(&disk, &shared);
    let secret = node.state.log.salt_secret;
    node.apply(&raise());
    assert_eq!(node.state.log.salt_secret, secret, "a repeated raise");
    let printed = format!("{:?} {shared:?}", node.state.log);
    let decimal = format!("{:?}", secret.0);
    assert!(!printed.contains(decimal.trim_matches(['[', ']'])));
    assert!(!printed.contains(&Hash(secret.0).to_string()[2..]));
}

#[tokio::test]
async fn memory_keeps_a_bounded_window() {
    let mut node = Node::new(&Disk::new(), &raise());
    let is_recent = |node: &Node, index| {
        let id = OperationId::new(index, 1);
        node.store.recent.prove(id, node.size()).is_some()
    };
    let first = node.write(1, 1);
    (0..ENTRIES_MAX).for_each(|_| _ = node.write(1, 1));
    assert!(!is_recent(&node, first) && is_recent(&node, first + 1));
    assert_eq!(node.stored(1), Ok(operation(1, 1)), "from the open chunk");
    let large = node.write(3, 1 << 20);
    assert!(!is_recent(&node, large - 1) && is_recent(&node, large));
    // A received snapshot skips entries.
    node.write(1, 1);
    node.record(1, 1);
    let after = node.write(1, 1);
    assert!(!is_recent(&node, after - 2) && !is_recent(&node, after - 1));
    assert!(is_recent(&node, after));
    node.flush().await;
}

#[tokio::test]
async fn no_edit_or_cut_of_a_file_yields_a_false_operation() {
    let disk = Disk::new();
    let mut node = Node::new(&disk, &raise());
    for count in [2, 1] {
        node.write(count, 1);
        node.flush().await;
    }
    let path = disk.dir.path().join("operations.0");
    let whole = std::fs::read(&path).unwrap();
    let mut check = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        node.reopen();
        [1, 2, 3].map(|revision| {
            let found = node.stored(revision);
            found.map(|found| assert_eq!(found, operation(revision, 1)))
        })
    };
    let (lost, damaged) = (OperationError::NotKept, OperationError::Damaged);
    for at in 0..whole.len() {
        assert_eq!(check(&whole[..at])[2], Err(lost.clone()), "cut at {at}");
        let mut edited = whole.clone();
        edited[at] ^= 1;
        for why in check(&edited).into_iter().filter_map(Result::err) {
            assert!(why == lost || why == damaged, "byte {at}: {why}");
        }
    }
    let torn = &whole[..whole.len() - 1];
    assert_eq!(check(torn), [Ok(()), Ok(()), Err(lost)]);
    // The last operation ends with its key and the length of an empty range end.
    let mut edited = whole.clone();
    edited[whole.len() - 5] = b'x';
    assert_eq!(check(&edited), [Ok(()), Ok(()), Err(damaged)]);

    assert!(check(torn)[2].is_err());
    node.write(1, 1);
    node.flush().await;
    node.reopen();
    let kept = [1, 2, 3, 4].map(|revision| node.stored(revision).is_ok());
    assert_eq!(kept, [true, true, false, true], "appended after the tear");
}

#[tokio::test]
async fn a_replay_stores_nothing_twice_and_a_rewind_replaces_the_lost_entries() {
    let (disk, raise) = (Disk::new(), raise());
    let run = async |key_lens: &[usize]| {
        let mut node = Node::new(&disk, &raise);
        // The snapshot covers the first entry, so only the first run stores it.
        let first = node.record(1, 1);
        if disk.file_lens().is_empty() {
            node.store.push(first);
            node.flush().await;
        }
        for key_len in key_lens {
            node.write(1, *key_len);
            node.flush().await;
        }
        node.reopen();
        node
    };
    run(&[1, 1, 1]).await;
    let lens = disk.file_lens();
    let node = run(&[1, 1, 1]).await;
    assert_eq!(disk.file_lens(), lens);
    assert!((1..=4).all(|revision| node.stored(revision).is_ok()));

    let mut node = run(&[]).await;
    node.record(1, 9);
    assert_eq!(node.stored(2), Err(OperationError::Damaged), "another log");
    let node = run(&[9]).await;
    assert_eq!(node.stored(1), Ok(operation(1, 1)));
    assert_eq!(node.stored(2), Ok(operation(2, 9)));
    assert_eq!(node.stored(3), Err(OperationError::NotKept));
}

fn chunk(node: &mut Node, key_len: usize) -> Chunk {
    let mut chunk = Chunk::default();
    chunk.push(&node.record(1, key_len));
    chunk
}

/// The revisions up to 100 that are in the files.
fn kept(segments: &mut Segments) -> Vec<u64> {
    let is_kept = |revision: &u64| {
        let body = segments.read(Query::Serial(SERIES, *revision)).unwrap();
        assert_eq!(segments.read(Query::Index(revision + 2)).unwrap(), body);
        let index = body.map(|body| entries(&body).next().unwrap().0.index);
        index
            .inspect(|index| assert_eq!(*index, revision + 2))
            .is_some()
    };
    (1..=100).filter(is_kept).collect()
}

#[test]
fn the_files_rotate_within_their_bound_and_give_way_on_a_full_disk() {
    const FILE_LEN: u64 = 1_000;
    let disk = Disk::new();
    let mut node = Node::new(&disk, &raise());
    let open = || Segments::new(disk.clone(), FILE_LEN);
    let mut segments = open();
    // Two of these fit into a file.
    for revision in 1..=50 {
        segments.append(&chunk(&mut node, 200)).unwrap();
        if revision % 7 == 0 {
            segments = open();
        }
    }
    let lens = disk.file_lens();
    assert!(lens.len() == FILES_MAX && lens.iter().all(|len| *len <= FILE_LEN));
    assert_eq!(kept(&mut open()), Vec::from_iter(19..=50));
    assert!(segments.append(&chunk(&mut node, 1_000)).is_err());
    assert_eq!(kept(&mut segments), Vec::from_iter(19..=50));

    disk.free_bytes.store(RESERVE_BYTES - 1, Ordering::Relaxed);
    (52..=99).for_each(|_| _ = segments.append(&chunk(&mut node, 200)));
    assert!(disk.file_lens().is_empty());
    disk.free_bytes.store(RESERVE_BYTES, Ordering::Relaxed);
    segments.append(&chunk(&mut node, 200)).unwrap();
    assert_eq!(kept(&mut open()), [100]);
}

#[tokio::test]
async fn a_hung_disk_blocks_no_entry_and_loses_only_what_overflows_the_queue() {
    const KEY_LEN: usize = 1 << 20;
    let queued = (QUEUE_BYTES_MAX / KEY_LEN) as u64;
    let disk = Disk::new();
    let mut node = Node::new(&disk, &raise());
    {
        let _hung = disk.hung.write().unwrap();
        (0..=queued).for_each(|_| _ = node.write(1, KEY_LEN));
        assert!(node.stored(queued).is_ok(), "from the queue");
        assert!(node.store.recent.find(SERIES, queued + 1).is_some());
    }
    node.flush().await;
    node.write(1, 1);
    node.flush().await;
    node.reopen();
    let kept = [1, queued, queued + 1, queued + 2].map(|it| node.stored(it).is_ok());
    assert_eq!(kept, [true, true, false, true]);
}
