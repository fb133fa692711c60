//! The committed state: a chain of records that grows at its head, and is cleaned at its tail.
//!
//! Cleaning copies the live items of the oldest records to the head, as in a log-structured file system (Rosenblum and
//! Ousterhout, 1992). Unlike a snapshot, it needs room for only one more record, which a reserve guarantees.

use crate::error::Error;
use crate::item::{Change, Key, Value, cost_bytes, total_bytes};
use crate::load::{self, Download};
use crate::record::{self, Head, Header, RecordId};
use crate::storage::Storage;
use std::collections::{BTreeMap, BTreeSet};

const KIB: u64 = 1024;
/// Quota that only cleaning, and changes that need no more space, may use. It covers the deferred changes, one
/// operation, the garbage that is not worth a rewrite, one record for cleaning, and SQLite's journals.
pub const RESERVE_BYTES: u64 = 768 * KIB;
const RECORD_BYTES_MAX: u64 = 160 * KIB;
/// A record's header, its key, and what the store charges for a key.
const RECORD_OVERHEAD_BYTES: u64 = 512;
/// Cleaning starts when the records take this much more than twice the live items.
const SLACK_BYTES: u64 = 1024 * KIB;
/// A full quota starts a rewrite only if that frees this much, or a sixteenth of a small directory.
const GARBAGE_BYTES_MIN: u64 = 64 * KIB;
/// What one step of cleaning copies at most.
const STEP_BYTES_MAX: u64 = 2048 * KIB;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Space {
    Grows,
    MayUseReserve,
}

struct Stored {
    id: RecordId,
    /// The store's revision of the record when its hash was last known to be right.
    revision: Option<i64>,
    bytes: u64,
    /// The items whose newest version it holds.
    live: BTreeSet<Key>,
}

pub(crate) struct Chain {
    storage: Box<dyn Storage>,
    head: Head,
    records: BTreeMap<u64, Stored>,
    /// Each item with the number of its record.
    items: BTreeMap<Key, (Value, u64)>,
    stored_bytes: u64,
    live_bytes: u64,
    /// The overhead that the last rewrite could not remove.
    residue_bytes: u64,
    /// Records below this number are known to be deleted.
    collected: u64,
    /// Records below this number must be rewritten, because one is damaged or has an old key.
    outdated: u64,
    has_reserve: bool,
}

impl Chain {
    /// Loads the items without writing anything.
    pub(crate) fn read(mut storage: Box<dyn Storage>) -> Result<Self, Error> {
        let mut download = Download::default();
        download.update(&mut *storage)?;
        Self::replay(storage, download)
    }

    /// Loads the items, and fences every other copy. The download and the keys come first, because a copy that
    /// cannot start must leave the running one alone.
    pub(crate) fn claim(mut storage: Box<dyn Storage>) -> Result<Self, Error> {
        let mut download = Download::default();
        download.update(&mut *storage)?;
        for header in download.records.values().filter_map(|it| Header::of(it)) {
            storage.secret(header.epoch)?;
        }
        // Only records that were listed before the claim are certain to belong to fenced copies.
        let mut strays = download.listed.clone();
        let head = storage.claim()?;
        if head != download.head {
            download.update(&mut *storage)?;
            storage.confirm()?;
        }
        for id in &download.chain {
            strays.remove(id);
        }
        let strays = strays.into_keys().filter(|id| id.number >= head.first);
        storage.discard(&strays.collect::<Vec<_>>())?;
        let mut chain = Self::replay(storage, download)?;
        unless_full(chain.renew())?;
        Ok(chain)
    }

    fn replay(storage: Box<dyn Storage>, mut download: Download) -> Result<Self, Error> {
        let mut chain = Self {
            storage,
            head: download.head,
            records: BTreeMap::new(),
            items: BTreeMap::new(),
            stored_bytes: 0,
            live_bytes: 0,
            residue_bytes: 0,
            collected: 0,
            outdated: 0,
            has_reserve: false,
        };
        for id in download.chain.into_iter().rev() {
            let unreadable = Error::Unreadable(id.number);
            let bytes = download.records.remove(&id.hash).ok_or(unreadable)?;
            let epoch = Header::of(&bytes).ok_or(unreadable)?.epoch;
            if epoch != chain.storage.epoch() {
                chain.outdated = id.number + 1;
            }
            let changes =
                record::decrypt(&bytes, &*chain.storage.secret(epoch)?).ok_or(unreadable)?;
            chain.apply(id, download.listed.get(&id).copied(), &changes);
        }
        Ok(chain)
    }

