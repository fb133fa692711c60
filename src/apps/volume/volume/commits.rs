//! What the next commit holds. One is in flight at a time, and it takes every operation that has queued up meanwhile.
//! What does not fit in its request becomes further records, which are stored ahead of it.

use super::Volume;
use crate::cipher;
use crate::error::Error;
use crate::log::Op;
use crate::note::{ApprovalId, Head};
use crate::objects::{
    REQUEST_BYTES_MAX, REQUEST_OBJECTS_MAX, cost_bytes, only, pack_name, record_name, records_below,
};
use crate::ports::{Cluster, Keys, ObjectChanges, Room};
use crate::record::{Body, Trailer};
use bytes::Bytes;
use std::collections::VecDeque;

/// Packs that share a commit with the program's operations, and so delay them.
const PACKS_BYTES_MAX: u64 = 384 << 10;
/// So much data that no sync has asked for is a bulk load. A checkpoint commits it without passing through the cluster.
const BULK_BYTES: u64 = 4 << 20;
/// After that, a bulk load goes through the cluster after all.
const BULK_TICKS_MAX: u32 = 10;
/// The records of one commit. Its first operation waits for all of them.
const RECORDS_MAX: usize = 16;
/// With this much free, a volume is no longer reported as full.
const FREE_BYTES_MIN: u64 = 1 << 20;

pub(crate) struct Commit {
    pub head: Head,
    pub changes: ObjectChanges,
    pub has_root: bool,
    /// The approval whose change this commit completes.
    pub completes: Option<ApprovalId>,
    /// The records before the last, which do not fit in the request.
    pub backlog: Vec<(Bytes, Bytes)>,
    /// How many of them ordinary writes have stored, so that they need no staging.
    pub backlog_stored: usize,
    /// The records, until they are encrypted.
    bodies: VecDeque<Body>,
    /// The last operation of each record.
    lasts: Vec<Op>,
    /// How many objects it takes from the outbox.
    sent: usize,
}

impl Commit {
    fn push(&mut self, body: Body) {
        self.lasts.push(Op(body.ops_before + body.ops.len() as u64));
        self.bodies.push_back(body);
    }

    /// Encrypts the commit's records. This is a separate step so that it runs without the volume's lock.
    pub(crate) fn encrypt(&mut self, keys: &dyn Keys) -> Result<(), Error> {
        while let Some(body) = self.bodies.front() {
            let record = body.encrypt(&self.head.hash, keys)?;
            self.head.hash = cipher::hash(&record);
            let name = record_name(self.head.next, &self.head.hash);
            // The last record is usually the smallest. It is in the request, because standbys watch for new objects.
            match self.bodies.len() == 1 {
                true => self.changes.puts.push((name, record)),
                false => self.backlog.push((name, record)),
            }
            self.head.next += 1;
            self.bodies.pop_front();
        }
        Ok(())
    }
}

impl Volume {
    /// Call it every second, with the Unix time.
    pub fn tick(&mut self, now_s: u64) {
        self.now_s = now_s;
        self.checkpoints.tick();
        let is_bulk = self.settings.has_bucket && self.log.pending_bytes() >= BULK_BYTES;
        if is_bulk && self.bulk_ticks < BULK_TICKS_MAX {
            self.bulk_ticks += 1;
        } else {
            self.requested = self.log.last();
        }
        if self.full_ticks > 0 {
            let is_full = self.usage().free_bytes < FREE_BYTES_MIN;
            self.full_ticks = if is_full { self.full_ticks - 1 } else { 0 };
            // The answer shows whether the quota has been raised.
            self.needs_refresh = true;
        }
    }

    pub fn wants_commit(&self) -> bool {
        self.requested > self.log.committed() || self.wants_upkeep()
    }

    /// Like [`Self::wants_commit`], but it leaves a large backlog to a checkpoint while the bucket is fast.
    pub fn wants_commit_now(&self) -> bool {
        self.wants_upkeep() || self.wants_commit() && !self.leaves_backlog_to_bucket()
    }

    /// Whether a commit is due even without operations.
    fn wants_upkeep(&self) -> bool {
        self.needs_refresh
            || !self.outbox.is_empty()
            || !self.trash.is_empty()
            || self.checkpoints.finished.is_some()
    }

    /// Makes a commit due, which also shows whether this copy may still write.
    pub fn refresh(&mut self) {
        self.needs_refresh = true;
    }

    pub(crate) fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    pub(crate) fn wanted_bytes(&self) -> u64 {
        self.space().wanted_bytes(self.extra_bytes)
    }

    pub(crate) fn idle_bytes(&self) -> u64 {
        self.space().idle_bytes()
    }

    pub(crate) fn put_later(&mut self, name: Bytes, value: Bytes) {
        self.outbox_bytes += cost_bytes(&value);
        self.outbox.push_back((name, value));
    }

