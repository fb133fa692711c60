//! A cluster, a bucket and a guest agent in memory. Any call can end its copy, and its request can take effect later.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use synod_volume::*;
use zeroize::Zeroizing;

/// What the nodes' disks hold.
#[derive(Clone, Default)]
pub(crate) struct Disks {
    pub counter: Option<Entry>,
    pub objects: BTreeMap<Bytes, Bytes>,
    pub reserved_bytes: u64,
    pub history: History,
    pub index: u64,
    /// When a host copied them.
    pub time_s: u64,
}

struct Request {
    last: Option<(u64, [u8; 32])>,
    history: History,
    digest: [u8; 32],
    note: Vec<u8>,
    changes: ObjectChanges,
}

enum Delayed {
    Write(Request),
    Store(PackId, Bytes),
    Delete(PackId),
}

pub(crate) struct Platform {
    pub rng: StdRng,
    pub now_s: u64,
    pub disks: Disks,
    pub quota_bytes: u64,
    /// Earlier contents of the disks that a host can bring back. All contain the anchor.
    pub old_disks: Vec<Disks>,
    pub anchors_work: bool,
    /// With their times.
    pub backups: Vec<(u64, Disks)>,
    pub packs: BTreeMap<PackId, Bytes>,
    pub epoch: u8,
    pub min_epoch: u8,
    /// The chances, for each call.
    pub crashes: f64,
    pub bucket_lies: f64,
    /// Node 0 returns wrong objects.
    pub has_liar: bool,
    pub sent_bytes: u64,
    delayed: Vec<Delayed>,
}

impl Disks {
    pub(crate) fn stored_bytes(&self) -> u64 {
        let costs = self
            .objects
            .iter()
            .map(|(name, value)| name.len() + value.len() + 128);
        costs.sum::<usize>() as u64
    }

    fn reading(&mut self) -> Reading {
        self.index += 1;
        Reading {
            counter: self.counter.clone(),
            history: self.history,
            index: self.index,
        }
    }
}

impl Platform {
    pub(crate) fn new(seed: u64, quota_bytes: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            now_s: 1_000_000,
            disks: Disks::default(),
            quota_bytes,
            old_disks: Vec::new(),
            anchors_work: true,
            backups: Vec::new(),
            packs: BTreeMap::new(),
            epoch: 0,
            min_epoch: 0,
            crashes: 0.0,
            bucket_lies: 0.0,
            has_liar: false,
            sent_bytes: 0,
            delayed: Vec::new(),
        }
    }

    fn apply(&mut self, request: &Request) -> Answer {
        let (old, changes) = (&self.disks, &request.changes);
        let is_allowed = old.counter.as_ref().map(|it| (it.value, it.digest)) == request.last
            && old.history.recovery_term == request.history.recovery_term
            && old.history.cold_starts <= request.history.cold_starts;
        let (mut new, mut is_full) = (old.clone(), false);
        if is_allowed {
            new.objects
                .retain(|name, _| !changes.deletes.iter().any(|it| it.contains(name)));
            new.objects.extend(changes.puts.iter().cloned());
            let limit = self
                .quota_bytes
                .max(old.reserved_bytes)
                .max(old.stored_bytes());
            new.reserved_bytes = changes
                .reserve_bytes
                .unwrap_or(old.reserved_bytes)
                .min(limit);
            new.counter = Some(Entry {
                value: request.last.map_or(0, |(value, _)| value + 1),
                digest: request.digest,
                note: request.note.clone(),
                written: old.history,
                is_authentic: true,
            });
            is_full = new.stored_bytes() > limit;
            if !is_full {
                self.disks = new;
            }
        }
        Answer {
            reading: self.disks.reading(),
            is_full,
            room: Room {
                reserved_bytes: self.disks.reserved_bytes,
                available_bytes: self.quota_bytes,
            },
        }
    }

    /// A request of a dead copy arrives.
    pub(crate) fn deliver(&mut self) {
        if !self.delayed.is_empty() {
            let index = self.rng.random_range(0..self.delayed.len());
            match self.delayed.swap_remove(index) {
                Delayed::Write(request) => drop(self.apply(&request)),
                Delayed::Store(id, pack) => drop(self.packs.insert(id, pack)),
                Delayed::Delete(id) => drop(self.packs.remove(&id)),
            }
        }
    }

    /// All nodes start from these disks, and anchor at once.
    pub(crate) fn cold_start(&mut self, disks: Disks) {
        let History {
            recovery_term,
            cold_starts,
        } = self.disks.history;
        self.disks = Disks {
            history: History {
                recovery_term,
                cold_starts: cold_starts + 1,
            },
            ..disks
        };
        self.old_disks.clear();
    }

    fn survives(&mut self) -> Result<(), Error> {
        let crashes = self.rng.random_bool(self.crashes);
        if crashes { Err(Error::Stopped) } else { Ok(()) }
    }

    /// Another pack's bytes, changed bytes, or nothing.
    fn distort(&mut self, honest: Option<Bytes>, chance: f64) -> Option<Bytes> {
        if !self.rng.random_bool(chance) {
            return honest;
        }
        let mut bytes = honest?.to_vec();
        let at = self.rng.random_range(0..bytes.len());
        match self.rng.random_range(0..4) {
            0 => return None,
            1 => bytes[at] ^= 1,
            2 => bytes.truncate(at),
            _ => {
                let other = self.packs.values().nth(at % self.packs.len().max(1))?;
                return Some(other.slice(..bytes.len().min(other.len())));
            }
        }
        Some(bytes.into())
    }
}

