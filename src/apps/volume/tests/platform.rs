//! Two clusters, one bucket and two clocks in memory.

use crate::disks::{Disks, View};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use synod_proof::volume::Commit;
use synod_volume::*;

pub(crate) const DAY_S: u64 = 86_400;

/// The times of all guards and of all clusters.
#[derive(Clone, Copy, Default)]
pub(crate) struct Clocks {
    pub guard_s: u64,
    pub cluster_s: u64,
}

impl Clocks {
    /// The time that has passed on both clocks.
    pub(crate) fn since(self, earlier: Self) -> u64 {
        (self.guard_s - earlier.guard_s).min(self.cluster_s - earlier.cluster_s)
    }
}

/// What the owner had before them at a cluster's last approval. A rollback undoes it together with the disks.
#[derive(Clone, Default)]
pub(crate) struct Decision {
    /// How many versions existed.
    pub versions: usize,
    /// These are set once the approved change is complete.
    pub roots: BTreeSet<RootId>,
    pub saved: Option<Arc<Saved>>,
}

/// A scheduled backup, or a host's copy of the disks.
#[derive(Clone)]
pub(crate) struct Backup {
    pub disks: Disks,
    pub decision: Decision,
    pub position: Position,
    /// When a scheduled backup was taken.
    pub taken: Clocks,
}

pub(crate) struct Nodes {
    pub id: ClusterId,
    pub disks: Disks,
    pub decision: Decision,
    /// Earlier contents of the disks that a host can bring back. All contain the anchor.
    pub old_disks: Vec<Backup>,
    pub backups: Vec<Backup>,
    /// When a node last gave no complete list of the backups.
    pub last_unlisted: Clocks,
}

impl Nodes {
    pub(crate) fn new(id: ClusterId, quota_bytes: u64) -> Self {
        Self {
            id,
            disks: Disks::new(quota_bytes),
            decision: Decision::default(),
            old_disks: Vec::new(),
            backups: Vec::new(),
            last_unlisted: Clocks::default(),
        }
    }

    pub(crate) fn position(&self) -> Position {
        Position {
            term: self.disks.view.history.cold_starts,
            index: self.disks.index(),
        }
    }

    pub(crate) fn backup(&self) -> Backup {
        Backup {
            disks: self.disks.clone(),
            decision: self.decision.clone(),
            position: self.position(),
            taken: Clocks::default(),
        }
    }

    /// Starts all nodes from these disks. They anchor at once.
    pub(crate) fn cold_start(&mut self, from: Backup) {
        let mut history = self.disks.view.history;
        history.cold_starts += 1;
        (self.disks, self.decision) = (from.disks, from.decision);
        self.disks.set_history(history);
        self.old_disks.clear();
    }

    pub(crate) fn restore(&mut self, from: Backup) {
        let mut history = self.disks.view.history;
        history.recovery_term = history.cold_starts + 1;
        self.disks.set_history(history);
        self.cold_start(from);
    }
}

/// The chance of each fault, for each call.
#[derive(Clone, Copy, Default)]
pub(crate) struct Faults {
    pub crashes: f64,
    pub wrong_cache: f64,
    pub wrong_bucket: f64,
    /// Only node 0 returns wrong objects.
    pub wrong_node: f64,
    pub refused_deletes: f64,
    /// The bucket does not answer in time, and the request takes effect later.
    pub silence: f64,
    /// A node does not know the backups, or not yet the newest one.
    pub unknown_backups: f64,
}

#[derive(Clone)]
pub(crate) enum Message {
    /// With the id of the process that has sent it, and the names of the staged objects.
    Commit(ClusterId, u64, Box<Commit>, Vec<Bytes>),
    /// With the counter that it expects.
    Stage(ClusterId, Entry, (Bytes, Bytes)),
    Store(ObjectId, Bytes),
    Delete(ObjectId),
}

/// What guards have asked of the bucket since the oracle last looked.
#[derive(Default)]
pub(crate) struct Journal {
    pub deleted: BTreeSet<ObjectId>,
    /// Each new root, with the packs that were uncommitted when it was sent.
    pub roots: Vec<(RootId, BTreeSet<PackId>)>,
}

type Interruption = Box<dyn FnOnce(&Shared) + Send>;

