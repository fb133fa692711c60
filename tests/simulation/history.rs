//! The one history that all replicas and all responses have to agree with.
//!
//! Every response names its revision, so the order of operations need not be searched for. They are linearizable if
//! each result matches the history at its revision, and if no operation has a lower revision than one that had
//! finished before it began.

use crate::replica::Replica;
use crate::scheduler::{self, now_ms};
use crate::world::world;
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::pb::KeyValue;
use synod_kv::{KeyRange, Kv, WatchCursor};

/// A longer time without a commit counts as an outage.
const OUTAGE_MS: u64 = 700;
/// A delete is applied or lost once the cluster has been committing for this long.
const DELETE_PENDING_MAX_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    /// All replicas, before and after restarts, apply the same change at each revision.
    Agreement,
    /// A disk opens after a power loss.
    Durability,
    Linearizability,
    /// A watcher gets every event once and in order, or is told that it is compacted.
    Watches,
    /// A lease lasts for its TTL after each acknowledged renewal, and for as long as its holder tries to renew it.
    LeaseHeld,
    LeaseEnds,
    BoundedHistory,
    Progress,
    /// No verified answer is forged, forked or stale.
    OneHistory,
}

#[derive(Default)]
pub struct History {
    pub violation: RefCell<Option<(Property, String)>>,
    /// The changes of each revision. A delete has version 0.
    revisions: RefCell<BTreeMap<i64, Vec<KeyValue>>>,
    versions: RefCell<BTreeMap<Bytes, BTreeMap<i64, KeyValue>>>,
    deleted_at_ms: RefCell<BTreeMap<Bytes, u64>>,
    /// Values that have been sent, and neither applied nor refused. No two writes have the same value.
    pending: RefCell<BTreeSet<Bytes>>,
    /// The key of each delete that has been sent and not answered, and `available_ms` at that time.
    pub unanswered_deletes: RefCell<Vec<(Bytes, u64)>>,
    /// The scenario gives up acknowledged writes in a recovery.
    pub accepts_loss: Cell<bool>,
    issued: Cell<u64>,
    /// The highest revision of a finished operation.
    pub acknowledged: Cell<i64>,
    /// The highest compacted revision of any replica.
    pub compacted: Cell<i64>,
    /// The time for which the cluster has been committing.
    pub available_ms: Cell<u64>,
    pub last_commit_ms: Cell<u64>,
}

/// Records everything that a replica applies.
pub async fn observe(replica: Rc<Replica>) {
    let (world, mut cursor) = (world(), WatchCursor::new(KeyRange::prefix(""), 1));
    loop {
        let (applied, kv) = (replica.store.root().0, world.keyspace(&replica));
        world
            .history
            .compacted
            .update(|it| it.max(kv.compacted_revision()));
        let unseen = world.history.revision() + 1..kv.compacted_revision();
        if !unseen.is_empty() && cursor.next_revision < unseen.end {
            world.history.record_compacted(&kv, unseen);
        }
        cursor.next_revision = cursor.next_revision.max(kv.compacted_revision());
        while cursor.next_revision <= kv.revision() {
            let events = kv.events(&mut cursor).unwrap();
            for events in events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision) {
                world
                    .history
                    .record(events.iter().map(|it| convert(&it.kv)).collect());
            }
        }
        if replica.process.is_dead() || replica.store.stop_reason().is_some() {
            return;
        }
        let next = replica
            .store
            .wait_applied(applied + 1, Duration::from_secs(60));
        // A log that is closing answers at once, and this task would then never yield.
        if next.await.is_err() || replica.store.root().0 == applied {
            scheduler::sleep_ms(1).await;
        }
    }
}

fn convert(kv: &synod_kv::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key.clone(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value.clone(),
        lease: kv.lease,
    }
}

impl History {
    pub fn fail(&self, property: Property, why: String) {
        // Nothing else is promised once a node lies.
        if world().liar.borrow().is_some()
            && ![Property::OneHistory, Property::Progress].contains(&property)
        {
            return;
        }
        self.violation
            .borrow_mut()
            .get_or_insert((property, format!("at {} ms: {why}", now_ms())));
        scheduler::stop();
    }

    pub fn require(&self, holds: bool, property: Property, why: impl FnOnce() -> String) {
        if !holds {
            self.fail(property, why());
        }
    }