    pub(crate) fn items(&self) -> BTreeMap<Key, Value> {
        self.items
            .iter()
            .map(|(key, (value, _))| (key.clone(), value.clone()))
            .collect()
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(crate) fn has_reserve(&self) -> bool {
        self.has_reserve
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.head.first < self.outdated
    }

    pub(crate) fn confirm(&mut self) -> Result<(), Error> {
        self.storage.confirm()
    }

    /// Commits all changes or, after [`Error::Full`], none.
    pub(crate) fn commit(&mut self, mut changes: Vec<Change>, space: Space) -> Result<(), Error> {
        changes.retain(|(key, value)| self.items.get(key).map(|(old, _)| old) != value.as_ref());
        if changes.is_empty() {
            return Ok(());
        }
        // Cleaning must outrun the writes, even while it passes records that are all live.
        self.clean_if_due(4 * total_bytes(&changes))?;
        let mut result = self.append_beside_reserve(&changes);
        if result == Err(Error::Full) && self.has_garbage() {
            self.release()?;
            match self.rewrite(self.head.next) {
                Ok(()) => self.residue_bytes = self.stored_bytes - self.live_bytes,
                failed => unless_full(failed)?,
            }
            result = self.append_beside_reserve(&changes);
        }
        if result == Err(Error::Full) && space == Space::MayUseReserve {
            self.release()?;
            result = self.append(&changes, self.head.first);
        }
        result
    }

    pub(crate) fn clean_if_due(&mut self, budget_bytes: u64) -> Result<(), Error> {
        if self.stored_bytes <= 2 * self.live_bytes + SLACK_BYTES {
            return Ok(());
        }
        unless_full(self.clean(budget_bytes.clamp(RECORD_BYTES_MAX, STEP_BYTES_MAX)))
    }

    /// Asks another node for the records, and rewrites damaged ones from memory. Returns whether there were any.
    pub(crate) fn audit(&mut self) -> Result<bool, Error> {
        self.storage.next_node();
        let listed = load::list(&mut *self.storage, self.head)?;
        let mut is_damaged = false;
        for stored in self.records.values_mut().rev() {
            let revision = listed.get(&stored.id).copied();
            if revision.is_none() || revision != stored.revision {
                let found = self.storage.get(&[stored.id])?;
                is_damaged = !found.iter().any(|it| record::hash(it) == stored.id.hash);
            }
            if is_damaged {
                self.outdated = self.outdated.max(stored.id.number + 1);
                break;
            }
            stored.revision = revision;
        }
        self.storage.confirm()?;
        self.has_reserve = false;
        unless_full(self.renew())?;
        unless_full(self.reserve()).map(|()| is_damaged)
    }

    fn renew(&mut self) -> Result<(), Error> {
        if !self.is_outdated() {
            return Ok(());
        }
        match self.reserve().and_then(|()| self.rewrite(self.outdated)) {
            Err(Error::Full) => self.release().and_then(|()| self.rewrite(self.outdated)),
            done => done,
        }
    }

    fn has_garbage(&self) -> bool {
        let worthwhile = GARBAGE_BYTES_MIN.min(self.live_bytes / 16 + 1);
        self.collected < self.head.first
            || self.stored_bytes - self.live_bytes >= self.residue_bytes + worthwhile
    }

    /// Cleans all records below `end`.
    fn rewrite(&mut self, end: u64) -> Result<(), Error> {
        self.collect()?;
        while self.head.first < end {
            self.clean(if self.has_reserve {
                STEP_BYTES_MAX
            } else {
                RECORD_BYTES_MAX
            })?;
        }
        Ok(())
    }

    /// Replaces as many of the oldest records as have live items within the budget.
    fn clean(&mut self, budget_bytes: u64) -> Result<(), Error> {
        let (mut changes, mut bytes, mut first) = (Vec::new(), 0, self.head.first);
        for stored in self.records.values() {
            let copy = |key: &Key| (key.clone(), Some(self.items[key].0.clone()));
            let live: Vec<_> = stored.live.iter().map(copy).collect();
            bytes += total_bytes(&live);
            if bytes > budget_bytes && first > self.head.first {
                break;
            }
            changes.extend(live);
            first += 1;
        }
        self.append(&changes, first)?;
        self.collect()
    }

    fn collect(&mut self) -> Result<(), Error> {
        if self.collected < self.head.first {
            self.storage.collect(self.head.first)?;
            self.collected = self.head.first;
        }
        Ok(())
    }

    fn reserve(&mut self) -> Result<(), Error> {
        if !self.has_reserve {
            self.storage.reserve()?;
            self.has_reserve = true;
        }
        Ok(())
    }

    fn release(&mut self) -> Result<(), Error> {
        self.has_reserve = false;
        self.storage.release()
    }

    fn append_beside_reserve(&mut self, changes: &[Change]) -> Result<(), Error> {
        self.reserve()?;
        self.append(changes, self.head.first)
    }

    /// Stores the changes, and commits them with one advance that also drops the records below `first`.
    fn append(&mut self, changes: &[Change], first: u64) -> Result<(), Error> {
        while !self.try_append(changes, first)? {
            match std::mem::take(&mut self.has_reserve) {
                true => self.reserve()?,
                false => self.release()?,
            }
        }
        Ok(())
    }

    /// Returns `false` after a cold start, which may have lost the new records, or a change of the reserve.
    fn try_append(&mut self, changes: &[Change], first: u64) -> Result<bool, Error> {
        let epoch = self.storage.epoch();
        let secret = self.storage.secret(epoch)?;
        let (mut head, mut ids, mut written) =
            (Head { first, ..self.head }, Vec::new(), Vec::new());
        for part in split(changes) {
            let header = Header {
                previous: head.hash,
                epoch,
            };
            let bytes = record::encrypt(&header, self.storage.salt(), &secret, part);
            let id = RecordId {
                number: head.next,
                hash: record::hash(&bytes),
            };
            ids.push(id);
            match self.storage.put(id, bytes) {
                Ok(revision) => written.push((id, revision, part)),
                Err(Error::Full) => return self.storage.discard(&ids).and(Err(Error::Full)),
                Err(why) => return Err(why),
            }
            (head.next, head.hash) = (id.number + 1, id.hash);
        }
        if !self.storage.advance(head)? {
            return self.storage.discard(&ids).map(|()| false);
        }
        for (id, revision, part) in written {
            self.apply(id, Some(revision), part);
        }
        for (_, dropped) in self.records.extract_if(..first, |_, _| true) {
            assert!(dropped.live.is_empty(), "a cleaned record has no live item");
            self.stored_bytes -= dropped.bytes;
        }
        self.head = head;
        self.residue_bytes = self.residue_bytes.min(self.stored_bytes - self.live_bytes);
        Ok(true)
    }

    fn apply(&mut self, id: RecordId, revision: Option<i64>, changes: &[Change]) {
        let (bytes, mut live) = (
            total_bytes(changes) + RECORD_OVERHEAD_BYTES,
            BTreeSet::new(),
        );
        for (key, value) in changes {
            self.remove(key);
            if let Key::Inode(ino) = *key {
                let size = match value {
                    Some(Value::Inode(inode)) => inode.size,
                    _ => 0,
                };
                while let Some((block, _)) = self.items.range(Key::blocks_beyond(ino, size)).next()
                {
                    self.remove(&block.clone());
                }
            }
            if let Some(value) = value {
                self.live_bytes += cost_bytes(key, Some(value));
                self.items.insert(key.clone(), (value.clone(), id.number));
                live.insert(key.clone());
            }
        }
        self.stored_bytes += bytes;
        self.records.insert(
            id.number,
            Stored {
                id,
                revision,
                bytes,
                live,
            },
        );
    }

    fn remove(&mut self, key: &Key) {
        if let Some((value, number)) = self.items.remove(key) {
            self.live_bytes -= cost_bytes(key, Some(&value));
            let stored = self.records.get_mut(&number);
            stored
                .expect("an item is in an earlier record")
                .live
                .remove(key);
        }
    }
}

/// Divides changes among records.
fn split(mut changes: &[Change]) -> impl Iterator<Item = &[Change]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = changes.iter().take_while(|(key, value)| {
            bytes += cost_bytes(key, value.as_ref());
            bytes <= RECORD_BYTES_MAX
        });
        let count = fitting.count().max(1);
        changes.split_off(..count)
    })
}

/// For work that can wait until there is space.
fn unless_full(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::Full) => Ok(()),
        other => other,
    }
}
