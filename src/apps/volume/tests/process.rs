//! The ports of one guard. Any call can end it, and its request can take effect later.

use crate::disks;
use crate::platform::{Message, Platform, Shared};
use bytes::Bytes;
use rand::RngExt;
use rand::seq::SliceRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use synod_volume::*;
use zeroize::Zeroizing;

struct Process {
    platform: Shared,
    id: u64,
    site: usize,
    cluster: ClusterId,
    epoch: u8,
    node: Mutex<usize>,
    cache: Mutex<BTreeMap<PackId, Bytes>>,
}

impl Shared {
    /// Returns the ports of a new guard of this cluster, with an empty cache.
    pub(crate) fn ports(&self, site: usize) -> Ports {
        let mut platform = self.get();
        let process = Arc::new(Process {
            platform: self.clone(),
            id: platform.rng.random(),
            site,
            cluster: platform.clusters[site].id,
            epoch: platform.epoch,
            node: Mutex::new(0),
            cache: Mutex::default(),
        });
        Ports {
            cluster: process.clone(),
            bucket: process.clone(),
            keys: process,
        }
    }
}

impl Process {
    fn platform(&self) -> Result<MutexGuard<'_, Platform>, Error> {
        let mut platform = self.platform.get();
        match platform.happens(|it| it.crashes) || platform.clusters[self.site].id != self.cluster {
            true => Err(Error::Stopped),
            false => Ok(platform),
        }
    }

    /// Runs a request, unless the guard ends while it is on its way.
    fn send(&self, message: Message) -> Result<Option<Answer>, Error> {
        self.platform()?.record(self.cluster, self.id, &message);
        if self.platform().is_err() {
            self.platform.get().delayed.push(message);
            return Err(Error::Stopped);
        }
        let answer = self.platform.get().apply(message);
        self.platform().map(|_| answer)
    }

    /// Returns whether a first attempt has been left unanswered.
    fn times_out(&self, message: &Message) -> bool {
        let mut platform = self.platform.get();
        let is_silent = platform.happens(|it| it.silence);
        if is_silent {
            platform.record(self.cluster, self.id, message);
            platform.delayed.push(message.clone());
        }
        is_silent
    }

    fn upload(&self, id: ObjectId, bytes: Bytes) -> Result<(), Error> {
        let message = Message::Store(id, bytes);
        self.times_out(&message);
        self.send(message).map(drop)
    }

    fn answer(&self, honest: Option<Bytes>) -> Option<Bytes> {
        let mut platform = self.platform.get();
        if !platform.happens(|it| it.wrong_bucket) {
            return honest;
        }
        platform.lies += 1;
        platform.distort(&honest?)
    }
}

impl Cluster for Process {
    fn read(&self) -> Result<Reading, Error> {
        Ok(self.platform()?.reading(self.site))
    }

    fn write(&self, write: &Write) -> Result<Answer, Error> {
        let commit = Box::new(disks::request(write, self.random()));
        let staged = write.changes.staged.clone();
        if !staged.is_empty() && !self.platform.get().can_stage {
            // A node refuses the request, and guard reads the counter instead.
            return Ok(Answer {
                reading: self.read()?,
                is_full: false,
                room: Room::default(),
            });
        }
        self.send(Message::Commit(self.cluster, self.id, commit, staged))
            .map(Option::unwrap)
    }

    fn should_stage(&self) -> bool {
        true
    }

    fn stage(&self, last: &Entry, objects: &[(Bytes, Bytes)]) -> Result<bool, Error> {
        if !self.platform()?.can_stage {
            return Ok(false);
        }
        let mut objects = objects.to_vec();
        objects.shuffle(&mut self.platform.get().rng);
        for object in objects {
            let message = Message::Stage(self.cluster, last.clone(), object);
            self.times_out(&message);
            self.send(message)?;
        }
        let interruption = self.platform.get().after_staging.take();
        if let Some(interrupt) = interruption {
            interrupt(&self.platform);
        }
        Ok(true)
    }

    fn anchor(&self, _: u64, _: History) -> Result<(), Error> {
        let mut platform = self.platform()?;
        if platform.anchors_work {
            platform.clusters[self.site].old_disks.clear();
        }
        Ok(())
    }

    fn has_anchors(&self) -> Result<bool, Error> {
        self.platform().map(|_| true)
    }

    fn backups(&self) -> Result<Backups, Error> {
        let mut platform = self.platform()?;
        let is_unknown = platform.happens(|it| it.unknown_backups);
        let lags = is_unknown || platform.happens(|it| it.unknown_backups);
        if lags {
            platform.clusters[self.site].last_unlisted = platform.elapsed;
        }
        if is_unknown {
            return Ok(Backups::Unknown);
        }
        let nodes = &platform.clusters[self.site];
        let mut retained = Vec::from_iter(nodes.backups.iter().map(|it| it.position));
        Ok(Backups::Positions {
            now: nodes.position(),
            complete_to: retained.pop_if(|_| lags).unwrap_or(nodes.position()),
            retained,
        })
    }

