//! What a checkpoint stores. Each level holds the hashes of the next:
//!
//! ```text
//! record ─► root ─► manifest ─► list of leaves ─► leaves of items ─► blocks
//!                       └─────► the list of each snapshot
//! ```

use crate::catalog::{Catalog, Lifetime};
use crate::cipher;
use crate::error::Error;
use crate::id::{PackId, RootId};
use crate::item::{Item, Key, Pointer};
use crate::objects::{Objects, pack_name};
use crate::pack::{Chunk, Pack, Place};
use crate::ports::Bucket;
use crate::salvage::IndexGaps;
use crate::tree::Tree;
use crate::upgrades::UpgradeSnapshot;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The part of a checkpoint that is in a record.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Root {
    /// The number of operations that the checkpoint includes.
    pub ops: u64,
    /// The manifest's own packs, which it cannot list.
    pub packs: BTreeMap<u64, Pack>,
    pub manifest: Vec<Pointer>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// Checkpoints count from 1.
    pub number: u64,
    pub next_pack: u64,
    /// The counter's number of approvals when the checkpoint began.
    pub approvals: u64,
    /// Every pack that has not been given up, by number.
    pub packs: BTreeMap<u64, Pack>,
    pub leaves: Vec<Pointer>,
    /// Oldest first.
    pub snapshots: Vec<Snapshot>,
}

/// A checkpoint whose packs are kept.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    /// The number of its checkpoint.
    pub number: u64,
    /// Unix time, by the clock of the copy that took it.
    pub time_s: u64,
    /// Allocated in its files.
    pub data_bytes: u64,
    pub(crate) ops: u64,
    pub(crate) leaves: Vec<Pointer>,
}

impl Snapshot {
    /// Identifies its contents.
    pub fn digest(&self) -> [u8; 32] {
        cipher::hash(&encode(self))
    }

    pub(crate) fn needs(&self, pack: &Pack) -> bool {
        pack.first_use <= self.number && pack.retired.is_none_or(|it| self.number < it.checkpoint)
    }
}

/// The items from `first` up to the next leaf's.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Leaf {
    pub first: Key,
    pub pointer: Pointer,
}

/// A checkpoint's root as the bucket gets it. The commit carries it, so a successor can publish the same bytes.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Published {
    pub id: RootId,
    pub bytes: Bytes,
}

/// The newest checkpoint, without its items.
#[derive(Clone, Default)]
pub(crate) struct Image {
    pub root: Root,
    pub published: Option<Published>,
    pub manifest: Manifest,
    pub catalog: Catalog,
    /// The snapshots from before upgrades, by number.
    pub upgrades: BTreeMap<u64, UpgradeSnapshot>,
    pub leaves: Vec<Leaf>,
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("all lengths are known")
}

impl Image {
    /// Without its leaves.
    pub(crate) fn load(root: Root, objects: &Objects, bucket: &dyn Bucket) -> Result<Self, Error> {
        let mut image = Self {
            root,
            ..Self::default()
        };
        if !image.root.manifest.is_empty() {
            let text = image.text(&image.root.manifest, objects, bucket)?;
            let (manifest, mut rest) =
                postcard::take_from_bytes(&text).map_err(|_| Error::Unreadable)?;
            image.manifest = manifest;
            // Release 0.4.0 writes no catalog, and those up to 0.6.0 list no upgrades.
            if !rest.is_empty() {
                (image.catalog, rest) =
                    postcard::take_from_bytes(rest).map_err(|_| Error::Unreadable)?;
            }
            if !rest.is_empty() {
                image.upgrades = postcard::from_bytes(rest).map_err(|_| Error::Unreadable)?;
            }
        }
        Ok(image)
    }

    pub(crate) fn with_leaves(
        mut self,
        objects: &Objects,
        bucket: &dyn Bucket,
    ) -> Result<Self, Error> {
        if !self.manifest.leaves.is_empty() {
            self.leaves = self.read(&self.manifest.leaves, objects, bucket)?;
        }
        Ok(self)
    }

    /// The leaves of a snapshot in place of the current ones.
    pub(crate) fn at_snapshot(
        &self,
        number: u64,
        objects: &Objects,
        bucket: &dyn Bucket,
    ) -> Result<Self, Error> {
        let snapshot = self.snapshot(number)?;
        let mut image = self.clone();
        image.leaves = self.read(&snapshot.leaves, objects, bucket)?;
        Ok(image)
    }

    pub(crate) fn snapshot(&self, number: u64) -> Result<&Snapshot, Error> {
        let mut snapshots = self.manifest.snapshots.iter();
        let found = snapshots.find(|it| it.number == number);
        found.ok_or(Error::NoSnapshot(number))
    }

    /// Reads the items. With `gaps`, an unreadable leaf is listed there and is no error.
    pub(crate) fn tree(
        &self,
        objects: &Objects,
        bucket: &dyn Bucket,
        mut gaps: Option<&mut IndexGaps>,
    ) -> Result<Tree, Error> {
        self.prefetch_leaves(bucket);
        let mut tree = Tree::default();
        for (index, leaf) in self.leaves.iter().enumerate() {
            match (
                self.read::<Vec<(Key, Item)>>(&[leaf.pointer], objects, bucket),
                &mut gaps,
            ) {
                (Err(Error::Damaged(pack)), Some(gaps)) => {
                    let next = self.leaves.get(index + 1).map(|it| it.first.clone());
                    gaps.add(leaf.first.clone(), next, pack);
                }
                (items, _) => tree.extend(items?),
            }
        }
        Ok(tree)
    }