pub(crate) struct Platform {
    pub rng: StdRng,
    pub faults: Faults,
    pub now: Clocks,
    /// How far each clock has moved forward in all.
    pub elapsed: Clocks,
    pub clusters: [Nodes; 2],
    pub anchors_work: bool,
    /// The clusters are at feature level 5.
    pub can_stage: bool,
    /// How many objects guards have staged.
    pub staged: u32,
    /// Runs once, between the staging of a backlog and its commit.
    pub after_staging: Option<Interruption>,
    pub packs: BTreeMap<PackId, Bytes>,
    pub roots: BTreeMap<RootId, Bytes>,
    /// The bucket has these objects, but denies it for now.
    pub hidden: BTreeSet<ObjectId>,
    /// Listings show these roots even while they are hidden.
    pub always_listed: BTreeSet<RootId>,
    /// Every object that was ever sent to the bucket.
    pub archive: BTreeMap<ObjectId, Bytes>,
    /// The cluster whose guard first wrote to each folder.
    pub owners: BTreeMap<VolumeId, ClusterId>,
    /// The packs whose process has committed no record since it stored them.
    pub uncommitted: BTreeMap<PackId, u64>,
    pub journal: Journal,
    pub delayed: Vec<Message>,
    pub epoch: u8,
    pub min_epoch: u8,
    pub sent_bytes: u64,
    pub downloads: Vec<PackId>,
    /// The argument of each call of [`Bucket::load`], and of the last call of [`Bucket::warm`].
    pub loads: Vec<Vec<Extent>>,
    pub warmed: Vec<(PackId, u64)>,
    /// How many wrong answers the bucket has given.
    pub lies: u64,
}

impl Platform {
    pub(crate) fn pass(&mut self, seconds: u64) {
        self.step_clocks(seconds.cast_signed(), seconds.cast_signed());
    }

    pub(crate) fn step_clocks(&mut self, guard_s: i64, cluster_s: i64) {
        self.now.guard_s = self.now.guard_s.saturating_add_signed(guard_s);
        self.now.cluster_s = self.now.cluster_s.saturating_add_signed(cluster_s);
        self.elapsed.guard_s += guard_s.max(0).cast_unsigned();
        self.elapsed.cluster_s += cluster_s.max(0).cast_unsigned();
    }

    /// The backups whose files the collector must keep. It need not if the cluster has failed to list one after a week,
    /// or if one precedes a recovery and is a month old.
    pub(crate) fn protected_backups(&self, site: usize) -> Vec<Arc<View>> {
        let nodes = &self.clusters[site];
        let is_protected = |it: &&Backup| {
            let is_superseded = it.position.term < nodes.disks.view.history.recovery_term;
            let week_after =
                |at: fn(Clocks) -> u64| at(nodes.last_unlisted) >= at(it.taken) + 7 * DAY_S;
            let was_unlisted = week_after(|it| it.guard_s) && week_after(|it| it.cluster_s);
            !(was_unlisted || is_superseded && self.elapsed.since(it.taken) >= 30 * DAY_S)
        };
        let protected = nodes.backups.iter().filter(is_protected);
        protected.map(|it| it.disks.view.clone()).collect()
    }

    pub(crate) fn happens(&mut self, chance: fn(Faults) -> f64) -> bool {
        self.rng.random_bool(chance(self.faults))
    }

