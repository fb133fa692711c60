//! A mounted volume with guard's threads, on a cluster in memory.

use crate::commit_on::CommitOn;
use crate::{Mount, Served, Target, create_root};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};
use synod_volume::{
    Access, Answer, Backups, Bucket, Change, Cluster, Entry, Epoch, Error, Follower, History, Keys,
    NoBucket, ObjectId, PackId, Permission, Ports, ROOT, Reading, Retention, Room, RootId, Rules,
    Settings, Tree, Volume, VolumeId, Write, Writer, upkeep,
};
use tempfile::TempDir;
use zeroize::Zeroizing;

const QUOTA_BYTES: u64 = 4 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A child process of one test would close the files of another.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

#[derive(Default)]
struct Memory {
    stored: Mutex<Stored>,
    /// Writes wait while a test holds it.
    gate: Mutex<()>,
    random: AtomicU64,
    has_bucket: bool,
    roots: Mutex<BTreeMap<RootId, Bytes>>,
    packs: Mutex<BTreeMap<PackId, Bytes>>,
}

#[derive(Default)]
struct Stored {
    counter: Option<Entry>,
    objects: BTreeMap<Bytes, Bytes>,
    reserved_bytes: u64,
}

impl Cluster for Memory {
    fn read(&self) -> Result<Reading, Error> {
        let counter = self.stored.lock().unwrap().counter.clone();
        Ok(Reading {
            counter,
            history: History::default(),
            index: 0,
            time_s: 0,
        })
    }

    fn write(&self, write: &Write) -> Result<Answer, Error> {
        drop(self.gate.lock());
        let mut stored = self.stored.lock().unwrap();
        assert_eq!(stored.counter.as_ref(), write.last);
        stored.counter = Some(Entry {
            value: write.last.map_or(0, |it| it.value + 1),
            digest: write.digest,
            note: write.note.to_vec(),
            written: write.history,
            is_authentic: true,
        });
        stored
            .objects
            .retain(|name, _| !write.changes.deletes.iter().any(|it| it.contains(name)));
        stored.objects.extend(write.changes.puts.iter().cloned());
        stored.reserved_bytes = write.changes.reserve_bytes.unwrap_or(stored.reserved_bytes);
        let room = Room {
            reserved_bytes: stored.reserved_bytes,
            available_bytes: QUOTA_BYTES,
        };
        drop(stored);
        Ok(Answer {
            reading: self.read()?,
            is_full: false,
            room,
        })
    }

    fn anchor(&self, _: u64, _: History) -> Result<(), Error> {
        Ok(())
    }

    fn has_anchors(&self) -> Result<bool, Error> {
        Ok(false)
    }

    fn backups(&self) -> Result<Backups, Error> {
        Ok(Backups::Unknown)
    }

    fn list(&self) -> Result<BTreeMap<Bytes, u64>, Error> {
        let objects = &self.stored.lock().unwrap().objects;
        Ok(objects
            .iter()
            .map(|(name, it)| (name.clone(), it.len() as u64))
            .collect())
    }

    fn get(&self, names: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let objects = &self.stored.lock().unwrap().objects;
        Ok(names
            .iter()
            .filter_map(|it| Some((it.clone(), objects.get(it)?.clone())))
            .collect())
    }

    fn nodes(&self) -> usize {
        1
    }

    fn next_node(&self) {}
}

/// A bucket without a cache.
impl Bucket for Memory {
    fn cached(&self, _: PackId, _: Range<u64>) -> Option<Bytes> {
        None
    }

    fn fetch(&self, id: PackId, len: u64, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let range = range.start as usize..range.end as usize;
        Ok(self.download(id, len)?.map(|it| it.slice(range)))
    }

    fn prefetch(&self, _: &[(PackId, u64)]) {}

    fn download(&self, id: PackId, _: u64) -> Result<Option<Bytes>, Error> {
        Ok(self.packs.lock().unwrap().get(&id).cloned())
    }

    fn store(&self, id: PackId, pack: Bytes) -> Result<(), Error> {
        self.packs.lock().unwrap().insert(id, pack);
        Ok(())
    }

    fn list(&self, _: VolumeId) -> Result<BTreeMap<PackId, u64>, Error> {
        let packs = self.packs.lock().unwrap();
        Ok(packs
            .iter()
            .map(|(id, it)| (*id, it.len() as u64))
            .collect())
    }

    fn roots(&self, _: Option<VolumeId>) -> Result<BTreeSet<RootId>, Error> {
        Ok(self.roots.lock().unwrap().keys().copied().collect())
    }

    fn read_root(&self, id: RootId) -> Result<Option<Bytes>, Error> {
        Ok(self.roots.lock().unwrap().get(&id).cloned())
    }

    fn store_root(&self, id: RootId, root: Bytes) -> Result<(), Error> {
        self.roots.lock().unwrap().insert(id, root);
        Ok(())
    }

    fn delete(&self, _: ObjectId) -> Result<bool, Error> {
        Ok(false)
    }
}

impl Keys for Memory {
    fn epoch(&self) -> Epoch {
        Epoch::default()
    }

    fn secret(&self, _: Epoch) -> Result<Zeroizing<[u8; 32]>, Error> {
        Ok([7; 32].into())
    }

    fn now_s(&self) -> u64 {
        0
    }

    fn random(&self) -> [u8; 32] {
        let next = self.random.fetch_add(1, Ordering::Relaxed) + 1;
        [next.to_le_bytes(); 4].as_flattened().try_into().unwrap()
    }
}