    fn record(&self, changes: Vec<KeyValue>) {
        let revision = changes[0].mod_revision;
        if let Some(known) = self.revisions.borrow().get(&revision) {
            return self.require(*known == changes, Property::Agreement, || {
                format!("revision {revision} has two contents")
            });
        }
        for change in &changes {
            match change.version {
                0 => {
                    _ = self
                        .deleted_at_ms
                        .borrow_mut()
                        .insert(change.key.clone(), now_ms())
                }
                _ => self.settle(&change.value),
            }
            self.versions
                .borrow_mut()
                .entry(change.key.clone())
                .or_default()
                .insert(revision, change.clone());
        }
        self.revisions.borrow_mut().insert(revision, changes);
        let gap_ms = now_ms() - self.last_commit_ms.replace(now_ms());
        if gap_ms < OUTAGE_MS {
            self.available_ms.update(|ms| ms + gap_ms);
        }
    }

    /// A cold start or a recovery compacts at once the writes that it commits, so only the keys show those.
    fn record_compacted(&self, kv: &Kv, unseen: Range<i64>) {
        let mut request = synod_kv::RangeRequest::new(KeyRange::prefix(""));
        request.revision = unseen.end;
        let keys = kv.range(&request).unwrap().kvs;
        for key in keys.iter().filter(|it| unseen.contains(&it.mod_revision)) {
            self.record(vec![convert(key)]);
        }
        let is_pending = |(_, sent_ms): &(Bytes, u64)| {
            self.available_ms.get() - sent_ms <= DELETE_PENDING_MAX_MS
        };
        let mut deletes = self.unanswered_deletes.borrow().clone();
        deletes.retain(is_pending);
        // The holder of a lease checks that its key does not end early.
        let may_be_deleted =
            |it: &KeyValue| it.lease != 0 || deletes.iter().any(|(key, _)| *key == it.key);
        let mut deleted = self.all_at(unseen.end);
        deleted.retain(|it| keys.iter().all(|found| found.key != it.key) && may_be_deleted(it));
        for it in &mut deleted {
            (it.version, it.mod_revision) = (0, unseen.end - 1);
        }
        if !deleted.is_empty() {
            self.record(deleted);
        }
        // The new revisions cannot collide with lost ones, and a key may be overwritten before anybody reads it.
        let is_complete = keys.iter().map(convert).eq(self.all_at(unseen.end));
        self.require(
            is_complete || self.accepts_loss.get(),
            Property::Agreement,
            || format!("writes before revision {} are lost", unseen.end),
        );
    }

    pub fn new_value(&self, len: usize) -> Bytes {
        self.issued.update(|count| count + 1);
        let mut value = vec![0; len];
        value[..8].copy_from_slice(&self.issued.get().to_be_bytes());
        let value = Bytes::from(value);
        self.pending.borrow_mut().insert(value.clone());
        value
    }

    /// A write was applied or refused. Only one of the two may happen, and only once.
    pub fn settle(&self, value: &Bytes) {
        let was_pending = self.pending.borrow_mut().remove(value);
        self.require(was_pending, Property::Linearizability, || {
            "a write was applied twice, or although it was refused".to_owned()
        });
    }

    pub fn revision(&self) -> i64 {
        self.revisions
            .borrow()
            .keys()
            .next_back()
            .copied()
            .unwrap_or(1)
    }

    pub fn get(&self, key: &[u8], revision: i64) -> Option<KeyValue> {
        let versions = self.versions.borrow();
        let (_, found) = versions.get(key)?.range(..=revision).next_back()?;
        (found.version > 0).then(|| found.clone())
    }

    pub fn all_at(&self, revision: i64) -> Vec<KeyValue> {
        self.versions
            .borrow()
            .keys()
            .filter_map(|key| self.get(key, revision))
            .collect()
    }

    pub fn changes(&self, revisions: RangeInclusive<i64>) -> Vec<KeyValue> {
        let all = self.revisions.borrow();
        let found = all
            .range(revisions.start()..)
            .take_while(|(at, _)| revisions.contains(at));
        found.flat_map(|(_, changes)| changes.clone()).collect()
    }

    pub fn deleted_at_ms(&self, key: &str) -> Option<u64> {
        self.deleted_at_ms.borrow().get(key.as_bytes()).copied()
    }
}