#[derive(Clone)]
pub(crate) struct Shared(Arc<Mutex<Platform>>);

impl Shared {
    pub(crate) fn new(platform: Platform) -> Self {
        Self(Arc::new(Mutex::new(platform)))
    }

    pub(crate) fn get(&self) -> MutexGuard<'_, Platform> {
        self.0.lock().unwrap()
    }

    /// A machine with an empty cache.
    pub(crate) fn ports(&self) -> Ports {
        let machine = Arc::new(Machine {
            platform: self.clone(),
            epoch: self.get().epoch,
            node: Mutex::new(0),
            cache: Mutex::default(),
        });
        Ports {
            cluster: machine.clone(),
            bucket: machine.clone(),
            keys: machine,
        }
    }
}

struct Machine {
    platform: Shared,
    epoch: u8,
    node: Mutex<usize>,
    cache: Mutex<BTreeMap<PackId, Bytes>>,
}

impl Machine {
    fn platform(&self) -> Result<MutexGuard<'_, Platform>, Error> {
        let mut platform = self.platform.get();
        platform.survives().map(|()| platform)
    }

    /// Runs a request, unless the copy ends while it is on its way.
    fn send<T>(
        &self,
        request: Delayed,
        run: impl FnOnce(&mut Platform, Delayed) -> T,
    ) -> Result<T, Error> {
        let mut platform = self.platform()?;
        if let Err(why) = platform.survives() {
            platform.delayed.push(request);
            return Err(why);
        }
        let result = run(&mut platform, request);
        platform.survives().map(|()| result)
    }
}

impl Cluster for Machine {
    fn read(&self) -> Result<Reading, Error> {
        Ok(self.platform()?.disks.reading())
    }

    fn write(&self, write: &Write) -> Result<Answer, Error> {
        let changes = write.changes;
        let bytes: usize = changes.puts.iter().map(|(_, value)| value.len()).sum();
        assert!(bytes <= 1280 << 10 && changes.puts.len().max(changes.deletes.len()) <= 1024);
        assert!(write.note.len() <= 216);
        let request = Request {
            last: write.last.map(|it| (it.value, it.digest)),
            history: write.history,
            digest: write.digest,
            note: write.note.to_vec(),
            changes: changes.clone(),
        };
        self.send(Delayed::Write(request), |platform, request| {
            let Delayed::Write(request) = request else {
                unreachable!()
            };
            platform.sent_bytes += bytes as u64;
            platform.apply(&request)
        })
    }

