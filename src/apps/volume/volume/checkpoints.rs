//! When a checkpoint begins, and what changes once it is committed. One runs at a time.

use super::Volume;
use crate::checkpoint::{Checkpoint, Job, Purpose};
use crate::cleaning;
use crate::id::{ObjectId, PackId};
use crate::image::Published;
use crate::item::ROOT;
use crate::log::Op;
use crate::note::{State, note_of};
use crate::objects::pack_name;
use crate::pack::Place;
use crate::ports::Reading;
use crate::upgrades::Author;
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};

/// Bounds the log that a start has to replay when there are few writes.
const INTERVAL_TICKS: u64 = 60;
/// A sync waits for the bucket only while checkpoints take less than this.
const FAST_TICKS: u64 = 4;
const ORPHANS_INTERVAL_TICKS: u64 = 3_600;
/// Cleaning can leave a little garbage in the leaves, which a further checkpoint then cleans.
const FRUITLESS_MAX: u32 = 8;
/// While the bucket refuses deletes, further garbage is forgotten. A later listing finds it again.
const DELETABLE_MAX: usize = 1 << 16;

/// A backup that is being stored, or a slow listing, delays garbage for fewer checkpoints.
const BACKUP_WAITS_USUAL: u32 = 3;

/// What the newest checkpoint's root needs before the next checkpoint may begin.
pub(crate) struct Publication {
    pub checkpoint: u64,
    pub root: Option<Published>,
    /// The bucket probably has it already.
    pub is_check: bool,
    pub has_unnumbered_root: bool,
}

#[derive(Default)]
pub(super) struct Checkpoints {
    is_running: bool,
    pub finished: Option<Box<Checkpoint>>,
    pub promised_bytes: u64,
    pub snapshot_bytes: u64,
    pub is_forced: bool,
    pub is_requested: bool,
    wants_snapshot: bool,
    /// The number of the snapshot for which a new version waits.
    upgrade_snapshot: Option<u64>,
    /// The newest checkpoint's root is still to be stored in the bucket, or to be looked for there.
    is_unpublished: bool,
    checks_root: bool,
    /// The bucket may still have the root of release 0.4.0.
    pub has_unnumbered_root: bool,
    has_rival: bool,
    /// The counter's number of approvals.
    pub approvals: u64,
    /// It is off during an import, which no snapshot may show in part.
    pub takes_snapshots: bool,
    pub needs_cleaning: bool,
    /// An operation waits for room.
    is_awaited: bool,
    /// The checkpoints since the last operation.
    fruitless: u32,
    /// Since the last checkpoint began.
    ticks: u64,
    was_slow: bool,
    orphans_in_ticks: u64,
    waiting_bytes: u64,
    /// How many checkpoints in a row have kept garbage for lack of a list of the backups.
    backup_waits: u32,
    damaged: BTreeSet<PackId>,
    lost: BTreeSet<PackId>,
    /// Objects that a committed manifest has given up.
    pub deletable: VecDeque<ObjectId>,
    /// Packs in the cluster that a committed manifest has given up, until a commit deletes them.
    given_up: BTreeSet<Bytes>,
}

impl Checkpoints {
    pub(super) fn tick(&mut self) {
        self.ticks += 1;
        self.orphans_in_ticks = self.orphans_in_ticks.saturating_sub(1);
    }
}

impl Volume {
    pub fn wants_checkpoint(&self) -> bool {
        let (state, retention) = (&self.checkpoints, &self.settings.retention);
        if state.is_running || !state.given_up.is_empty() {
            return false;
        }
        let has_news = self.log.last().0 > self.image.root.ops;
        let is_long = || self.space().is_checkpoint_due() || state.ticks >= INTERVAL_TICKS;
        let has_garbage = state.waiting_bytes >= self.settings.pack_bytes
            && state.ticks >= retention.garbage_s.clamp(1, INTERVAL_TICKS * 5);
        state.is_forced
            || state.is_requested
            || state.wants_snapshot
            || !state.lost.is_empty()
            || state.is_awaited
            || has_news && (self.bulk_ticks > 0 || self.leaves_backlog_to_bucket() || is_long())
            || state.ticks > 0 && (state.needs_cleaning || has_garbage || self.is_snapshot_due())
    }

