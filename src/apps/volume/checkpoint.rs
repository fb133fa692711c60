//! Writes a frozen tree into packs. It runs beside further operations, and changes nothing until its root is committed.

use crate::cipher::TAG_BYTES;
use crate::cleaning::{self, Live};
use crate::collector::{self, Collector, Garbage};
use crate::counts::Counts;
use crate::error::Error;
use crate::id::{PackId, VolumeId};
use crate::image::{Image, Leaf, Root, Snapshot, encode, in_bucket};
use crate::item::{Block, Item, Key, Pointer};
use crate::metadata::Metadata;
use crate::objects::Objects;
use crate::pack::{Packer, Place, extents};
use crate::ports::Ports;
use crate::read::Part;
use crate::saved::Saved;
use crate::settings::Settings;
use crate::tree::Items;
use crate::upgrades::{Author, UPGRADE_KEEP_S, UpgradeSnapshot};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::OnceLock;

/// Random overwrites rewrite one leaf for each block, so leaves are small.
const LEAF_BYTES: u64 = 6 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The volume is still being filled, so nothing may restore this checkpoint.
    Partial,
    Ordinary,
    Snapshot,
    /// A snapshot before a restore or an accepted loss. It makes no other snapshot expire.
    ExtraSnapshot,
    /// A snapshot of what this author has written, before another version starts.
    UpgradeSnapshot(Author),
}

pub(crate) struct Job {
    pub volume: VolumeId,
    pub settings: Settings,
    pub now_s: u64,
    pub ops: u64,
    pub approvals: u64,
    pub items: Items,
    pub changed: Vec<Key>,
    pub counts: Counts,
    pub data_bytes: u64,
    pub image: Image,
    pub objects: Objects,
    pub cleaning_bytes: u64,
    pub snapshot_budget_bytes: u64,
    pub purpose: Purpose,
    pub metadata: Metadata,
    pub seeks_orphans: bool,
    /// Packs that could not be read, and are not worth another attempt at cleaning.
    pub damaged: BTreeSet<PackId>,
    /// Packs whose leaves must be written again.
    pub lost: BTreeSet<PackId>,
}

pub(crate) struct Checkpoint {
    pub image: Image,
    /// Each block that got a new chunk, as it was and as it is.
    pub stored: Vec<(Key, Block, Block)>,
    /// The packs that must be in the cluster before the root.
    pub resident: Vec<(PackId, Bytes)>,
    /// What may be deleted after the commit of the root.
    pub garbage: Garbage,
    /// The bucket has a root with writes that this volume lacks, and that the owner has not given up.
    pub has_rival: bool,
    pub damaged: BTreeSet<PackId>,
    /// More packs are worth copying than the budget allowed.
    pub needs_cleaning: bool,
}

/// The result of writing the blocks of one pack.
struct Packed<'a> {
    packer: Packer<'a>,
    stored: Vec<(Key, Block, Block)>,
    damaged: BTreeSet<PackId>,
}