    pub(crate) fn reading(&self, site: usize) -> Reading {
        let disks = &self.clusters[site].disks;
        Reading {
            counter: disks.view.counter.clone(),
            history: disks.view.history,
            index: disks.index(),
            time_s: self.now.cluster_s,
        }
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = ObjectId> {
        let packs = self.packs.keys().copied().map(ObjectId::Pack);
        packs.chain(self.roots.keys().copied().map(ObjectId::Root))
    }

    fn stored(&self, id: ObjectId) -> Option<&Bytes> {
        match id {
            ObjectId::Pack(id) => self.packs.get(&id),
            ObjectId::Root(id) => self.roots.get(&id),
        }
    }

    pub(crate) fn visible(&self, id: ObjectId) -> Option<&Bytes> {
        self.stored(id).filter(|_| !self.hidden.contains(&id))
    }

    pub(crate) fn listed_roots(&self) -> impl Iterator<Item = RootId> {
        let roots = self.roots.keys().copied();
        roots.filter(|id| {
            self.always_listed.contains(id) || !self.hidden.contains(&ObjectId::Root(*id))
        })
    }

    /// Makes these roots unreadable, but leaves them in listings.
    pub(crate) fn refuse(&mut self, roots: &[RootId]) {
        self.hidden
            .extend(roots.iter().copied().map(ObjectId::Root));
        self.always_listed.extend(roots);
    }

    /// Whether the bucket has the object, and no delete is on its way.
    pub(crate) fn keeps(&self, id: ObjectId) -> bool {
        self.stored(id).is_some()
            && !self
                .delayed
                .iter()
                .any(|it| matches!(it, Message::Delete(other) if *other == id))
    }

    /// Checks and records a request that a guard is sending.
    pub(crate) fn record(&mut self, cluster: ClusterId, process: u64, message: &Message) {
        let (Message::Store(id, _) | Message::Delete(id)) = *message else {
            return;
        };
        let owner = *self.owners.entry(id.volume()).or_insert(cluster);
        assert_eq!(owner, cluster, "a cluster changes another's folder");
        let Message::Store(_, bytes) = message else {
            if self.keeps(id) {
                self.journal.deleted.insert(id);
            }
            return;
        };
        match (self.archive.get(&id), id) {
            (Some(old), ObjectId::Root(_)) => assert!(old == bytes, "a root is overwritten"),
            (Some(_), ObjectId::Pack(_)) => {}
            (None, ObjectId::Pack(id)) => _ = self.uncommitted.insert(id, process),
            (None, ObjectId::Root(id)) => self
                .journal
                .roots
                .push((id, self.uncommitted.keys().copied().collect())),
        }
        self.archive.insert(id, bytes.clone());
    }

    /// Returns the answer if the message is a commit.
    pub(crate) fn apply(&mut self, message: Message) -> Option<Answer> {
        match message {
            Message::Commit(cluster, process, commit, staged) => {
                return self.commit(cluster, process, *commit, staged);
            }
            Message::Stage(cluster, last, object) => {
                let nodes = self.clusters.iter_mut().find(|it| it.id == cluster)?;
                nodes.disks.stage(&last, object);
                self.staged += 1;
                return None;
            }
            Message::Store(id, bytes) => {
                self.hidden.remove(&id);
                match id {
                    ObjectId::Pack(id) => self.packs.insert(id, bytes),
                    ObjectId::Root(id) => self.roots.insert(id, bytes),
                }
            }
            Message::Delete(ObjectId::Pack(id)) => self.packs.remove(&id),
            Message::Delete(ObjectId::Root(id)) => self.roots.remove(&id),
        };
        None
    }

    fn commit(
        &mut self,
        cluster: ClusterId,
        process: u64,
        commit: Commit,
        staged: Vec<Bytes>,
    ) -> Option<Answer> {
        let site = self.clusters.iter().position(|it| it.id == cluster)?;
        self.sent_bytes += commit
            .puts
            .iter()
            .map(|(_, it)| it.len() as u64)
            .sum::<u64>();
        let disks = &mut self.clusters[site].disks;
        let (head, room) = (disks.view.note().head, disks.commit(commit, staged));
        if disks.view.note().head != head {
            self.uncommitted.retain(|_, it| *it != process);
        }
        Some(Answer {
            reading: self.reading(site),
            is_full: room.is_full,
            room: Room {
                reserved_bytes: room.reserved_bytes,
                available_bytes: room.available_bytes,
            },
        })
    }

    /// Lets one late request arrive.
    pub(crate) fn deliver(&mut self) {
        if !self.delayed.is_empty() {
            let index = self.rng.random_range(0..self.delayed.len());
            let message = self.delayed.swap_remove(index);
            self.apply(message);
        }
    }

    /// Returns another pack's bytes, changed bytes, or nothing.
    pub(crate) fn distort(&mut self, honest: &[u8]) -> Option<Bytes> {
        let mut bytes = honest.to_vec();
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
    pub(crate) fn new(seed: u64, quota_bytes: u64) -> Self {
        Self(Arc::new(Mutex::new(Platform {
            rng: StdRng::seed_from_u64(seed),
            faults: Faults::default(),
            now: Clocks {
                guard_s: 20_000 * DAY_S,
                cluster_s: 20_000 * DAY_S,
            },
            elapsed: Clocks::default(),
            clusters: [0, 1].map(|it| Nodes::new([it; 8], quota_bytes)),
            anchors_work: true,
            can_stage: true,
            staged: 0,
            after_staging: None,
            packs: BTreeMap::new(),
            roots: BTreeMap::new(),
            hidden: BTreeSet::new(),
            always_listed: BTreeSet::new(),
            archive: BTreeMap::new(),
            owners: BTreeMap::new(),
            uncommitted: BTreeMap::new(),
            journal: Journal::default(),
            delayed: Vec::new(),
            epoch: 0,
            min_epoch: 0,
            sent_bytes: 0,
            downloads: Vec::new(),
            loads: Vec::new(),
            warmed: Vec::new(),
            lies: 0,
        })))
    }

    /// There is one thread, so a second lock panics instead of waiting.
    #[track_caller]
    pub(crate) fn get(&self) -> MutexGuard<'_, Platform> {
        self.0.try_lock().unwrap()
    }
}