    fn anchor(&self, _: u64, _: History) -> Result<(), Error> {
        let mut platform = self.platform()?;
        if platform.anchors_work {
            platform.old_disks.clear();
        }
        Ok(())
    }

    fn has_anchors(&self) -> Result<bool, Error> {
        self.platform().map(|_| true)
    }

    fn backup_times(&self) -> Result<Option<Vec<u64>>, Error> {
        let mut platform = self.platform()?;
        let is_known = platform.rng.random_bool(0.9);
        let times = platform.backups.iter().map(|(time_s, _)| *time_s);
        Ok(is_known.then(|| times.collect()))
    }

    fn list(&self) -> Result<BTreeMap<Bytes, u64>, Error> {
        let platform = self.platform()?;
        let objects = platform.disks.objects.iter();
        Ok(objects
            .map(|(name, value)| (name.clone(), value.len() as u64))
            .collect())
    }

    fn get(&self, names: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut platform = self.platform()?;
        let lies = platform.has_liar && *self.node.lock().unwrap() == 0;
        let get = |name: &Bytes| {
            let value = platform.disks.objects.get(name).cloned();
            Some((
                name.clone(),
                platform.distort(value, if lies { 0.2 } else { 0.0 })?,
            ))
        };
        Ok(names.iter().filter_map(get).collect())
    }

    fn nodes(&self) -> usize {
        3
    }

    fn next_node(&self) {
        let mut node = self.node.lock().unwrap();
        *node = (*node + 1) % 3;
    }
}

fn slice(pack: Option<&Bytes>, range: Range<u64>) -> Option<Bytes> {
    let pack = pack.filter(|it| it.len() as u64 >= range.end)?;
    Some(pack.slice(range.start as usize..range.end as usize))
}

impl Bucket for Machine {
    fn cached(&self, id: PackId, range: Range<u64>) -> Option<Bytes> {
        let honest = slice(self.cache.lock().unwrap().get(&id), range);
        let mut platform = self.platform.get();
        let chance = if platform.crashes > 0.0 { 0.2 } else { 0.0 };
        platform.distort(honest, chance)
    }

    fn fetch(&self, id: PackId, _: u64, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let mut platform = self.platform.get();
        let (honest, chance) = (slice(platform.packs.get(&id), range), platform.bucket_lies);
        Ok(platform.distort(honest, chance))
    }

    fn prefetch(&self, _: &[(PackId, u64)]) {}

    fn download(&self, id: PackId, _: u64) -> Result<Option<Bytes>, Error> {
        let mut platform = self.platform()?;
        let (honest, chance) = (platform.packs.get(&id).cloned(), platform.bucket_lies);
        Ok(platform.distort(honest, chance))
    }

    fn store(&self, id: PackId, pack: Bytes) -> Result<(), Error> {
        self.cache.lock().unwrap().insert(id, pack.clone());
        self.send(Delayed::Store(id, pack.clone()), |it, _| {
            drop(it.packs.insert(id, pack))
        })
    }

    fn list(&self, volume: VolumeId) -> Result<BTreeMap<PackId, u64>, Error> {
        let platform = self.platform()?;
        let packs = platform.packs.iter().filter(|(id, _)| id.volume == volume);
        Ok(packs.map(|(id, pack)| (*id, pack.len() as u64)).collect())
    }

    fn delete(&self, id: PackId) -> Result<(), Error> {
        self.send(Delayed::Delete(id), |it, _| drop(it.packs.remove(&id)))
    }
}

impl Keys for Machine {
    fn epoch(&self) -> Epoch {
        [self.epoch; 9]
    }

    fn secret(&self, epoch: Epoch) -> Result<Zeroizing<[u8; 32]>, Error> {
        let is_known = (self.platform.get().min_epoch..=self.epoch).contains(&epoch[0]);
        is_known
            .then(|| Zeroizing::new([epoch[0]; 32]))
            .ok_or(Error::Stopped)
    }

    fn now_s(&self) -> u64 {
        self.platform.get().now_s
    }

    fn random(&self) -> [u8; 32] {
        self.platform.get().rng.random()
    }
}