impl Job {
    pub(crate) fn run(mut self, ports: &Ports) -> Result<Checkpoint, Error> {
        // The last tick can be old, if the machine has been paused.
        self.now_s = ports.keys.now_s();
        let manifest = &mut self.image.manifest;
        manifest.number += 1;
        manifest.approvals = self.approvals;
        manifest.packs.append(&mut self.image.root.packs);
        let collector = match self.settings.has_bucket {
            true => Collector::begin(&mut self.image, self.metadata.decisions, ports)?,
            false => Collector::without_bucket(),
        };
        let ancestry = self.metadata.lineage.at(self.ops);
        let has_rival = (self.seeks_orphans || collector.follows_recovery)
            && collector::adopt_orphans(&mut self.image, self.volume, ancestry, ports)?;
        let manifest = &self.image.manifest;
        let mut packer = Packer {
            ports,
            settings: self.settings,
            volume: self.volume,
            checkpoint: manifest.number,
            now_s: self.now_s,
            next_number: manifest.next_pack,
            open: None,
            written: Vec::new(),
            resident: Vec::new(),
        };
        let patched = self.patched();
        let mut kept = self.counts.clone();
        patched.iter().for_each(|(_, block)| kept.remove(block));
        let live = self.with_leaves(kept.live());
        let victims = cleaning::victims(self.candidates(&live, ports), &live, self.cleaning_bytes);
        let stored = self.store_blocks(patched, &victims, &mut packer)?;
        self.changed
            .extend(stored.iter().map(|(key, ..)| key.clone()));
        // Leaves get packs of their own, which a start downloads as a whole.
        self.store_leaves(&victims, &mut packer)?;
        self.image.manifest.leaves = packer.add_parts(&encode(&self.image.leaves))?;
        packer.close()?;
        self.image.manifest.packs.extend(packer.written.drain(..));

        let mut live = self.with_leaves(self.live_blocks());
        add(&mut live, self.image.manifest.leaves.iter());
        collector.retire(&mut self.image, &live);
        self.update_snapshots();
        let garbage_s = self.settings.retention.garbage_s;
        let garbage = collector.give_up(&mut self.image, garbage_s, ports.keys.epoch());
        let needs_cleaning = !self.candidates(&live, ports).is_empty();
        self.store_manifest(&mut packer)?;
        Ok(Checkpoint {
            image: self.image,
            stored,
            resident: packer.resident,
            garbage,
            has_rival,
            damaged: self.damaged,
            needs_cleaning,
        })
    }

    fn store_manifest(&mut self, packer: &mut Packer) -> Result<(), Error> {
        let image = &mut self.image;
        // The manifest's own packs follow, and each of its parts ends at most one.
        let parts = image.encode_manifest().len() as u64 / self.settings.pack_bytes + 2;
        image.manifest.next_pack = packer.next_number + parts;
        let manifest = packer.add_parts(&image.encode_manifest())?;
        packer.close()?;
        image.root = Root {
            ops: self.ops,
            packs: packer.written.drain(..).collect(),
            manifest,
        };
        image.published = None;
        let is_in_bucket = image
            .packs()
            .all(|it| it.place == Place::Bucket || it.retired.is_some());
        if is_in_bucket && self.purpose != Purpose::Partial {
            let (number, root, keys) = (
                image.manifest.number,
                image.root.clone(),
                &*packer.ports.keys,
            );
            image.published = Some(Saved::of_checkpoint(
                self.volume,
                number,
                root,
                self.metadata.clone(),
                keys,
            )?);
        }
        Ok(())
    }

    /// Scans the whole index.
    fn blocks(&self) -> impl Iterator<Item = (&Key, &Block)> {
        let items = self.items.iter();
        items.filter_map(|(key, item)| Some((key, item.block()?)))
    }

    /// The blocks that have a patch, in the order of their keys.
    fn patched(&self) -> Vec<(Key, Block)> {
        let if_patched = |(key, block): (&Key, &Block)| {
            block.patch.as_ref().map(|_| (key.clone(), block.clone()))
        };
        let changed = self.changed.iter();
        let changed = changed.filter_map(|key| Some((key, self.items.get(key)?.block()?)));
        let patched = Vec::from_iter(changed.filter_map(if_patched));
        // A block whose chunk was unreadable has kept its patch from an earlier checkpoint.
        match patched.len() == self.counts.patched {
            true => patched,
            false => self.blocks().filter_map(if_patched).collect(),
        }
    }

    /// The bytes that the blocks need of each pack. Only a count of all blocks may leave a pack out.
    fn live_blocks(&self) -> Live {
        let count_all = || {
            let mut live = Live::new();
            add(&mut live, self.blocks().flat_map(|(_, it)| &it.stored));
            live
        };
        debug_assert_eq!(self.counts.live(), count_all());
        match self.counts.has_empty_pack() {
            true => count_all(),
            false => self.counts.packs.clone(),
        }
    }

