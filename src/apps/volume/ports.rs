//! What a volume needs from the cluster, the bucket and the guest agent. Every call blocks until its outcome is known,
//! so an outage is a long call.

use crate::error::Error;
use crate::id::{ObjectId, PackId, RootId, VolumeId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use zeroize::Zeroizing;

#[derive(Clone)]
pub struct Ports {
    pub cluster: Arc<dyn Cluster>,
    pub bucket: Arc<dyn Bucket>,
    pub keys: Arc<dyn Keys>,
}

impl Ports {
    pub fn store(&self) -> Store<'_> {
        Store {
            bucket: &*self.bucket,
            keys: &*self.keys,
        }
    }
}

/// The ports that reading needs when there is no cluster.
#[derive(Clone, Copy)]
pub struct Store<'a> {
    pub bucket: &'a dyn Bucket,
    pub keys: &'a dyn Keys,
}

/// The events in which the cluster may have lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub recovery_term: u64,
    pub cold_starts: u64,
}

/// A write to the volume's counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub value: u64,
    pub digest: [u8; 32],
    pub note: Vec<u8>,
    /// The cluster's history when it stored the write.
    pub written: History,
    /// Its MAC is right. Otherwise the digest and the note prove nothing.
    pub is_authentic: bool,
}

/// What a majority has signed about the counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    pub counter: Option<Entry>,
    pub history: History,
    /// The log index of the request.
    pub index: u64,
    /// The cluster's Unix time.
    pub time_s: u64,
}

impl Reading {
    /// Whether the counter claims to be that of a directory of release 0.3.0.
    pub fn is_format_1(&self) -> bool {
        self.note_starts_with(b"directory/1 ")
    }

    /// Whether the counter claims to be that of a local directory.
    pub fn is_local(&self) -> bool {
        self.note_starts_with(b"guard/1 ")
    }

    /// Whether the counter names data that a migration can turn into a volume.
    pub(crate) fn has_other_format(&self) -> bool {
        self.is_format_1() || self.is_local()
    }

    fn note_starts_with(&self, prefix: &[u8]) -> bool {
        (self.counter.as_ref()).is_some_and(|it| it.note.starts_with(prefix))
    }
}

/// A place in the cluster's log. A rollback is followed by a new term, so positions only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

impl Position {
    pub(crate) const MAX: Self = Self {
        term: u64::MAX,
        index: u64::MAX,
    };
}

/// The cluster's retained backups.
pub enum Backups {
    Unknown,
    Positions {
        now: Position,
        /// `retained` has every backup below this position.
        complete_to: Position,
        retained: Vec<Position>,
    },
}

/// Changes to the objects that the cluster stores beside the counter.
#[derive(Clone, Default)]
pub struct ObjectChanges {
    /// Ranges of names. They are deleted before the puts.
    pub deletes: Vec<Range<Bytes>>,
    pub puts: Vec<(Bytes, Bytes)>,
    /// The names of objects that were [staged](Cluster::stage). If one is missing, the answer is [full](Answer::is_full).
    pub staged: Vec<Bytes>,
    /// The part of the quota to set aside. `None` keeps it as it is.
    pub reserve_bytes: Option<u64>,
    /// The program has been refused space.
    pub is_full: bool,
}

/// It takes effect as a whole, and only if the counter is at `last` and the cluster's history is `history`.
pub struct Write<'a> {
    pub last: Option<&'a Entry>,
    pub history: History,
    pub digest: [u8; 32],
    pub note: &'a [u8],
    pub changes: &'a ObjectChanges,
}

/// A volume's share of its application's quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// Objects up to this size are never refused.
    pub reserved_bytes: u64,
    /// What a reservation could be raised to.
    pub available_bytes: u64,
}

pub struct Answer {
    /// The counter after the request.
    pub reading: Reading,
    /// The write was refused because its objects did not fit.
    pub is_full: bool,
    pub room: Room,
}

/// A trusted counter, with untrusted objects.
pub trait Cluster: Send + Sync {
    fn read(&self) -> Result<Reading, Error>;
    fn write(&self, write: &Write) -> Result<Answer, Error>;
    /// Whether [`Self::stage`] is likely to be faster than further commits. It does not block.
    fn should_stage(&self) -> bool {
        false
    }
    /// Stores objects ahead of a write, several at once, if the counter is still at `last` and they fit. Returns whether
    /// the cluster supports that. Only the write shows whether they were stored.
    fn stage(&self, _last: &Entry, _: &[(Bytes, Bytes)]) -> Result<bool, Error> {
        Ok(false)
    }
    /// Waits until the chain has an anchor that covers this log index, or until the cluster's history is no longer
    /// `history`. It returns at once if the cluster has no anchors.
    fn anchor(&self, index: u64, history: History) -> Result<(), Error>;
    fn has_anchors(&self) -> Result<bool, Error>;
    fn backups(&self) -> Result<Backups, Error>;
    /// Whether an export may be running. One that begins later reads the newest checkpoint or a snapshot that it lists.
    fn is_exported(&self) -> Result<bool, Error> {
        Ok(false)
    }

    /// The names and sizes of all objects.
    fn list(&self) -> Result<BTreeMap<Bytes, u64>, Error>;
    /// Those of these objects that exist.
    fn get(&self, names: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error>;
    fn nodes(&self) -> usize;
    /// Sends further calls of `list` and `get` to another node.
    fn next_node(&self);
}

/// A range of a pack in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    pub pack: PackId,
    pub pack_bytes: u64,
    pub range: Range<u64>,
}

