//! The keys, their history and their revisions. A keyspace knows nothing of requests, quotas or time.

mod changed;
mod compaction;
mod copy;
mod hash;
mod stored;

pub(crate) use stored::{Loader, Record};

use crate::budget::{Budget, HISTORY_STEPS, STEP_BYTES};
use crate::error::Error;
use crate::request::KeyRange;
use crate::version::{ByKey, ByLease, KeyId, Metadata, Position, Version};
use bytes::Bytes;
use std::sync::Arc;
use synod_index::Index;

/// A delete is recorded in blocks of this many keys, so that compaction can free it in small steps.
const DELETE_BLOCK_LEN: usize = 256;
/// The compacted revision before the first compaction, as in etcd.
const NEVER_COMPACTED: i64 = -1;

/// The revision that deleted a version, or [`NOT_DELETED`].
type DeletedAt = i64;
const NOT_DELETED: DeletedAt = i64::MAX;

/// An entry of the history.
#[derive(Clone)]
pub(crate) enum Change {
    Put(Version),
    /// The deleted versions, in key order.
    Delete(Arc<[Version]>),
    /// A delete at the compacted revision. Its versions are gone, but a watcher may still need the keys.
    Tombstones(Arc<[Bytes]>),
}

#[derive(Clone)]
pub(crate) struct Keyspace {
    revision: i64,
    compacted: i64,
    /// The compacted revision was copied from another store, without its changes.
    starts_from_copy: bool,
    /// The next change for compaction to process, while there is one.
    sweep_from: Option<Position>,
    /// The newest version of each key. A deleted one stays until it is compacted.
    latest: Index<ByKey, DeletedAt>,
    /// All other versions.
    older: Index<(KeyId, Position), (Version, DeletedAt)>,
    next_key_id: KeyId,
    /// The live versions that have a lease.
    leased: Index<ByLease, ()>,
    /// Every change from the compacted revision on.
    changes: Index<Position, Change>,
    /// The cost of all versions and tombstones.
    bytes: u64,
    live_bytes: u64,
    live_keys: u64,
    /// The cost of the versions that this copy has freed. It differs between replicas.
    freed_bytes: u64,
}

impl Default for Keyspace {
    fn default() -> Self {
        Self {
            revision: 1,
            compacted: NEVER_COMPACTED,
            starts_from_copy: false,
            sweep_from: None,
            latest: Index::default(),
            older: Index::default(),
            next_key_id: KeyId::default(),
            leased: Index::default(),
            changes: Index::default(),
            bytes: 0,
            live_bytes: 0,
            live_keys: 0,
            freed_bytes: 0,
        }
    }
}