    fn with_leaves(&self, mut live: Live) -> Live {
        add(&mut live, self.image.leaves.iter().map(|it| &it.pointer));
        live
    }

    fn candidates(&self, live: &Live, ports: &Ports) -> Vec<u64> {
        let (manifest, epoch) = (&self.image.manifest, ports.keys.epoch());
        cleaning::candidates(manifest, live, &self.settings, epoch, &self.damaged)
    }

    /// Writes the patched blocks and those of the victims. It returns only after every upload has succeeded.
    fn store_blocks(
        &mut self,
        patched: Vec<(Key, Block)>,
        victims: &BTreeSet<u64>,
        packer: &mut Packer,
    ) -> Result<Vec<(Key, Block, Block)>, Error> {
        let bucket = &*packer.ports.bucket;
        bucket.prefetch(&in_bucket(victims.iter().map(|it| self.image.pack(*it))));
        // Blocks that have outlived their pack tend to live on, so they stay together.
        let mut blocks = Vec::new();
        if victims.iter().any(|it| self.counts.packs.contains_key(it)) {
            let moved = self.blocks().filter(|(_, block)| {
                block.patch.is_none() && block.stored.is_some_and(|it| victims.contains(&it.pack))
            });
            blocks.extend(moved.map(|(key, block)| (key.clone(), block.clone())));
        }
        blocks.extend(patched);
        let groups = split_into_packs(&blocks, self.settings.pack_bytes);
        let results = Vec::from_iter(groups.iter().map(|_| OnceLock::new()));
        bucket.run_uploads(groups.len(), &|index| {
            let packed = self.pack_blocks(groups[index], packer.fork(index))?;
            results[index].get_or_init(|| packed);
            Ok(())
        })?;
        let mut stored = Vec::new();
        for result in results {
            let packed = result.into_inner().expect("every upload has ended");
            packer.join(packed.packer);
            self.damaged.extend(packed.damaged);
            stored.extend(packed.stored);
        }
        for (key, old, new) in &stored {
            self.counts.remove(old);
            self.counts.add(new);
            self.items.insert(key.clone(), Item::Block(new.clone()));
        }
        Ok(stored)
    }