    /// Whether a checkpoint will probably commit the pending operations sooner than records would. It has to upload them
    /// in any case.
    pub(super) fn leaves_backlog_to_bucket(&self) -> bool {
        self.settings.has_bucket
            && self.log.pending_bytes() >= self.settings.checkpoint_bytes / 2
            && self.checkpoints.ticks < FAST_TICKS
            && !self.checkpoints.was_slow
    }

    /// Whether a record needs a key of an earlier epoch, until the next checkpoint.
    pub fn has_old_keys(&self) -> bool {
        self.checkpoints.is_forced
    }

    fn is_snapshot_due(&self) -> bool {
        let (retention, ops) = (&self.settings.retention, self.log.last().0);
        self.checkpoints.takes_snapshots
            && cleaning::is_snapshot_due(retention, self.snapshots(), ops, self.now_s)
    }

    /// The next checkpoint writes the part of the index that was in this pack again, from memory.
    pub(crate) fn replace_index_in(&mut self, lost: PackId) {
        self.checkpoints.lost.insert(lost);
    }

    pub(crate) fn begin_snapshots(&mut self) {
        self.checkpoints.takes_snapshots = true;
    }

    /// Returns whether a checkpoint or a commit can still free something.
    pub(super) fn make_room(&mut self) -> bool {
        let state = &mut self.checkpoints;
        if state.is_running
            || !self.outbox.is_empty()
            || !self.trash.is_empty()
            || !state.given_up.is_empty()
        {
            return true;
        }
        state.is_awaited = self.log.last().0 > self.image.root.ops
            || state.needs_cleaning
            || state.fruitless < FRUITLESS_MAX;
        state.is_awaited
    }

    /// Asks for a checkpoint, unless the newest one has all there is to store.
    pub fn request_checkpoint(&mut self) {
        self.checkpoints.is_requested |= self.settings.has_bucket
            && (self.log.last().0 > self.image.root.ops || self.scrub != self.image.catalog.scrub);
    }

    /// Asks for the checkpoint of a clean stop, unless one is under way. Returns [`Self::is_in_bucket`].
    pub fn request_last_checkpoint(&mut self) -> bool {
        if !self.checkpoints.is_running {
            self.request_checkpoint();
        }
        self.is_in_bucket()
    }

    /// Takes the owner's snapshot, and returns its number. It is `None` if the next checkpoint would delete it again.
    pub fn take_snapshot(&mut self) -> Option<u64> {
        (self.settings.retention.recent > 0).then(|| self.request_snapshot())
    }

    /// Returns whether the application with this compose hash may write. If another version has written last, that takes
    /// a committed snapshot, which the first call asks for. Call it until it returns true.
    pub fn admit_version(&mut self, compose_hash: [u8; 32]) -> bool {
        let author = Author::Version(compose_hash);
        if self.metadata.author == author {
            return true;
        }
        if self.settings.has_bucket && self.tree.entries(ROOT).next().is_some() {
            let asked = self.checkpoints.upgrade_snapshot;
            let number = asked.unwrap_or_else(|| self.request_snapshot());
            self.checkpoints.upgrade_snapshot = Some(number);
            if !self.image.upgrades.contains_key(&number) {
                return false;
            }
        }
        // No later write is committed without this change.
        (self.metadata.author, self.checkpoints.upgrade_snapshot) = (author, None);
        self.commit_metadata();
        true
    }

    /// Who wrote the files of this snapshot, if it is one from before an upgrade and its week has not passed.
    pub fn author_before_upgrade(&self, number: u64) -> Option<Author> {
        self.image.upgrades.get(&number).map(|it| it.author)
    }

    /// Makes the next checkpoint a snapshot, and returns its number.
    pub(crate) fn request_snapshot(&mut self) -> u64 {
        self.checkpoints.wants_snapshot = true;
        self.checkpoint_number() + 1 + u64::from(self.checkpoints.is_running)
    }

