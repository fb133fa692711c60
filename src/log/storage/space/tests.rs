//! A disk that is full, or slow, when the test wants it.

use super::*;
use crate::alone::{CLUSTER, ME, SOON};
use crate::disk::{Disk, Order};
use crate::entry::{Add, Body, Entry};
use crate::raft::{LogId, RaftEntry, Types, Vote};
use crate::store::Store;
use openraft::RaftLogReader;
use openraft::entry::RaftEntry as _;
use openraft::impls::leader_id_std::LeaderId;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt as _;
use redb::backends::InMemoryBackend;
use std::time::Instant;
use synod_wire::Address;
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
        if offset == 0 && self.moods.full.load(Ordering::Acquire) {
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
fn log(cache_bytes: usize) -> (Store, Arc<Moods>) {
    let disk = Moody::default();
    let moods = Arc::clone(&disk.moods);
    let (db, room) = on(disk, cache_bytes).unwrap();
    let path = Path::new("a moody disk").to_owned();
    let patient = Arc::clone(&room);
    let store = Store::with(|durable| Disk::on(db, room, path, CLUSTER, ME, durable));
    patient.be_patient();
    (store.unwrap(), moods)
}

fn vote() -> Vote {
    let (term, voted_for, committed) = (1, ME.0, false);
    let leader_id = LeaderId { term, voted_for };
    Vote {
        leader_id,
        committed,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_that_finds_no_room_in_its_own_place_waits_too() {
    let (mut store, moods) = log(1 << 20);
    moods.full.store(true, Ordering::Release);
    let mut voter = store.clone();
    let voting = tokio::spawn(async move { voter.save_vote(&vote()).await });
    let waits = timeout(SOON, store.room().ends()).await;
    assert_eq!(waits.expect("it does not wait"), full().to_string());
    assert!(!voting.is_finished());
    moods.full.store(false, Ordering::Release);
    voting.await.unwrap().unwrap();
    assert_eq!(store.read_vote().await.unwrap(), Some(vote()));
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_dropped_while_it_waits_for_room_lets_go_of_its_file() {
    let disk = Moody::default();
    let moods = Arc::clone(&disk.moods);
    let (db, room) = on(disk, 1 << 20).unwrap();
    let path = Path::new("a moody disk").to_owned();
    let opened = Disk::on(db, Arc::clone(&room), path, CLUSTER, ME, |_| {});
    let (disk, _) = opened.unwrap();
    room.be_patient();
    moods.full.store(true, Ordering::Release);
    let (done, answer) = oneshot::channel();
    let vote = vote();
    disk.order(Order::Vote { vote, done }).await.unwrap();
    let waits = timeout(SOON, room.ends()).await;
    waits.expect("it does not wait");
    drop(disk);
    // at once: whoever opens it next must not find it locked
    let is_closed = moods.closed.load(Ordering::Acquire);
    assert!(is_closed, "the file is still open");
    assert!(answer.await.unwrap().is_err(), "nothing was written");
}

/// The test has one thread, as the engine may have one that is free.
#[tokio::test]
async fn whoever_reads_old_entries_from_a_slow_disk_keeps_nobody_else_waiting() {
    // nothing is cached
    let (mut store, moods) = log(0);
    let entry = |index| {
        let leader_id = 1.into();
        let body = Body::Increment {
            leader: Address([1; 20]),
            adds: vec![Add::ONE],
        };
        let entry = Entry { time_ms: 1, body };
        RaftEntry::new_normal(LogId { leader_id, index }, entry)
    };
    // more than stay in memory
    let entries: Vec<RaftEntry> = (0..1_100).map(entry).collect();
    let (done, flushed) = Types::oneshot();
    let appended = store.append(entries, IOFlushed::signal(done)).await;
    appended.unwrap();
    flushed.await.unwrap().unwrap();
    moods.slow.store(true, Ordering::Release);
    let asked = Instant::now();
    let somebody_else = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        moods.slow.store(false, Ordering::Release);
    };
    let (found, ()) = futures_util::join!(store.try_get_log_entries(0..5), somebody_else);
    assert_eq!(found.unwrap().len(), 5);
    let waited = asked.elapsed();
    assert!(waited < SOON, "somebody else waited for {waited:?}");
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_finds_no_room_is_written_when_there_is_some_and_says_so_meanwhile() {
    let (room, grown) = (Arc::<Room>::default(), Arc::<AtomicBool>::default());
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
    let room = Arc::<Room>::default();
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
    let (room, mut tries) = (Room::default(), 0);
    room.be_patient();
    let done = room.patiently(|| {
        tries += 1;
        Err(io::Error::other("a broken sector"))
    });
    assert!(done.is_err());
    assert_eq!((tries, room.full()), (1, None));
}
