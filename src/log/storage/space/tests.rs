//! A disk that the test can make full or slow.

use super::*;
use crate::format::types::Vote;
use crate::storage::LogStore;
use crate::storage::disk::{Disk, WriteOp};
use crate::tests::alone::{ME, SOON};
use crate::tests::{app::up, append, id, normal, owner};
use crate::util::to_usize;
use crate::{FeatureLevel, Proposal};
use redb::backends::InMemoryBackend;
use std::time::Instant;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

fn full() -> io::Error {
    ErrorKind::StorageFull.into()
}

#[derive(Debug, Default)]
struct Moods {
    /// There is no room for a header, not even in place of the old one.
    full: AtomicBool,
    /// Whoever reads waits.
    slow: AtomicBool,
    closed: AtomicBool,
}

#[derive(Debug, Default)]
struct Moody {
    bytes: InMemoryBackend,
    moods: Arc<Moods>,
}

impl StorageBackend for Moody {
    fn len(&self) -> io::Result<u64> {
        self.bytes.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let asked = Instant::now();
        while self.moods.slow.load(Ordering::Acquire) && asked.elapsed() < SOON {
            std::thread::sleep(Duration::from_millis(1));
        }
        StorageBackend::read(&self.bytes, offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.bytes.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.bytes.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if offset < PADDING.end && self.moods.full.load(Ordering::Acquire) {
            return Err(full());
        }
        StorageBackend::write(&self.bytes, offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.moods.closed.store(true, Ordering::Release);
        Ok(())
    }
}

/// A log that waits for room, and what its disk is like.
fn log(cache_bytes: usize) -> (LogStore, Arc<Moods>) {
    let disk = Moody::default();
    let moods = Arc::clone(&disk.moods);
    let (db, room) = on(disk, cache_bytes).unwrap();
    let path = Path::new("a moody disk").to_owned();
    let patient = Arc::clone(&room);
    let store = LogStore::with(|durable| Disk::on(db, room, path, &owner(ME), durable));
    patient.be_patient();
    (store.unwrap(), moods)
}

fn vote() -> Vote {
    crate::tests::vote(1, ME.0, false)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_that_finds_no_room_in_its_own_place_waits_too() {
    let (store, moods) = log(1 << 20);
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
async fn a_log_that_is_dropped_while_it_waits_for_room_lets_go_of_its_file() {
    let disk = Moody::default();
    let moods = Arc::clone(&disk.moods);
    let (db, room) = on(disk, 1 << 20).unwrap();
    let path = Path::new("a moody disk").to_owned();
    let opened = Disk::on(db, Arc::clone(&room), path, &owner(ME), |_| {});
    let (disk, _) = opened.unwrap();
    room.be_patient();
    moods.full.store(true, Ordering::Release);
    let (done, answer) = oneshot::channel();
    let (vote, done) = (vote(), Box::new(|result| drop(done.send(result))));
    disk.order(WriteOp::Vote(vote), done).await.unwrap();
    let waits = timeout(SOON, room.ends()).await;
    waits.expect("it does not wait");
    drop(disk);
    // at once: whoever opens it next must not find it locked
    let is_closed = moods.closed.load(Ordering::Acquire);
    assert!(is_closed, "the file is still open");
    assert!(answer.await.unwrap().is_err(), "nothing was written");
}

/// The test has one thread, as Raft may have one that is free.
#[tokio::test]
async fn whoever_reads_old_entries_from_a_slow_disk_keeps_nobody_else_waiting() {
    // nothing is cached
    let (store, moods) = log(0);
    // more than stay in memory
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
async fn what_finds_no_room_is_written_when_there_is_some_and_says_so_meanwhile() {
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
async fn whoever_closes_the_log_does_not_wait_for_room() {
    let room = Arc::<DiskSpace>::default();
    room.be_patient();
    let waiting = Arc::clone(&room);
    let writing = spawn_blocking(move || waiting.patiently(|| Err(full())));
    room.ends().await;
    room.give_up();
    let why = writing.await.unwrap().unwrap_err();
    assert_eq!(why.kind(), ErrorKind::StorageFull);
    assert!(room.full().is_some(), "the reason stays");
}

#[test]
fn what_waiting_does_not_mend_is_told_at_once() {
    let (room, mut tries) = (DiskSpace::default(), 0);
    room.be_patient();
    let done = room.patiently(|| {
        tries += 1;
        Err(io::Error::other("a broken sector"))
    });
    assert!(done.is_err());
    assert_eq!((tries, room.full()), (1, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_to_the_journal_waits_for_space_and_a_shutdown_does_not() {
    let (store, moods) = log(1 << 20);
    let raise = normal(id(1, 0), 0, Proposal::raise(FeatureLevel::V2));
    append(&store, vec![raise]).await.unwrap();
    moods.full.store(true, Ordering::Release);
    let writer = store.clone();
    let entries = vec![normal(id(1, 1), 0, up(1))];
    let writing = tokio::spawn(async move { append(&writer, entries).await });
    timeout(SOON, store.space().ends()).await.unwrap();
    assert!(!writing.is_finished());
    assert_eq!(*store.durable().borrow(), Some(id(1, 0)));
    moods.full.store(false, Ordering::Release);
    writing.await.unwrap().unwrap();
    assert_eq!(store.space().full(), None);

    // The shutdown cannot move the entry into the tables, so it has to stay in the journal.
    let file = store.space().file().unwrap();
    moods.full.store(true, Ordering::Release);
    store.space().give_up();
    store.close().await;
    let (disk, mut bytes) = (Moody::default(), vec![0; to_usize(file.len().unwrap())]);
    file.read(0, &mut bytes).unwrap();
    disk.bytes.set_len(bytes.len() as u64).unwrap();
    StorageBackend::write(&disk.bytes, 0, &bytes).unwrap();
    let (db, space) = on(disk, 1 << 20).unwrap();
    let path = Path::new("a copy").to_owned();
    let store = LogStore::with(|durable| Disk::on(db, space, path, &owner(ME), durable));
    assert_eq!(store.unwrap().last(), Some(id(1, 1)));
}

#[test]
fn redb_cannot_write_to_the_journal() {
    let (file, space) = (Arc::new(InMemoryBackend::new()), Arc::default());
    let backend = Patient { file, space };
    backend.set_len(2 * PADDING.end).unwrap();
    let writes = |offset| backend.write(offset, &[1, 1]).is_ok();
    assert!(writes(PADDING.start - 2) && writes(PADDING.end));
    assert!(!writes(PADDING.start - 1) && !writes(PADDING.end - 1));
}