    /// Whether the bucket alone restores every operation so far, and no checkpoint is under way.
    pub fn is_in_bucket(&self) -> bool {
        let state = &self.checkpoints;
        self.image.published.is_some()
            && self.log.last().0 == self.image.root.ops
            && !(state.is_running || state.is_requested || self.wants_publication())
    }

    /// The number of operations in the newest checkpoint. `None` until that checkpoint's root is in the bucket.
    pub fn operations_in_bucket(&self) -> Option<u64> {
        (!self.checkpoints.is_unpublished).then_some(self.image.root.ops)
    }

    pub fn wants_publication(&self) -> bool {
        self.checkpoints.is_unpublished || self.checkpoints.checks_root
    }

    /// Has the newest root stored again if the bucket lacks it.
    pub(crate) fn check_root(&mut self) {
        self.checkpoints.checks_root = self.image.published.is_some();
    }

    pub(crate) fn begin_publication(&mut self) -> Option<Publication> {
        self.wants_publication().then(|| Publication {
            checkpoint: self.checkpoint_number(),
            root: self.image.published.clone(),
            is_check: !self.checkpoints.is_unpublished,
            has_unnumbered_root: self.checkpoints.has_unnumbered_root,
        })
    }

    pub(crate) fn end_publication(&mut self, done: &Publication) {
        self.checkpoints.has_unnumbered_root &= done.root.is_none();
        if done.checkpoint == self.checkpoint_number() {
            (
                self.checkpoints.is_unpublished,
                self.checkpoints.checks_root,
            ) = (false, false);
            self.complete_loss();
        }
    }

    /// Whether garbage stays in the bucket because the cluster keeps failing to list its backups.
    pub fn waits_for_backups(&self) -> bool {
        self.checkpoints.backup_waits >= BACKUP_WAITS_USUAL
    }

    /// Returns once that a checkpoint has found a root with writes that this volume lacks.
    pub fn take_rival(&mut self) -> bool {
        std::mem::take(&mut self.checkpoints.has_rival)
    }

    /// `None` while another one runs, or until its root is published. Older roots expire only after that.
    pub(crate) fn begin_checkpoint(&mut self, is_complete: bool) -> Option<Job> {
        assert!(self.has_files());
        if self.checkpoints.is_running || self.wants_publication() {
            return None;
        }
        let (space, ops) = (self.space(), self.log.last().0);
        let purpose = if std::mem::take(&mut self.checkpoints.wants_snapshot) {
            match self.checkpoints.upgrade_snapshot == Some(self.checkpoint_number() + 1) {
                true => Purpose::UpgradeSnapshot(self.metadata.author),
                false => Purpose::ExtraSnapshot,
            }
        } else if self.is_snapshot_due() {
            Purpose::Snapshot
        } else if self.checkpoints.takes_snapshots || is_complete {
            Purpose::Ordinary
        } else {
            Purpose::Partial
        };
        let mut image = self.image.clone();
        image.catalog.scrub = self.scrub.clone();
        let (items, changed) = self.tree.freeze();
        let state = &mut self.checkpoints;
        let seeks_orphans = self.settings.has_bucket && state.orphans_in_ticks == 0;
        if seeks_orphans {
            state.orphans_in_ticks = ORPHANS_INTERVAL_TICKS;
            state.damaged.clear();
        }
        if !self.settings.has_bucket {
            state.promised_bytes =
                space.dirty_bytes + space.size.index_bytes + space.cleaning_bytes();
        }
        state.fruitless = if ops == self.image.root.ops {
            state.fruitless + 1
        } else {
            0
        };
        (state.is_running, state.is_forced, state.is_awaited) = (true, false, false);
        (state.ticks, state.is_requested) = (0, false);
        Some(Job {
            volume: self.id,
            settings: self.settings,
            now_s: self.now_s,
            ops,
            approvals: state.approvals,
            items,
            changed,
            counts: self.tree.counts().clone(),
            data_bytes: space.size.data_bytes,
            image,
            objects: self.objects.clone(),
            cleaning_bytes: space.cleaning_bytes(),
            snapshot_budget_bytes: space.snapshot_budget_bytes(self.extra_bytes),
            purpose,
            metadata: self.metadata.clone(),
            seeks_orphans,
            damaged: state.damaged.clone(),
            lost: std::mem::take(&mut state.lost),
        })
    }