impl Extent {
    /// Longer ranges are split, so that their downloads run concurrently and need little memory.
    pub const BYTES_MAX: u64 = 1 << 20;
}

/// Builds and stores the pack with this index.
pub type Upload<'a> = dyn Fn(usize) -> Result<(), Error> + Sync + 'a;

/// A store of packs with a local cache. The caller verifies every byte that either returns.
pub trait Bucket: Send + Sync {
    /// What the cache has for this range. It does not use the network.
    fn cached(&self, id: PackId, range: Range<u64>) -> Option<Bytes>;
    /// Gets a range from the bucket, and caches it. `None` means that the bucket lacks it.
    fn fetch(&self, id: PackId, pack_bytes: u64, range: Range<u64>)
    -> Result<Option<Bytes>, Error>;
    /// Tries to bring these packs, which have these sizes, into the cache.
    fn prefetch(&self, packs: &[(PackId, u64)]);
    /// Like [`Self::prefetch`], but in the background. The first packs are the most useful. It replaces the last call.
    fn warm(&self, _: &[(PackId, u64)]) {}
    /// Tries to bring these extents into the cache, concurrently. It waits for downloads that are already under way.
    fn load(&self, _: &[Extent]) {}
    /// Like [`Self::load`], but in the background.
    fn read_ahead(&self, _: Vec<Extent>) {}
    /// How much the cache can hold ahead of its readers.
    fn read_ahead_bytes(&self) -> u64 {
        0
    }
    /// Gets up to `pack_bytes` of a pack from the bucket, and leaves the cache alone.
    fn download(&self, id: PackId, pack_bytes: u64) -> Result<Option<Bytes>, Error>;
    /// Stores a pack in the bucket and in the cache.
    fn store(&self, id: PackId, pack: Bytes) -> Result<(), Error>;
    /// Runs `upload` for each index below `count`, in any order and perhaps concurrently. An error skips the rest.
    fn run_uploads(&self, count: usize, upload: &Upload) -> Result<(), Error> {
        (0..count).try_for_each(upload)
    }
    /// The names and sizes of a volume's packs.
    fn list(&self, volume: VolumeId) -> Result<BTreeMap<PackId, u64>, Error>;
    /// The roots of one volume, or of all volumes that have had this counter's name.
    fn roots(&self, volume: Option<VolumeId>) -> Result<BTreeSet<RootId>, Error>;
    fn read_root(&self, id: RootId) -> Result<Option<Bytes>, Error>;
    fn store_root(&self, id: RootId, root: Bytes) -> Result<(), Error>;
    /// Makes one attempt, and returns whether it has succeeded.
    fn delete(&self, id: ObjectId) -> Result<bool, Error>;
    /// Whether the bucket answers now, and has nothing at all of this volume.
    fn lacks(&self, _: VolumeId) -> bool {
        false
    }
}

/// The bucket of a volume that has none.
pub struct NoBucket;

impl Bucket for NoBucket {
    fn cached(&self, _: PackId, _: Range<u64>) -> Option<Bytes> {
        None
    }

    fn fetch(&self, _: PackId, _: u64, _: Range<u64>) -> Result<Option<Bytes>, Error> {
        Err(Error::NeedsBucket)
    }

    fn prefetch(&self, _: &[(PackId, u64)]) {}

    fn download(&self, _: PackId, _: u64) -> Result<Option<Bytes>, Error> {
        Err(Error::NeedsBucket)
    }

    fn store(&self, _: PackId, _: Bytes) -> Result<(), Error> {
        Err(Error::NeedsBucket)
    }

    fn list(&self, _: VolumeId) -> Result<BTreeMap<PackId, u64>, Error> {
        Err(Error::NeedsBucket)
    }

    fn roots(&self, _: Option<VolumeId>) -> Result<BTreeSet<RootId>, Error> {
        Err(Error::NeedsBucket)
    }

    fn read_root(&self, _: RootId) -> Result<Option<Bytes>, Error> {
        Err(Error::NeedsBucket)
    }

    fn store_root(&self, _: RootId, _: Bytes) -> Result<(), Error> {
        Err(Error::NeedsBucket)
    }

    fn delete(&self, _: ObjectId) -> Result<bool, Error> {
        Err(Error::NeedsBucket)
    }
}

/// Names one of the application's successive keys.
pub type Epoch = [u8; 9];

/// The guest: its keys, its randomness and its clock.
pub trait Keys: Send + Sync {
    /// The epoch of new records. It does not change during a run.
    fn epoch(&self) -> Epoch;
    fn secret(&self, epoch: Epoch) -> Result<Zeroizing<[u8; 32]>, Error>;
    /// Whether [`Self::secret`] would succeed. Its failure ends the copy, and a forged root can name any epoch.
    fn has_secret(&self, epoch: Epoch) -> Result<bool, Error> {
        Ok(self.secret(epoch).is_ok())
    }
    fn random(&self) -> [u8; 32];
    /// Unix time.
    fn now_s(&self) -> u64;
}

pub(crate) fn random<const N: usize>(keys: &dyn Keys) -> [u8; N] {
    *keys.random().first_chunk().expect("at most 32 bytes")
}