    fn list(&self) -> Result<BTreeMap<Bytes, u64>, Error> {
        self.platform()?.clusters[self.site].disks.view.list()
    }

    fn get(&self, names: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut platform = self.platform()?;
        let honest = platform.clusters[self.site].disks.view.get(names)?;
        let may_lie = *self.node.lock().unwrap() == 0;
        let answer =
            |(name, value): (Bytes, Bytes)| match may_lie && platform.happens(|it| it.wrong_node) {
                true => Some((name, platform.distort(&value)?)),
                false => Some((name, value)),
            };
        Ok(honest.into_iter().filter_map(answer).collect())
    }

    fn nodes(&self) -> usize {
        3
    }

    fn next_node(&self) {
        let mut node = self.node.lock().unwrap();
        *node = (*node + 1) % 3;
    }
}

pub(crate) fn slice(pack: Option<&Bytes>, range: Range<u64>) -> Option<Bytes> {
    let pack = pack.filter(|it| it.len() as u64 >= range.end)?;
    Some(pack.slice(range.start as usize..range.end as usize))
}

impl Bucket for Process {
    fn cached(&self, id: PackId, range: Range<u64>) -> Option<Bytes> {
        let honest = slice(self.cache.lock().unwrap().get(&id), range)?;
        let mut platform = self.platform.get();
        match platform.happens(|it| it.wrong_cache) {
            true => platform.distort(&honest),
            false => Some(honest),
        }
    }

    fn fetch(&self, id: PackId, _: u64, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let honest = slice(self.platform.get().visible(ObjectId::Pack(id)), range);
        Ok(self.answer(honest))
    }

    fn prefetch(&self, _: &[(PackId, u64)]) {}

    fn warm(&self, packs: &[(PackId, u64)]) {
        self.platform.get().warmed = packs.to_vec();
    }

    fn load(&self, extents: &[Extent]) {
        self.platform.get().loads.push(extents.to_vec());
    }

    /// Concurrent uploads end in any order.
    fn run_uploads(&self, count: usize, upload: &Upload) -> Result<(), Error> {
        (0..count).rev().try_for_each(upload)
    }

    fn download(&self, id: PackId, _: u64) -> Result<Option<Bytes>, Error> {
        let honest = self.platform()?.visible(ObjectId::Pack(id)).cloned();
        self.platform.get().downloads.push(id);
        Ok(self.answer(honest))
    }

    fn store(&self, id: PackId, pack: Bytes) -> Result<(), Error> {
        self.cache.lock().unwrap().insert(id, pack.clone());
        self.upload(ObjectId::Pack(id), pack)
    }

    fn list(&self, volume: VolumeId) -> Result<BTreeMap<PackId, u64>, Error> {
        let platform = self.platform()?;
        let is_listed =
            |id: PackId| id.volume == volume && !platform.hidden.contains(&ObjectId::Pack(id));
        let packs = platform.packs.iter().filter(|(id, _)| is_listed(**id));
        Ok(packs.map(|(id, pack)| (*id, pack.len() as u64)).collect())
    }

    fn roots(&self, volume: Option<VolumeId>) -> Result<BTreeSet<RootId>, Error> {
        let platform = self.platform()?;
        let is_wanted = |id: &RootId| volume.is_none_or(|it| it == id.volume);
        Ok(platform.listed_roots().filter(is_wanted).collect())
    }

    fn read_root(&self, id: RootId) -> Result<Option<Bytes>, Error> {
        let honest = self.platform()?.visible(ObjectId::Root(id)).cloned();
        Ok(self.answer(honest))
    }

    fn store_root(&self, id: RootId, root: Bytes) -> Result<(), Error> {
        self.upload(ObjectId::Root(id), root)
    }

    fn delete(&self, id: ObjectId) -> Result<bool, Error> {
        let is_refused = self.platform.get().happens(|it| it.refused_deletes);
        if is_refused || self.times_out(&Message::Delete(id)) {
            return Ok(false);
        }
        self.send(Message::Delete(id)).map(|_| true)
    }
}

impl Keys for Process {
    fn epoch(&self) -> Epoch {
        [self.epoch; 9]
    }

    fn secret(&self, epoch: Epoch) -> Result<Zeroizing<[u8; 32]>, Error> {
        let platform = self.platform.get();
        let is_known = (platform.min_epoch..=platform.epoch).contains(&epoch[0]);
        is_known
            .then(|| Zeroizing::new([epoch[0]; 32]))
            .ok_or(Error::Stopped)
    }

    fn now_s(&self) -> u64 {
        self.platform.get().now.guard_s
    }

    fn random(&self) -> [u8; 32] {
        self.platform.get().rng.random()
    }
}
