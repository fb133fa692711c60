//! A volume's state in memory. Operations change it at once, and commits and checkpoints catch up.

mod checkpoints;
mod commits;
mod decisions;
mod losses;

pub(crate) use commits::Commit;

use crate::catalog::ScrubProgress;
use crate::error::Error;
use crate::id::{PackId, VolumeId};
use crate::image::{Image, Snapshot};
use crate::item::{Change, Ino};
use crate::log::{self, Log, Op};
use crate::metadata::Metadata;
use crate::note::Head;
use crate::objects::{Objects, pack_name};
use crate::pack::{Pack, Place};
use crate::ports::{Bucket, Room, Store};
use crate::read::Read;
use crate::record::{Record, Summary};
use crate::salvage::IndexGaps;
use crate::settings::Settings;
use crate::space::{ALLOCATION_BYTES_MAX, Refusal, Space, Usage};
use crate::tree::Tree;
use crate::{cipher, cleaning};
use bytes::Bytes;
use checkpoints::Checkpoints;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

/// How long a refusal for lack of space is reported to the cluster.
const FULL_TICKS: u32 = 60;
/// A shorter run of zeros costs less than the changes that would replace it.
const ZEROS_BYTES_MIN: usize = 512;

/// Gives a procedure the volume for a moment. The implementation holds the lock.
pub trait Access {
    fn with<T>(&self, work: impl FnOnce(&mut Volume) -> T) -> T;
}