    pub(crate) fn end_checkpoint(&mut self, mut checkpoint: Checkpoint) {
        for (id, pack) in std::mem::take(&mut checkpoint.resident) {
            self.put_later(pack_name(id), pack);
        }
        self.checkpoints.was_slow = self.checkpoints.ticks >= FAST_TICKS;
        self.checkpoints.promised_bytes = 0;
        self.checkpoints.finished = Some(Box::new(checkpoint));
    }

    pub(super) fn adopt_checkpoint(&mut self) {
        let state = &mut self.checkpoints;
        let checkpoint = *state.finished.take().expect("a root comes from one");
        assert!(Op(checkpoint.image.root.ops) <= self.log.committed());
        for (key, old, new) in &checkpoint.stored {
            self.tree.rebase(key, old, new);
        }
        let packs = &checkpoint.image.manifest.packs;
        self.tree
            .forget_packs(|number| packs.get(&number).is_none_or(|it| it.retired.is_some()));
        // Roots go first, so that the bucket keeps none without its packs.
        let mut deletable =
            Vec::from_iter(checkpoint.garbage.roots.into_iter().map(ObjectId::Root));
        for pack in checkpoint.garbage.packs {
            assert!(
                !checkpoint.image.needs(&pack),
                "a checkpoint gives up a pack that it needs"
            );
            match pack.place {
                Place::Bucket => deletable.push(ObjectId::Pack(pack.id)),
                Place::Cluster => {
                    state.given_up.insert(pack_name(pack.id));
                    self.trash.insert(pack_name(pack.id));
                }
            }
        }
        // If the owner has given data up meanwhile, the next checkpoint finds these objects as orphans, and holds them.
        if checkpoint.image.catalog.decisions == self.metadata.decisions {
            state.deletable.extend(deletable);
            state.deletable.truncate(DELETABLE_MAX);
        }
        state.is_unpublished = true;
        state.backup_waits = match checkpoint.garbage.waits_for_backups {
            true => state.backup_waits.saturating_add(1),
            false => 0,
        };
        state.has_rival |= checkpoint.has_rival;
        self.image = checkpoint.image;
        state.snapshot_bytes = cleaning::snapshot_bytes(&self.image.manifest);
        (state.damaged, state.waiting_bytes) =
            (checkpoint.damaged, checkpoint.garbage.waiting_bytes);
        (state.needs_cleaning, state.is_running) = (checkpoint.needs_cleaning, false);
    }

    /// Whether a name in the trash must stay.
    pub(super) fn needs_object(&mut self, name: &Bytes) -> bool {
        !self.checkpoints.given_up.remove(name) && self.objects.get(name).is_some()
    }

    /// Whether the cluster's data still continues the newest checkpoint.
    pub(crate) fn may_delete(&self, reading: &Reading) -> bool {
        let note = note_of(reading);
        self.image.catalog.history == Some(reading.history)
            && (note.state, note.approvals) == (State::Ready, self.checkpoints.approvals)
    }

    /// Whether the newest checkpoint or one of its snapshots is stored in this object.
    pub(crate) fn needs(&self, id: ObjectId) -> bool {
        (self.image.packs()).any(|it| ObjectId::Pack(it.id) == id && self.image.needs(it))
    }

    pub(crate) fn deletable(&mut self) -> &mut VecDeque<ObjectId> {
        &mut self.checkpoints.deletable
    }

    /// How many objects wait for their deletion from the bucket.
    pub fn pending_deletes(&self) -> usize {
        self.checkpoints.deletable.len()
    }
}