    pub(crate) fn prefetch_leaves(&self, bucket: &dyn Bucket) {
        let numbers = BTreeSet::from_iter(self.leaves.iter().map(|it| it.pointer.pack));
        bucket.prefetch(&in_bucket(numbers.into_iter().map(|it| self.pack(it))));
    }

    pub(crate) fn pack(&self, number: u64) -> &Pack {
        let listed = self.manifest.packs.get(&number);
        let pack = listed.or_else(|| self.root.packs.get(&number));
        pack.expect("a pack stays in the manifest while a pointer needs it")
    }

    pub(crate) fn packs(&self) -> impl DoubleEndedIterator<Item = &Pack> {
        self.manifest.packs.values().chain(self.root.packs.values())
    }

    /// The names and sizes of this checkpoint's packs in the bucket, newest first.
    pub(crate) fn newest_packs(&self) -> Vec<(PackId, u64)> {
        in_bucket(self.packs().rev().filter(|it| it.retired.is_none()))
    }

    /// The packs of this checkpoint and of the snapshots.
    pub(crate) fn needed_packs(&self) -> impl DoubleEndedIterator<Item = &Pack> {
        self.packs().filter(|pack| self.needs(pack))
    }

    pub(crate) fn needs(&self, pack: &Pack) -> bool {
        pack.retired.is_none() || self.manifest.snapshots.iter().any(|it| it.needs(pack))
    }

    /// The bucket's packs of a snapshot, or of this checkpoint, that a listing lacks.
    pub(crate) fn missing(
        &self,
        snapshot: Option<&Snapshot>,
        listed: &BTreeMap<PackId, u64>,
    ) -> Vec<&Pack> {
        let is_needed = |pack: &&Pack| snapshot.map_or(pack.retired.is_none(), |it| it.needs(pack));
        let is_missing =
            |it: &&Pack| it.place == Place::Bucket && listed.get(&it.id) != Some(&it.bytes);
        self.packs().filter(is_needed).filter(is_missing).collect()
    }

    /// Forgets the snapshots from before the move into a bucket, unless `objects` has their packs.
    pub(crate) fn forget_snapshots_in_cluster(&mut self, objects: &Objects) {
        let Manifest {
            packs, snapshots, ..
        } = &mut self.manifest;
        let is_lost =
            |it: &Pack| it.place == Place::Cluster && objects.get(&pack_name(it.id)).is_none();
        for (_, pack) in packs.extract_if(.., |_, it| it.retired.is_some() && is_lost(it)) {
            snapshots.retain(|it| !it.needs(&pack));
        }
    }

    pub(crate) fn encode_manifest(&self) -> Vec<u8> {
        encode(&(&self.manifest, &self.catalog, &self.upgrades))
    }

    /// Ends the protection of the snapshots whose week has passed.
    pub(crate) fn expire_upgrades(&mut self) {
        let elapsed_s = self.catalog.clock.elapsed_s;
        self.upgrades.retain(|_, it| elapsed_s < it.until_s);
    }

    /// Holds the packs and the root of each such snapshot in the bucket. After a revert to release 0.6.0, guard knows
    /// only these holds. It may then drop the snapshot from its list, but can still restore it from the bucket.
    pub(crate) fn hold_upgrades(&mut self) {
        for snapshot in &self.manifest.snapshots {
            let Some(upgrade) = self.upgrades.get(&snapshot.number) else {
                continue;
            };
            let hold = |it: &mut Lifetime| it.held_until_s = it.held_until_s.max(upgrade.until_s);
            for (number, lifetime) in &mut self.catalog.packs {
                let pack = self.manifest.packs.get(number);
                if pack.is_some_and(|it| snapshot.needs(it)) {
                    hold(lifetime);
                }
            }
            let roots = self.catalog.roots.iter_mut();
            let own = roots.filter(|(id, _)| id.checkpoint == snapshot.number);
            own.for_each(|(_, it)| hold(it));
        }
    }

    pub(crate) fn chunk(&self, pointer: Pointer, objects: &Objects) -> Chunk {
        objects.chunk(self.pack(pointer.pack), pointer)
    }

    fn read<T: DeserializeOwned>(
        &self,
        parts: &[Pointer],
        objects: &Objects,
        bucket: &dyn Bucket,
    ) -> Result<T, Error> {
        postcard::from_bytes(&self.text(parts, objects, bucket)?).map_err(|_| Error::Unreadable)
    }

    fn text(
        &self,
        parts: &[Pointer],
        objects: &Objects,
        bucket: &dyn Bucket,
    ) -> Result<Vec<u8>, Error> {
        let mut text = Vec::new();
        for part in parts {
            text.extend(self.chunk(*part, objects).read(bucket)?);
        }
        Ok(text)
    }
}

/// The names and sizes of those packs that are in the bucket.
pub(crate) fn in_bucket<'a>(packs: impl Iterator<Item = &'a Pack>) -> Vec<(PackId, u64)> {
    let packs = packs.filter(|it| it.place == Place::Bucket);
    packs.map(|it| (it.id, it.bytes)).collect()
}
