//! When a checkpoint begins, and what changes once it is committed. One runs at a time.

use super::Volume;
use crate::checkpoint::{Checkpoint, Job};
use crate::collector;
use crate::id::PackId;
use crate::log::Op;
use crate::objects::pack_name;
use crate::pack::Place;
use bytes::Bytes;
use std::collections::BTreeSet;

/// Bounds the log that a start has to replay when there are few writes.
const INTERVAL_TICKS: u64 = 60;
const ORPHANS_INTERVAL_TICKS: u64 = 3_600;
/// Cleaning can leave a little garbage in the leaves, which a further checkpoint then cleans.
const FRUITLESS_MAX: u32 = 8;

#[derive(Default)]
pub(super) struct Checkpoints {
    is_running: bool,
    pub finished: Option<Box<Checkpoint>>,
    pub promised_bytes: u64,
    pub snapshot_bytes: u64,
    pub is_forced: bool,
    /// The counter's number of approvals.
    pub approvals: u64,
    /// It is off during an import, which no snapshot may show in part.
    pub takes_snapshots: bool,
    pub needs_cleaning: bool,
    /// An operation waits for room.
    is_awaited: bool,
    /// The checkpoints since the last operation.
    fruitless: u32,
    ticks: u64,
    orphans_in_ticks: u64,
    waiting_bytes: u64,
    damaged: BTreeSet<PackId>,
    lost: BTreeSet<PackId>,
    /// Packs that a committed manifest has given up.
    deletable: Vec<PackId>,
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
            || !state.lost.is_empty()
            || state.is_awaited
            || has_news && (self.bulk_ticks > 0 || is_long())
            || state.ticks > 0 && (state.needs_cleaning || has_garbage || self.is_snapshot_due())
    }

    /// Whether a record needs a key of an earlier epoch, until the next checkpoint.
    pub fn has_old_keys(&self) -> bool {
        self.checkpoints.is_forced
    }

    fn is_snapshot_due(&self) -> bool {
        let (retention, ops) = (&self.settings.retention, self.log.last().0);
        self.checkpoints.takes_snapshots
            && collector::is_snapshot_due(retention, self.snapshots(), ops, self.now_s)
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

    /// `None` while another one runs.
    pub(crate) fn begin_checkpoint(&mut self, forces_snapshot: bool) -> Option<Job> {
        assert!(self.has_files());
        if self.checkpoints.is_running {
            return None;
        }
        let (space, ops) = (self.space(), self.log.last().0);
        let takes_snapshot = forces_snapshot || self.is_snapshot_due();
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
        state.ticks = 0;
        Some(Job {
            volume: self.id,
            settings: self.settings,
            now_s: self.now_s,
            ops,
            approvals: state.approvals,
            items,
            changed,
            data_bytes: space.size.data_bytes,
            image: self.image.clone(),
            objects: self.objects.clone(),
            cleaning_bytes: space.cleaning_bytes(),
            snapshot_budget_bytes: space.snapshot_budget_bytes(self.extra_bytes),
            takes_snapshot,
            seeks_orphans,
            damaged: state.damaged.clone(),
            lost: std::mem::take(&mut state.lost),
        })
    }

    pub(crate) fn end_checkpoint(&mut self, mut checkpoint: Checkpoint) {
        for (id, pack) in std::mem::take(&mut checkpoint.resident) {
            self.put_later(pack_name(id), pack);
        }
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
        for pack in checkpoint.given_up {
            match pack.place {
                Place::Bucket if checkpoint.image.manifest.approvals == state.approvals => {
                    state.deletable.push(pack.id)
                }
                // The decision is older than an approval. A later checkpoint finds the pack as an orphan.
                Place::Bucket => {}
                Place::Cluster => {
                    state.given_up.insert(pack_name(pack.id));
                    self.trash.insert(pack_name(pack.id));
                }
            }
        }
        self.image = checkpoint.image;
        state.snapshot_bytes = collector::snapshot_bytes(&self.image.manifest);
        (state.damaged, state.waiting_bytes) = (checkpoint.damaged, checkpoint.waiting_bytes);
        (state.needs_cleaning, state.is_running) = (checkpoint.needs_cleaning, false);
    }

    /// Whether a name in the trash must stay.
    pub(super) fn needs_object(&mut self, name: &Bytes) -> bool {
        !self.checkpoints.given_up.remove(name) && self.objects.get(name).is_some()
    }

    pub(crate) fn take_deletable(&mut self) -> Vec<PackId> {
        std::mem::take(&mut self.checkpoints.deletable)
    }

    pub fn has_deletable(&self) -> bool {
        !self.checkpoints.deletable.is_empty()
    }
}