impl Keyspace {
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    pub(crate) fn compacted(&self) -> i64 {
        self.compacted
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(crate) fn freed_bytes(&self) -> u64 {
        self.freed_bytes
    }

    pub(crate) fn live_keys(&self) -> u64 {
        self.live_keys
    }

    pub(crate) fn check_readable(&self, revision: i64) -> Result<(), Error> {
        if revision > self.revision {
            Err(Error::FutureRevision)
        } else if revision < self.compacted {
            Err(Error::Compacted)
        } else {
            Ok(())
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Version> {
        self.get_at(key, self.revision)
    }

    /// The version that was live at a readable revision.
    pub(crate) fn get_at(&self, key: &[u8], revision: i64) -> Option<&Version> {
        let (latest, deleted_at) = self.latest.get_key_value(key)?;
        self.resolve(&latest.0, *deleted_at, revision)
    }

    fn resolve<'a>(
        &'a self,
        latest: &'a Version,
        deleted_at: DeletedAt,
        revision: i64,
    ) -> Option<&'a Version> {
        let (version, deleted_at) = match latest.mod_revision() <= revision {
            true => (latest, deleted_at),
            false => self.older_before(latest, Position::first_of(revision + 1))?,
        };
        (revision < deleted_at).then_some(version)
    }

    /// The newest superseded version before `end` that has the key of `version`.
    fn older_before(&self, version: &Version, end: Position) -> Option<(&Version, DeletedAt)> {
        let id = version.key_id();
        let found = self.older.last_before(|older| *older < (id, end));
        let (_, (older, deleted_at)) = found.filter(|((older_id, _), _)| *older_id == id)?;
        Some((older, *deleted_at))
    }

    /// The id for the version that follows `latest`.
    fn key_id_after(latest: Option<&Version>, newest: &mut KeyId) -> KeyId {
        if let Some(latest) = latest {
            return latest.key_id();
        }
        newest.0 += 1;
        *newest
    }

    /// Visits, in key order, the versions in `range` that were live at a readable revision.
    pub(crate) fn scan<'a>(
        &'a self,
        range: &KeyRange,
        revision: i64,
        budget: &mut Budget,
        mut visit: impl FnMut(&'a Version),
    ) -> Result<(), Error> {
        let mut step = |(latest, deleted_at): (&'a ByKey, &DeletedAt)| {
            let found = self.resolve(&latest.0, *deleted_at, revision);
            let history_steps = HISTORY_STEPS * u64::from(latest.0.mod_revision() > revision);
            let data_bytes = found.unwrap_or(&latest.0).data_bytes();
            budget.work(1 + history_steps + data_bytes / STEP_BYTES)?;
            if let Some(version) = found {
                visit(version);
            }
            Ok(())
        };
        if range.end.is_empty() {
            return self
                .latest
                .get_key_value(&range.key[..])
                .map_or(Ok(()), step);
        }
        self.latest
            .seek(|latest| latest.order() < &range.key[..])
            .take_while(|(latest, _)| range.contains(latest.order()))
            .try_for_each(&mut step)
    }

    /// One item for each stored key of the range, in order: its version at a readable revision, if it had one.
    pub(crate) fn walk(
        &self,
        range: &KeyRange,
        revision: i64,
    ) -> impl Iterator<Item = Option<&Version>> {
        self.latest
            .seek(|latest| latest.order() < &range.key[..])
            .take_while(|(latest, _)| range.contains(latest.order()))
            .map(move |(latest, deleted_at)| self.resolve(&latest.0, *deleted_at, revision))
    }

    /// The live versions with this lease, in key order.
    pub(crate) fn leased_to(&self, lease: i64) -> impl Iterator<Item = &Version> {
        self.leased
            .seek(|leased| leased.0.lease() < lease)
            .map(|(leased, ())| &leased.0)
            .take_while(move |version| version.lease() == lease)
    }

    /// The first live key with this lease that is not before `from`.
    pub(crate) fn first_leased_key(&self, lease: i64, from: &[u8]) -> Option<&[u8]> {
        let (first, ()) = self
            .leased
            .seek(|it| (it.0.lease(), it.0.key()) < (lease, from))
            .next()?;
        (first.0.lease() == lease).then(|| first.0.key())
    }

    /// The lease of each live key that has one.
    pub(crate) fn leases_in_use(&self) -> impl Iterator<Item = i64> {
        self.leased.iter().map(|(leased, ())| leased.0.lease())
    }

    pub(crate) fn changes_from(
        &self,
        from: Position,
    ) -> impl Iterator<Item = (&Position, &Change)> {
        self.changes.seek(|position| *position < from)
    }

    /// Begins the next revision. It exists only once something has changed.
    pub(crate) fn writer(&mut self) -> Writer<'_> {
        let next = Position::first_of(self.revision + 1);
        let keyspace = self;
        Writer { keyspace, next }
    }

    /// Makes `version` the latest one of its key.
    fn install(&mut self, version: &Version) {
        let entry = (ByKey(version.clone()), NOT_DELETED);
        let replaced = self.latest.insert_with(version.key(), |_| entry);
        self.record_latest(version, replaced);
    }