    /// Completes, encrypts and stores the blocks of one pack.
    fn pack_blocks<'a>(
        &self,
        blocks: &[(Key, Block)],
        mut packer: Packer<'a>,
    ) -> Result<Packed<'a>, Error> {
        let bucket = &*packer.ports.bucket;
        let whole = |it: &Block| Part::new(it, 0..it.len as usize, &self.image, &self.objects);
        let parts = Vec::from_iter(blocks.iter().map(|(_, block)| whole(block)));
        bucket.load(&extents(parts.iter().filter_map(|it| it.chunk.as_ref())));
        let (mut stored, mut damaged) = (Vec::new(), BTreeSet::new());
        for ((key, old), part) in blocks.iter().zip(parts) {
            let mut text = vec![0; old.len as usize];
            match part.fill(&mut text, |chunk| chunk.read(bucket)) {
                Ok(()) => {}
                // The block stays as it is, so one lost pack does not stop all writes.
                Err(Error::Damaged(id)) => {
                    damaged.insert(id);
                    continue;
                }
                Err(why) => return Err(why),
            }
            let is_hole = text.iter().all(|byte| *byte == 0);
            let new = Block {
                len: old.len,
                stored: (!is_hole).then(|| packer.add(&text)).transpose()?,
                patch: None,
            };
            stored.push((key.clone(), old.clone(), new));
        }
        packer.close()?;
        Ok(Packed {
            packer,
            stored,
            damaged,
        })
    }

    fn store_leaves(&mut self, victims: &BTreeSet<u64>, packer: &mut Packer) -> Result<(), Error> {
        let old = std::mem::take(&mut self.image.leaves);
        let must_move =
            |pack: u64| victims.contains(&pack) || self.lost.contains(&self.image.pack(pack).id);
        let mut is_dirty = Vec::from_iter(old.iter().map(|it| must_move(it.pointer.pack)));
        if old.is_empty() {
            is_dirty.push(true);
        }
        for key in &self.changed {
            is_dirty[old.partition_point(|it| it.first <= *key).saturating_sub(1)] = true;
        }
        let mut start = 0;
        for run in is_dirty.chunk_by(|a, b| a == b) {
            let end = start + run.len();
            if run[0] {
                let (from, to) = (old.get(start).filter(|_| start > 0), old.get(end));
                let items = self
                    .items
                    .seek(|key| from.is_some_and(|it| *key < it.first));
                let items = items.take_while(|(key, _)| to.is_none_or(|it| **key < it.first));
                let items = Vec::from_iter(items);
                self.image.leaves.extend(write_leaves(&items, packer)?);
            } else {
                self.image.leaves.extend_from_slice(&old[start..end]);
            }
            start = end;
        }
        Ok(())
    }

    fn update_snapshots(&mut self) {
        let image = &mut self.image;
        let number = image.manifest.number;
        if !matches!(self.purpose, Purpose::Partial | Purpose::Ordinary) {
            image.manifest.snapshots.push(Snapshot {
                number,
                time_s: self.now_s,
                data_bytes: self.data_bytes,
                ops: self.ops,
                leaves: image.manifest.leaves.clone(),
            });
        }
        match self.purpose {
            Purpose::Partial | Purpose::Ordinary | Purpose::Snapshot => {
                image.expire_upgrades();
                cleaning::expire_snapshots(&self.settings.retention, image);
            }
            Purpose::ExtraSnapshot => {}
            Purpose::UpgradeSnapshot(author) => {
                let until_s = image.catalog.clock.elapsed_s.saturating_add(UPGRADE_KEEP_S);
                let snapshot = UpgradeSnapshot { author, until_s };
                image.upgrades.insert(number, snapshot);
            }
        }
        image.hold_upgrades();
        let manifest = &mut image.manifest;
        while !self.settings.has_bucket
            && cleaning::snapshot_bytes(manifest) > self.snapshot_budget_bytes
        {
            manifest.snapshots.remove(0);
        }
    }
}

fn add<'a>(live: &mut Live, pointers: impl Iterator<Item = &'a Pointer>) {
    for pointer in pointers {
        *live.entry(pointer.pack).or_default() += u64::from(pointer.len);
    }
}

/// Ends each group with the block at which a [`Packer`] would end its pack.
fn split_into_packs(blocks: &[(Key, Block)], pack_bytes: u64) -> Vec<&[(Key, Block)]> {
    let (mut groups, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (index, (_, block)) in blocks.iter().enumerate() {
        bytes += u64::from(block.len) + TAG_BYTES as u64;
        if bytes >= pack_bytes || index + 1 == blocks.len() {
            groups.push(&blocks[start..=index]);
            (start, bytes) = (index + 1, 0);
        }
    }
    groups
}

/// Divides items evenly, so that one more item does not leave a nearly empty leaf.
fn write_leaves(mut items: &[(&Key, &Item)], packer: &mut Packer) -> Result<Vec<Leaf>, Error> {
    let total: u64 = items.iter().map(|(key, item)| item.index_bytes(key)).sum();
    let (share, mut leaves) = (total / total.div_ceil(LEAF_BYTES).max(1), Vec::new());
    while let Some((first, _)) = items.first() {
        let mut bytes = 0;
        let fitting = items.iter().take_while(|(key, item)| {
            let fits = bytes < share;
            bytes += item.index_bytes(key);
            fits
        });
        let (leaf, rest) = items.split_at(fitting.count());
        leaves.push(Leaf {
            first: (*first).clone(),
            pointer: packer.add(&encode(&leaf))?,
        });
        items = rest;
    }
    Ok(leaves)
}
