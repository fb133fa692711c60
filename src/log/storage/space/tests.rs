//! A disk that the test can make full or slow.

use super::*;
use crate::format::types::Vote;
use crate::storage::LogStore;
use crate::storage::disk::{Disk, Options, WriteOp, rewrite_as_table};
use crate::storage::folder::{Directory, Folder, Page};
use crate::tests::alone::{ME, SOON};
use crate::tests::{app::up, append, id, normal, open_store, owner};
use crate::util::lock;
use std::sync::Mutex;
use std::time::Instant;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

fn full() -> io::Error {
    ErrorKind::StorageFull.into()
}

#[derive(Default)]
struct Moods {
    /// Every write fails for lack of space, even an overwrite.
    full: AtomicBool,
    /// There is no space for a new file.
    no_inodes: AtomicBool,
    /// The disk is full while this file has more than so many bytes.
    hog: Mutex<Option<(std::path::PathBuf, u64)>>,
    /// The disk reports no free space. Writes still succeed.
    reports_full: AtomicBool,
    /// Reads wait.
    slow: AtomicBool,
}

/// A directory, or one of its files.
struct Moody<T>(T, Arc<Moods>);

impl Folder for Moody<Directory> {
    fn open(&self, name: &str) -> io::Result<Box<dyn Page>> {
        if self.1.no_inodes.load(Ordering::Acquire) && !self.0.0.join(name).exists() {
            return Err(full());
        }
        Ok(Box::new(Moody(self.0.open(name)?, Arc::clone(&self.1))))
    }

    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn io::Read>>> {
        self.0.read(name, from)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.names()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.1.reports_full.load(Ordering::Acquire).then_some(0)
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

impl Page for Moody<Box<dyn Page>> {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn get(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let asked = Instant::now();
        while self.1.slow.load(Ordering::Acquire) && asked.elapsed() < SOON {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.0.get(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn put(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let hog = lock(&self.1.hog).clone();
        let is_hogged =
            hog.is_some_and(|(file, max)| file.metadata().is_ok_and(|it| it.len() > max));
        if is_hogged || self.1.full.load(Ordering::Acquire) {
            return Err(full());
        }
        self.0.put(offset, data)
    }
}

fn moody() -> (TempDir, Arc<dyn Folder>, Arc<Moods>) {
    let (dir, moods) = (TempDir::new().unwrap(), Arc::default());
    let folder = Moody(Directory(dir.path().to_owned()), Arc::clone(&moods));
    (dir, Arc::new(folder), moods)
}

/// A log that waits for disk space, and the controls of its disk.
fn log() -> (TempDir, LogStore, Arc<Moods>) {
    let (dir, folder, moods) = moody();
    let options = Options::DEFAULT;
    let store = LogStore::with(|it| Disk::within(folder, dir.path(), &owner(ME), options, it));
    let store = store.unwrap();
    store.space().be_patient();
    (dir, store, moods)
}

async fn append_at(store: LogStore, index: u64) -> io::Result<()> {
    append(&store, vec![normal(id(1, index), 0, up(1))]).await
}

fn vote() -> Vote {
    crate::tests::vote(1, ME.0, false)
}

#[tokio::test(flavor = "multi_thread")]
async fn overwriting_the_header_also_waits_for_space() {
    let (_dir, store, moods) = log();
    moods.full.store(true, Ordering::Release);
    let voter = store.clone();
    let voting = tokio::spawn(async move { voter.save_vote(vote()).await });
    let waits = timeout(SOON, store.space().ends()).await;
    assert_eq!(waits.expect("it does not wait"), full().to_string());
    assert!(!voting.is_finished());
    moods.full.store(false, Ordering::Release);
    voting.await.unwrap().unwrap();
    assert_eq!(store.vote(), Some(vote()));
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_a_log_that_waits_for_space_releases_its_file() {
    let (dir, folder, moods) = moody();
    let (disk, _) = Disk::within(folder, dir.path(), &owner(ME), Options::DEFAULT, |_| {}).unwrap();
    let room = Arc::clone(&disk.space);
    room.be_patient();
    moods.full.store(true, Ordering::Release);
    let (done, answer) = oneshot::channel();
    let (vote, done) = (vote(), Box::new(|result| drop(done.send(result))));
    disk.order(WriteOp::Vote(vote), done).await.unwrap();
    let waits = timeout(SOON, room.ends()).await;
    waits.expect("it does not wait");
    drop(disk);
    // The lock must be released at once, so that the next open succeeds.
    let is_closed = Arc::strong_count(&moods) == 1;
    assert!(is_closed, "the file is still open");
    assert!(answer.await.unwrap().is_err(), "nothing was written");
}

/// The test has one thread, because Raft may have only one free.
#[tokio::test]
async fn a_read_from_a_slow_disk_blocks_no_other_task() {
    let (_dir, store, moods) = log();
    // More entries than stay in memory.
    let entries = (0..1_100).map(|index| normal(id(1, index), 1, up(1)));
    append(&store, entries.collect()).await.unwrap();
    moods.slow.store(true, Ordering::Release);
    let asked = Instant::now();
    let somebody_else = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        moods.slow.store(false, Ordering::Release);
    };
    let (found, ()) = futures_util::join!(store.entries(0..5), somebody_else);
    assert_eq!(found.unwrap().len(), 5);
    let waited = asked.elapsed();
    assert!(waited < SOON, "somebody else waited for {waited:?}");
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_to_a_full_disk_is_reported_and_completes_once_there_is_space() {
    let (room, grown) = (Arc::<DiskSpace>::default(), Arc::<AtomicBool>::default());
    room.be_patient();
    let (waiting, there) = (Arc::clone(&room), Arc::clone(&grown));
    let writing = spawn_blocking(move || {
        waiting.patiently(|| match there.load(Ordering::Acquire) {
            true => Ok(()),
            false => Err(full()),
        })
    });
    assert_eq!(room.ends().await, full().to_string());
    assert!(!writing.is_finished());
    grown.store(true, Ordering::Release);
    writing.await.unwrap().unwrap();
    assert_eq!(room.full(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_the_log_does_not_wait_for_space() {
    let room = Arc::<DiskSpace>::default();
    room.be_patient();
    let waiting = Arc::clone(&room);
    let writing = spawn_blocking(move || waiting.patiently::<()>(|| Err(full())));
    room.ends().await;
    room.give_up();
    let why = writing.await.unwrap().unwrap_err();
    assert_eq!(why.kind(), ErrorKind::StorageFull);
    assert!(room.full().is_some(), "the reason stays");
}

#[test]
fn errors_that_waiting_cannot_fix_are_returned_at_once() {
    let (room, mut tries) = (DiskSpace::default(), 0);
    room.be_patient();
    let done = room.patiently::<()>(|| {
        tries += 1;
        Err(io::Error::other("a broken sector"))
    });
    assert!(done.is_err());
    assert_eq!((tries, room.full()), (1, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_segment_and_an_append_wait_for_space_and_a_shutdown_does_not() {
    let (dir, store, moods) = log();
    for (index, lack) in [(0, &moods.no_inodes), (1, &moods.full)] {
        let before = store.last();
        lack.store(true, Ordering::Release);
        let writing = tokio::spawn(append_at(store.clone(), index));
        timeout(SOON, store.space().ends()).await.unwrap();
        assert!(!writing.is_finished());
        assert_eq!(*store.durable().borrow(), before);
        lack.store(false, Ordering::Release);
        writing.await.unwrap().unwrap();
        assert_eq!(store.space().full(), None);
    }
    moods.full.store(true, Ordering::Release);
    store.space().give_up();
    store.close().await;
    assert_eq!(open_store(dir.path()).last(), Some(id(1, 1)));
}

#[tokio::test]
async fn the_log_goes_on_if_an_erasure_finds_no_space() {
    let (dir, store, moods) = log();
    append_at(store.clone(), 0).await.unwrap();
    append_at(store.clone(), 1).await.unwrap();
    moods.no_inodes.store(true, Ordering::Release);
    store.purge(id(1, 0)).await.unwrap();
    assert!(store.rewrite().await.is_err());
    append_at(store.clone(), 2).await.unwrap();
    store.close().await;
    let store = open_store(dir.path());
    store.rewrite().await.unwrap();
    assert_eq!(store.entries(0..9).await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_migration_without_space_leaves_only_the_table() {
    for is_reported in [true, false] {
        let (dir, store, moods) = log();
        let entries = Vec::from_iter((0..9).map(|index| normal(id(1, index), 0, up(1))));
        append(&store, entries.clone()).await.unwrap();
        store.close().await;
        let folder = Arc::new(Moody(Directory(dir.path().to_owned()), Arc::clone(&moods)));
        rewrite_as_table(folder.clone(), 0);
        moods.reports_full.store(is_reported, Ordering::Release);
        *lock(&moods.hog) = Some((dir.path().join("segment.00000001"), 0));
        let opened = Disk::within(
            folder.clone(),
            dir.path(),
            &owner(ME),
            Options::DEFAULT,
            |_| {},
        );
        let why = opened.err().unwrap();
        assert!(matches!(why, crate::OpenError::Disk { .. }), "{why}");
        assert_eq!(why.to_string().contains("Free some space"), is_reported);
        assert_eq!(folder.names().unwrap(), ["log.redb"]);
        assert_eq!(
            open_store(dir.path()).entries(0..99).await.unwrap(),
            entries
        );
    }
}