    /// Updates the other indexes and the totals.
    fn record_latest(&mut self, version: &Version, replaced: Option<(ByKey, DeletedAt)>) {
        if let Some((ByKey(replaced), deleted_at)) = replaced {
            if deleted_at == NOT_DELETED {
                self.retire(&replaced);
            }
            let place = (replaced.key_id(), replaced.position());
            self.older.insert(place, (replaced, deleted_at));
        }
        if version.lease() != 0 {
            self.leased.insert(ByLease(version.clone()), ());
        }
        self.bytes += version.cost_bytes();
        self.live_bytes += version.cost_bytes();
        self.live_keys += 1;
    }

    /// The newest version of `key`, even if it is deleted.
    fn latest_of(&self, key: &[u8]) -> Option<(Version, DeletedAt)> {
        let (latest, deleted_at) = self.latest.get_key_value(key)?;
        Some((latest.0.clone(), *deleted_at))
    }

    /// Accounts for a version that is no longer live.
    fn retire(&mut self, version: &Version) {
        if version.lease() != 0 {
            self.leased.remove(&ByLease(version.clone()));
        }
        self.live_bytes -= version.cost_bytes();
        self.live_keys -= 1;
    }

    fn mark_deleted(&mut self, version: &Version, revision: i64) {
        self.mark_range_deleted(version, version, revision);
    }

    /// Keys that were deleted earlier keep their revision.
    fn mark_range_deleted(&mut self, first: &Version, last: &Version, revision: i64) {
        let mark = |deleted_at: &mut DeletedAt| *deleted_at = revision.min(*deleted_at);
        self.latest.update_range(first.key(), last.key(), mark);
    }
}

/// Makes the changes of one revision. It may put each key only once.
pub(crate) struct Writer<'a> {
    keyspace: &'a mut Keyspace,
    next: Position,
}

impl Writer<'_> {
    /// The keyspace with the changes so far.
    pub(crate) fn keyspace(&self) -> &Keyspace {
        self.keyspace
    }

    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        let (keyspace, position, mut made) = (&mut *self.keyspace, self.next, None);
        let replaced = keyspace.latest.insert_with(key, |latest| {
            let (create_revision, version) = match latest {
                Some((ByKey(live), NOT_DELETED)) => (live.create_revision(), live.version() + 1),
                _ => (position.revision, 1),
            };
            let metadata = Metadata {
                position,
                create_revision,
                version,
                lease,
            };
            let id = Keyspace::key_id_after(latest.map(|it| &it.0.0), &mut keyspace.next_key_id);
            let version = made.insert(Version::new(metadata, id, key, value));
            (ByKey(version.clone()), NOT_DELETED)
        });
        let version = made.expect("the index has asked for it");
        keyspace.record_latest(&version, replaced);
        self.record(Change::Put(version));
    }

    /// Deletes `versions`, which are all the live ones in some range, in key order.
    pub(crate) fn delete_range(&mut self, versions: &[Version]) {
        if let Some((first, last)) = versions.first().zip(versions.last()) {
            let revision = self.next.revision;
            self.keyspace.mark_range_deleted(first, last, revision);
        }
        self.record_deletes(versions);
    }

    /// Deletes live versions, which are in key order.
    pub(crate) fn delete(&mut self, versions: &[Version]) {
        for version in versions {
            self.keyspace.mark_deleted(version, self.next.revision);
        }
        self.record_deletes(versions);
    }

    fn record_deletes(&mut self, versions: &[Version]) {
        for block in versions.chunks(DELETE_BLOCK_LEN) {
            for version in block {
                self.keyspace.retire(version);
            }
            self.record(Change::Delete(block.into()));
        }
    }

    fn record(&mut self, change: Change) {
        self.keyspace.revision = self.next.revision;
        self.keyspace.changes.insert(self.next, change);
        self.next = self.next.next();
    }
}