impl Target for (Writer, RefCell<Volume>) {
    fn tree(&mut self) -> &Tree {
        self.1.get_mut().tree()
    }

    fn submit(&mut self, changes: Vec<Change>) -> io::Result<()> {
        upkeep::fill(&mut self.0, &self.1, &changes).map_err(io::Error::other)
    }
}

fn ports(memory: &Arc<Memory>) -> Ports {
    Ports {
        cluster: memory.clone(),
        bucket: memory.clone(),
        keys: memory.clone(),
    }
}

fn follower(memory: &Arc<Memory>) -> (Follower, Reading) {
    let ports = ports(memory);
    let retention = Retention {
        interval_s: 3_600,
        recent: 0,
        daily: 0,
        garbage_s: 0,
    };
    let follower = Follower::new(
        ports,
        Rules::default(),
        Settings::new(memory.has_bucket, retention),
        None,
    );
    (follower, memory.read().unwrap())
}

/// Nothing ticks, so only requested commits happen.
pub(super) struct Lab {
    pub served: Arc<Served>,
    memory: Arc<Memory>,
    has_ended: Arc<AtomicBool>,
    _mount: Mount,
    dir: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl Lab {
    /// `None` if this machine cannot mount.
    pub(super) fn new(commit_on: CommitOn) -> Option<Self> {
        Self::mount(commit_on, Memory::default())
    }

    pub(super) fn with_bucket(commit_on: CommitOn) -> Option<Self> {
        let memory = Memory {
            has_bucket: true,
            ..Memory::default()
        };
        Self::mount(commit_on, memory)
    }

    fn mount(commit_on: CommitOn, memory: Memory) -> Option<Self> {
        let turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let (dir, memory) = (TempDir::new().unwrap(), Arc::new(memory));
        if let Err(why) = crate::mount::probe(dir.path()) {
            assert!(
                std::env::var_os("SYNOD_CI").is_none_or(|it| it.is_empty()),
                "{why}"
            );
            writeln!(io::stderr(), "SKIPPED served: {why}").unwrap();
            return None;
        }
        let (mut follower, reading) = follower(&memory);
        let mut target = follower.claim(&reading, Permission::Ordinary).unwrap();
        create_root(dir.path(), &mut target).unwrap();
        let (mut writer, volume) = target;
        upkeep::publish(&mut writer, &volume).unwrap();
        let ports = writer.ports().clone();
        let served = Served::new(volume.into_inner(), ports.bucket.clone(), commit_on, |_| {});
        let lab = Self {
            _mount: Mount::new(dir.path(), served.clone()).unwrap(),
            served,
            memory,
            has_ended: Arc::default(),
            dir,
            _turn: turn,
        };
        lab.repeat(Volume::wants_checkpoint, move |it| {
            upkeep::checkpoint(it, &ports).unwrap()
        });
        lab.repeat(Volume::wants_commit, move |it| {
            it.gather(Duration::from_millis(500), Duration::from_millis(500));
            writer.commit(it).unwrap();
        });
        Some(lab)
    }

    fn repeat(&self, is_due: fn(&Volume) -> bool, mut work: impl FnMut(&Served) + Send + 'static) {
        let (served, has_ended) = (self.served.clone(), self.has_ended.clone());
        thread::spawn(move || {
            while !has_ended.load(Ordering::Relaxed) {
                if served.wait(TIMEOUT, is_due) {
                    work(&served);
                }
            }
        });
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn file(&self, name: &str, contents: &[u8]) -> File {
        let mut file = File::create_new(self.path(name)).unwrap();
        file.write_all(contents).unwrap();
        file
    }

    /// No commit ends until the result is dropped.
    pub(super) fn pause(&self) -> MutexGuard<'_, ()> {
        self.memory.gate.lock().unwrap()
    }

    /// What a file would hold after a crash.
    pub(super) fn durable(&self, name: &str) -> Vec<u8> {
        let (mut follower, reading) = follower(&self.memory);
        let volume = follower.load(&reading).unwrap();
        let step = |ino, name: &str| volume.tree().lookup(ino, name.as_bytes());
        let ino = name.split('/').try_fold(ROOT, step).unwrap();
        volume.read(ino, 0, u64::MAX).run(&NoBucket).unwrap()
    }

    pub(super) fn packs(&self) -> MutexGuard<'_, BTreeMap<PackId, Bytes>> {
        self.memory.packs.lock().unwrap()
    }

    /// Writes and publishes the checkpoint that is due.
    pub(super) fn snapshot(&self) {
        let number = || self.served.with(|it| it.checkpoint_number());
        let before = number();
        upkeep::checkpoint(&*self.served, &ports(&self.memory)).unwrap();
        until(|| number() > before);
        upkeep::publish_root(&*self.served, &ports(&self.memory)).unwrap();
    }

    /// Moves all writes into the bucket, and empties the page cache. Returns the first new pack, which has the blocks.
    pub(super) fn checkpoint(&self) -> PackId {
        let old = self.packs().clone();
        self.snapshot();
        for entry in self.dir.path().read_dir().unwrap() {
            let file = File::open(entry.unwrap().path()).unwrap();
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
        let packs = self.packs();
        let new = packs.keys().filter(|it| !old.contains_key(it));
        *new.min_by_key(|it| u128::from_le_bytes(it.random)).unwrap()
    }

    pub(super) fn has_pending(&self) -> bool {
        self.served.with(|it| it.last() > it.committed())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
        self.served.stop();
    }
}

pub(super) fn until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        thread::sleep(Duration::from_millis(1));
    }
}