impl Access for RefCell<Volume> {
    fn with<T>(&self, work: impl FnOnce(&mut Volume) -> T) -> T {
        work(&mut self.borrow_mut())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contents {
    Files,
    /// The files of a root in the bucket, which lacks the snapshots that were in the cluster.
    Recovered,
    /// The tree is empty, and must never be stored.
    Snapshots,
    /// For an export. The tree may lack leaves, and must never be stored.
    Readable,
}

pub struct Volume {
    contents: Contents,
    id: VolumeId,
    settings: Settings,
    tree: Tree,
    gaps: IndexGaps,
    image: Image,
    metadata: Metadata,
    /// The next record must carry the metadata.
    is_metadata_changed: bool,
    /// The packs whose loss the owner has approved, with the number of the snapshot that must come first.
    approved_loss: Option<(u64, BTreeSet<PackId>)>,
    /// The next checkpoint stores it.
    pub(crate) scrub: ScrubProgress,
    log: Log,
    objects: Objects,
    /// Objects that the next commits put: new packs, and repairs.
    outbox: VecDeque<(Bytes, Bytes)>,
    outbox_bytes: u64,
    /// Objects that the next commits delete.
    trash: BTreeSet<Bytes>,
    /// Operations up to this one should be committed now.
    requested: Op,
    /// For how many ticks a checkpoint has been left to commit the pending operations.
    bulk_ticks: u32,
    room: Room,
    /// The further reservation that a waiting operation needs.
    extra_bytes: u64,
    full_ticks: u32,
    /// A commit is due even without operations.
    needs_refresh: bool,
    checkpoints: Checkpoints,
    /// Unix time.
    now_s: u64,
    /// The snapshot that undoes the restore with which this run began.
    pub undo_snapshot: Option<u64>,
}

/// Loading.
impl Volume {
    /// A volume without a top directory.
    pub(crate) fn new(id: VolumeId, settings: Settings) -> Self {
        Self {
            contents: Contents::Files,
            id,
            settings,
            tree: Tree::default(),
            gaps: IndexGaps::default(),
            image: Image::default(),
            metadata: Metadata::default(),
            is_metadata_changed: false,
            approved_loss: None,
            scrub: ScrubProgress::default(),
            log: Log::default(),
            objects: Objects::default(),
            outbox: VecDeque::new(),
            outbox_bytes: 0,
            trash: BTreeSet::new(),
            requested: Op(0),
            bulk_ticks: 0,
            room: Room::default(),
            extra_bytes: 0,
            full_ticks: 0,
            needs_refresh: false,
            checkpoints: Checkpoints::default(),
            now_s: 0,
            undo_snapshot: None,
        }
    }

    /// Verifies and replays what the head names. Other objects go to the trash.
    pub(crate) fn open(
        id: VolumeId,
        settings: Settings,
        head: Head,
        found: &Objects,
        contents: Contents,
        store: Store,
    ) -> Result<Self, Error> {
        let (mut volume, chain) = (Self::new(id, settings), Record::chain(head, found)?);
        let summary = Summary::of(id, &chain, store.keys)?;
        volume.image = Image::load(summary.root, found, store.bucket)?;
        (volume.image.published, volume.metadata) = (summary.published, summary.metadata);
        volume.scrub = volume.image.catalog.scrub.clone();
        if matches!(contents, Contents::Recovered | Contents::Readable) {
            volume.image.forget_snapshots_in_cluster(found);
        }
        volume.keep_packs(found)?;
        volume.contents = contents;
        if contents != Contents::Snapshots {
            volume.image = volume.image.with_leaves(found, store.bucket)?;
            let gaps = (contents == Contents::Readable).then_some(&mut volume.gaps);
            volume.tree = volume.image.tree(found, store.bucket, gaps)?;
        }
        let (mut applied, mut records) = (volume.image.root.ops, VecDeque::new());
        for record in chain {
            let body = record.decrypt(store.keys)?;
            let last = body.ops_before + body.ops.len() as u64;
            // Only a later root can stand for operations that no record has.
            let known = applied.checked_sub(body.ops_before);
            for changes in body
                .ops
                .iter()
                .skip(known.ok_or(Error::Unreadable)? as usize)
            {
                changes.iter().for_each(|it| volume.tree.apply(it));
            }
            applied = applied.max(last);
            records.push_back(Op(last));
            volume.checkpoints.is_forced |= record.epoch != store.keys.epoch();
            volume.objects.insert(record.name, record.bytes);
        }
        volume.gaps.complete(&mut volume.tree);
        volume.log = Log::new(head, Op(applied), records);
        let names = found.iter().map(|(name, _)| name);
        let strays = names.filter(|it| volume.objects.get(it).is_none());
        volume.trash = strays.cloned().collect();
        let epoch = store.keys.epoch();
        let is_outdated = |it: &Pack| it.epoch != epoch || it.place != Place::of(&settings);
        let mut in_use = volume.image.packs().filter(|it| it.retired.is_none());
        let needs_cleaning = in_use.any(is_outdated);
        drop(in_use);
        volume.checkpoints.needs_cleaning = needs_cleaning;
        volume.begin_snapshots();
        volume.check_root();
        volume.checkpoints.has_unnumbered_root = true;
        volume.checkpoints.is_requested = settings.has_bucket && volume.image.published.is_none();
        volume.checkpoints.snapshot_bytes = cleaning::snapshot_bytes(&volume.image.manifest);
        Ok(volume)
    }

    fn keep_packs(&mut self, found: &Objects) -> Result<(), Error> {
        for pack in self.image.packs() {
            if pack.place == Place::Bucket {
                match self.settings.has_bucket {
                    true => continue,
                    false => return Err(Error::NeedsBucket),
                }
            }
            let name = pack_name(pack.id);
            let bytes = found.get(&name).filter(|it| cipher::hash(it) == pack.hash);
            let bytes = bytes.ok_or(Error::Damaged(pack.id))?;
            self.objects.insert(name, bytes.clone());
        }
        Ok(())
    }

    /// Deletes the files that only an earlier program had open.
    pub(crate) fn delete_orphans(&mut self) {
        for ino in Vec::from_iter(self.tree.orphans()) {
            if self.submit(vec![Change::Inode(ino, None)]).is_err() {
                return;
            }
        }
    }

    /// Shows the files of a snapshot in place of the current ones. No operation may be pending.
    pub fn show_snapshot(&mut self, number: u64, bucket: &dyn Bucket) -> Result<(), Error> {
        assert_eq!(self.log.last(), self.log.committed());
        let image = self.image.at_snapshot(number, &self.objects, bucket)?;
        self.tree = image.tree(&self.objects, bucket, None)?;
        (self.image, self.contents) = (image, Contents::Files);
        Ok(())
    }

    /// Shows what is readable of a snapshot, for an export.
    pub fn show_snapshot_for_export(
        &mut self,
        number: u64,
        bucket: &dyn Bucket,
    ) -> Result<(), Error> {
        self.image = self.image.at_snapshot(number, &self.objects, bucket)?;
        (self.contents, self.gaps) = (Contents::Readable, IndexGaps::default());
        self.tree = self
            .image
            .tree(&self.objects, bucket, Some(&mut self.gaps))?;
        self.gaps.complete(&mut self.tree);
        Ok(())
    }

    /// What the tree lacks. It is empty unless the volume was opened for an export.
    pub fn index_gaps(&self) -> &IndexGaps {
        &self.gaps
    }
}

/// File operations.
impl Volume {
    /// With every operation so far, committed or not.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Plans a read of up to `len` bytes.
    pub fn read(&self, ino: Ino, offset: u64, len: u64) -> Read {
        let size = self.tree.inode(ino).map_or(0, |it| it.size);
        let range = offset.min(size)..offset.saturating_add(len).min(size);
        Read::plan(&self.tree, &self.image, &self.objects, ino, range)
    }

    /// Applies one operation as a whole, or nothing of it. It may write up to [`crate::WRITE_BYTES_MAX`].
    pub fn submit(&mut self, changes: Vec<Change>) -> Result<Op, Refusal> {
        self.submit_leaving(changes, 0)
    }

    /// Like [`Self::submit`], but the files may not grow into the last `spare_bytes` of the free space.
    pub fn submit_leaving(
        &mut self,
        mut changes: Vec<Change>,
        spare_bytes: u64,
    ) -> Result<Op, Refusal> {
        let is_huge = |change: &Change| match change {
            Change::Allocate(_, range) => range.end - range.start > ALLOCATION_BYTES_MAX,
            _ => false,
        };
        if changes.iter().any(is_huge) {
            return Err(self.refuse());
        }
        let (space, growth) = (self.space(), self.tree.growth(&changes));
        let grown_bytes = growth.data_bytes + growth.index_bytes;
        if spare_bytes > 0 && grown_bytes > space.usage().free_bytes.saturating_sub(spare_bytes) {
            return Err(self.refuse());
        }
        match space.may_grow(growth) {
            Ok(()) => {}
            Err((Refusal::Full, _)) => return Err(self.refuse()),
            Err((Refusal::Wait, extra_bytes)) => {
                if space.needs_snapshots_space(extra_bytes) && !self.make_room() {
                    return Err(self.refuse());
                }
                (self.extra_bytes, self.needs_refresh) = (extra_bytes, true);
                return Err(Refusal::Wait);
            }
        }
        replace_zeros(&mut changes);
        if !space.has_room_for(log::cost_bytes(&changes), growth) {
            let may_reserve = space.wanted_bytes(0) > self.room.reserved_bytes;
            self.needs_refresh |= may_reserve;
            return match self.make_room() || may_reserve {
                true => Err(Refusal::Wait),
                false => Err(self.refuse()),
            };
        }
        self.extra_bytes = 0;
        changes.iter().for_each(|it| self.tree.apply(it));
        Ok(self.log.push(changes))
    }

    fn refuse(&mut self) -> Refusal {
        self.needs_refresh |= self.full_ticks == 0;
        self.full_ticks = FULL_TICKS;
        Refusal::Full
    }

    /// Asks for a commit of everything up to this operation. Others are committed within about a second.
    pub fn request(&mut self, op: Op) {
        self.requested = self.requested.max(op);
    }

    /// Keeps the uncommitted operations out of the next commits, so that only a checkpoint commits them.
    pub(crate) fn withdraw_requests(&mut self) {
        self.requested = self.log.committed();
    }

    pub fn last(&self) -> Op {
        self.log.last()
    }

    /// An upper bound on the size of the operations that are not committed yet.
    pub fn pending_bytes(&self) -> u64 {
        self.log.pending_bytes()
    }

    /// Operations up to this one are durable.
    pub fn committed(&self) -> Op {
        self.log.committed()
    }

    pub fn usage(&self) -> Usage {
        self.space().usage()
    }
}

/// Facts for guard.
impl Volume {
    pub fn id(&self) -> VolumeId {
        self.id
    }

    pub(crate) fn has_files(&self) -> bool {
        matches!(self.contents, Contents::Files | Contents::Recovered)
    }

    pub fn head(&self) -> Head {
        self.log.head()
    }

    /// Oldest first.
    pub fn snapshots(&self) -> &[Snapshot] {
        &self.image.manifest.snapshots
    }

    /// The Unix time of the newest checkpoint, or 0.
    pub fn checkpoint_time_s(&self) -> u64 {
        let packs = self.image.root.packs.values();
        packs.map(|it| it.id.created_s).max().unwrap_or(0)
    }

    pub fn checkpoint_number(&self) -> u64 {
        self.image.manifest.number
    }

    pub fn data_bytes(&self) -> u64 {
        self.tree.size().data_bytes
    }

    /// What the cluster stores.
    pub fn cluster_bytes(&self) -> u64 {
        self.objects.pack_bytes() + self.objects.record_bytes()
    }

    pub fn bucket_bytes(&self) -> u64 {
        let packs = self.image.packs().filter(|it| it.place == Place::Bucket);
        // The size of an orphan is what the bucket has claimed.
        packs.map(|it| it.bytes).fold(0, u64::saturating_add)
    }

    pub fn settings(&self) -> Settings {
        self.settings
    }

    pub(crate) fn image(&self) -> &Image {
        &self.image
    }

    pub(crate) fn objects(&self) -> &Objects {
        &self.objects
    }

    fn space(&self) -> Space {
        Space {
            settings: self.settings,
            room: self.room,
            size: self.tree.size(),
            pack_bytes: self.objects.pack_bytes() + self.outbox_bytes,
            snapshot_bytes: self.checkpoints.snapshot_bytes,
            log_bytes: self.objects.record_bytes() + self.log.pending_bytes(),
            dirty_bytes: self.tree.dirty_bytes(),
            promised_bytes: self.checkpoints.promised_bytes,
        }
    }
}

/// Programs fill files with zeros to allocate them, as PostgreSQL does with its log.
fn replace_zeros(changes: &mut Vec<Change>) {
    let is_zeros = |data: &[u8]| data.len() >= ZEROS_BYTES_MIN && data.iter().all(|it| *it == 0);
    for index in (0..changes.len()).rev() {
        if let Change::Write(ino, offset, data) = &changes[index]
            && is_zeros(data)
        {
            let (ino, range) = (*ino, *offset..offset + data.len() as u64);
            changes[index] = Change::Clear(ino, range.clone());
            changes.insert(index + 1, Change::Allocate(ino, range));
        }
    }
}