    /// Returns whether the object is still needed.
    pub(crate) fn repair_later(&mut self, name: &Bytes) -> bool {
        let is_given_up =
            name.starts_with(b"p") && !self.image.packs().any(|it| pack_name(it.id) == *name);
        let is_needed = !is_given_up || self.checkpoints.finished.is_some();
        let value = self.objects.get(name).filter(|_| is_needed).cloned();
        value.map(|it| self.put_later(name.clone(), it)).is_some()
    }

    pub(crate) fn delete_later(&mut self, name: Bytes) {
        self.trash.insert(name);
    }

    pub(crate) fn begin_commit(&mut self, cluster: &dyn Cluster) -> Commit {
        let reserve_bytes = self.wanted_bytes();
        // Operations that are accepted from now on must not count on what this commit gives back.
        self.room.reserved_bytes = self.room.reserved_bytes.min(reserve_bytes);
        let is_refresh = std::mem::take(&mut self.needs_refresh);
        let mut commit = Commit {
            head: self.log.head(),
            changes: ObjectChanges {
                reserve_bytes: Some(reserve_bytes),
                is_full: self.full_ticks > 0,
                ..ObjectChanges::default()
            },
            has_root: false,
            completes: None,
            backlog: Vec::new(),
            backlog_stored: 0,
            bodies: VecDeque::new(),
            lasts: Vec::new(),
            sent: 0,
        };
        let mut bytes = 0;
        for (name, value) in self.outbox.iter().take(REQUEST_OBJECTS_MAX) {
            if bytes > 0 && bytes + cost_bytes(value) > PACKS_BYTES_MAX {
                break;
            }
            bytes += cost_bytes(value);
            commit.changes.puts.push((name.clone(), value.clone()));
            commit.sent += 1;
        }
        let budget_bytes = REQUEST_BYTES_MAX.saturating_sub(bytes);
        self.add_record(&mut commit, budget_bytes.min(self.settings.record_bytes));
        self.add_deletes(&mut commit);
        // A backlog would delay whoever waits for a refresh or a checkpoint, and cannot use what the deletes free.
        let is_plain = !is_refresh && commit.sent == 0 && commit.changes.deletes.is_empty();
        if is_plain && cluster.should_stage() {
            self.add_backlog(&mut commit);
        }
        commit
    }

    fn add_record(&mut self, commit: &mut Commit, budget_bytes: u64) {
        let finished = self.checkpoints.finished.as_ref();
        let finished = finished.filter(|_| commit.sent == self.outbox.len());
        let root = finished.map(|it| it.image.root.clone());
        let committed = self.log.committed();
        let before = root
            .as_ref()
            .map_or(committed, |it| committed.max(Op(it.ops)));
        let ops = match self.requested > before {
            true => self.log.take(before, budget_bytes),
            false => Vec::new(),
        };
        if ops.is_empty() && root.is_none() {
            return;
        }
        if let Some(root) = &root {
            commit.head.first = self.log.first_after(Op(root.ops));
            commit
                .changes
                .deletes
                .push(records_below(commit.head.first));
        }
        commit.has_root = root.is_some();
        let has_metadata = std::mem::take(&mut self.is_metadata_changed) || root.is_some();
        let trailer = Trailer {
            time_s: self.now_s,
            checkpoint: finished.map_or(0, |it| it.image.manifest.number),
            metadata: has_metadata.then(|| self.metadata.clone()),
            published: finished.and_then(|it| it.image.published.clone()),
        };
        commit.push(Body {
            ops_before: before.0,
            ops,
            root,
            trailer,
        });
    }

    fn add_backlog(&self, commit: &mut Commit) {
        while let Some(&before) = commit.lasts.last()
            && self.requested > before
            && commit.lasts.len() < RECORDS_MAX
        {
            commit.push(Body {
                ops_before: before.0,
                ops: self.log.take(before, self.settings.record_bytes),
                root: None,
                trailer: Trailer {
                    time_s: self.now_s,
                    ..Trailer::default()
                },
            });
        }
    }

    fn add_deletes(&mut self, commit: &mut Commit) {
        while commit.changes.deletes.len() < REQUEST_OBJECTS_MAX
            && let Some(name) = self.trash.pop_first()
        {
            // An audit may have listed an object whose commit was in flight.
            if !self.needs_object(&name) {
                commit.changes.deletes.push(only(name));
            }
        }
    }

    pub(crate) fn end_commit(&mut self, commit: &Commit, room: Room, approvals: u64) {
        (self.room, self.checkpoints.approvals) = (room, approvals);
        for (_, value) in self.outbox.drain(..commit.sent) {
            self.outbox_bytes -= cost_bytes(&value);
        }
        self.objects.apply(&commit.changes);
        for (name, record) in &commit.backlog {
            self.objects.insert(name.clone(), record.clone());
        }
        for last in &commit.lasts {
            self.log.appended(commit.head, *last);
            self.bulk_ticks = 0;
        }
        if commit.has_root {
            self.adopt_checkpoint();
        }
    }
}
