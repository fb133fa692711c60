//! A keyspace as a stream of records: its revisions, the versions that are older than the history, and the history.
//! Loading replays the records, which rebuilds the indexes and checks each record against the ones before it.

use super::compaction::{REVISIONS_PER_TERM, tombstone_bytes};
use super::{Change, DELETE_BLOCK_LEN, Keyspace, NEVER_COMPACTED, NOT_DELETED};
use crate::check::REQUEST_BYTES_MAX;
use crate::version::{Metadata, Position, Version};
use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

/// Leaves room to count on without an overflow.
const REVISION_MAX: i64 = 1 << 62;

/// `B` is a byte string, which is borrowed for writing and owned for reading.
#[derive(Serialize, Deserialize)]
pub(crate) enum Record<B> {
    Revisions {
        revision: i64,
        compacted: i64,
        sweep_from: Option<Position>,
    },
    /// A version whose put has left the history, with its key and value.
    Base(Metadata, B, B),
    Put(Metadata, B, B),
    Delete(Position, Vec<B>),
    Tombstones(Position, Vec<B>),
    /// It needs feature level 3.
    StartsFromCopy,
}

/// Serialises as bytes, where a slice would be a sequence.
pub(crate) struct Raw<'a>(&'a [u8]);

impl Serialize for Raw<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(self.0)
    }
}

impl Keyspace {
    pub(crate) fn record_count(&self) -> usize {
        1 + usize::from(self.starts_from_copy) + self.base().count() + self.changes.len()
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = Record<Raw<'_>>> {
        let revisions = Record::Revisions {
            revision: self.revision,
            compacted: self.compacted,
            sweep_from: self.sweep_from,
        };
        let base = self
            .base()
            .map(|base| Record::Base(base.metadata(), Raw(base.key()), Raw(base.value())));
        let changes = self.changes.iter().map(|(at, change)| match change {
            Change::Put(put) => Record::Put(put.metadata(), Raw(put.key()), Raw(put.value())),
            Change::Delete(versions) => {
                let keys = versions.iter().map(|version| Raw(version.key()));
                Record::Delete(*at, keys.collect())
            }
            Change::Tombstones(keys) => {
                Record::Tombstones(*at, keys.iter().map(|key| Raw(key)).collect())
            }
        });
        std::iter::once(revisions)
            .chain(self.starts_from_copy.then_some(Record::StartsFromCopy))
            .chain(base)
            .chain(changes)
    }

    /// The versions that precede the first change, in key order. A key has at most one.
    fn base(&self) -> impl Iterator<Item = &Version> {
        let first = self.first_position();
        self.latest.iter().filter_map(move |(latest, _)| {
            if latest.0.position() < first {
                return Some(&latest.0);
            }
            Some(self.older_before(&latest.0, first)?.0)
        })
    }

    /// The history is empty before the first write, and right after a recovery.
    fn first_position(&self) -> Position {
        self.changes
            .iter()
            .next()
            .map_or(Position::first_of(self.revision + 1), |(first, _)| *first)
    }

    /// The compacted revision, if an import or a recovery may have skipped to it. It then has no changes.
    fn skipped_to(&self) -> Option<i64> {
        Some(self.compacted)
            .filter(|it| *it > 0 && (self.starts_from_copy || it % REVISIONS_PER_TERM == 0))
    }
}

/// Rebuilds a keyspace from its records.
#[derive(Default)]
pub(crate) struct Loader {
    keyspace: Keyspace,
    has_revisions: bool,
    newest_base: Option<Position>,
    last_change: Option<Position>,
}

fn ensure(holds: bool, fault: &'static str) -> Result<(), &'static str> {
    holds.then_some(()).ok_or(fault)
}

impl Loader {
    pub(crate) fn add(&mut self, record: Record<Bytes>) -> Result<(), &'static str> {
        let is_revisions = matches!(record, Record::Revisions { .. });
        let is_first = !std::mem::replace(&mut self.has_revisions, true);
        ensure(is_revisions == is_first, "the revisions must come first")?;
        match record {
            Record::Revisions {
                revision,
                compacted,
                sweep_from,
            } => {
                self.keyspace.revision = revision;
                self.keyspace.compacted = compacted;
                self.keyspace.sweep_from = sweep_from;
                let is_valid = (1..REVISION_MAX).contains(&revision)
                    && (NEVER_COMPACTED..=revision).contains(&compacted)
                    && sweep_from.is_none_or(|from| from.revision <= compacted);
                ensure(is_valid, "a revision is out of range")
            }
            Record::StartsFromCopy => {
                self.keyspace.starts_from_copy = true;
                ensure(self.keyspace.compacted > 1, "a copy has no revision")
            }
            Record::Base(metadata, key, value) => {
                let version = self.version(metadata, &key, &value)?;
                let is_valid = self.last_change.is_none() && self.keyspace.get(&key).is_none();
                ensure(is_valid, "a compacted version is repeated or misplaced")?;
                self.newest_base = self.newest_base.max(Some(metadata.position));
                self.keyspace.install(&version);
                Ok(())
            }
            Record::Put(metadata, key, value) => {
                let version = self.version(metadata, &key, &value)?;
                self.advance(metadata.position)?;
                self.put(version)
            }
            Record::Delete(position, keys) => {
                self.advance(position)?;
                self.delete(position, &keys)
            }
            Record::Tombstones(position, keys) => {
                self.advance(position)?;
                self.tombstones(position, keys)
            }
        }
    }

    pub(crate) fn finish(self) -> Result<Keyspace, &'static str> {
        let keyspace = self.keyspace;
        let newest = self
            .last_change
            .map_or(keyspace.skipped_to().unwrap_or(1), |last| last.revision);
        let is_complete = self.has_revisions
            && newest == keyspace.revision
            && self.newest_base < Some(keyspace.first_position());
        ensure(is_complete, "the history does not match the revisions")?;
        Ok(keyspace)
    }

    fn version(&mut self, of: Metadata, key: &[u8], value: &[u8]) -> Result<Version, &'static str> {
        let is_valid = (1..=REQUEST_BYTES_MAX).contains(&key.len())
            && of.is_possible_at(self.keyspace.revision);
        ensure(is_valid, "a version has an impossible key or revision")?;
        let latest = self.keyspace.latest_of(key);
        let latest = latest.as_ref().map(|(version, _)| version);
        let id = Keyspace::key_id_after(latest, &mut self.keyspace.next_key_id);
        Ok(Version::new(of, id, key, value))
    }

    /// Checks that no change is missing before the one at `position`.
    fn advance(&mut self, position: Position) -> Result<(), &'static str> {
        let oldest = Position::first_of(self.keyspace.compacted.max(2));
        let follows = match self.last_change.replace(position) {
            Some(last) => [last.next(), Position::first_of(last.revision + 1)].contains(&position),
            None if self.keyspace.sweep_from == Some(position) => position <= oldest,
            None => {
                position == oldest
                    || self
                        .keyspace
                        .skipped_to()
                        .is_some_and(|it| position == Position::first_of(it + 1))
            }
        };
        let is_valid = follows && (2..=self.keyspace.revision).contains(&position.revision);
        ensure(is_valid, "the history has a gap")
    }

    /// Whether compaction has processed the change at `position`.
    fn is_swept(&self, position: Position) -> bool {
        position.revision <= self.keyspace.compacted
            && self.keyspace.sweep_from.is_none_or(|from| position < from)
    }

    fn put(&mut self, version: Version) -> Result<(), &'static str> {
        let position = version.position();
        let replaced = self.keyspace.latest_of(version.key());
        let numbers = (version.create_revision(), version.version());
        let continues = match &replaced {
            Some((last, _)) if last.mod_revision() >= position.revision => false,
            Some((live, NOT_DELETED)) => numbers == (live.create_revision(), live.version() + 1),
            // Compaction may have freed the version that it replaced.
            None if position.revision <= self.keyspace.compacted => true,
            _ => numbers == (position.revision, 1),
        };
        ensure(continues, "a put does not continue its key's history")?;
        self.keyspace.install(&version);
        let change = Change::Put(version);
        self.keyspace.changes.insert(position, change);
        Ok(())
    }

    fn delete(&mut self, position: Position, keys: &[Bytes]) -> Result<(), &'static str> {
        check_block(keys)?;
        ensure(!self.is_swept(position), "a compacted delete has values")?;
        let mut versions = Vec::with_capacity(keys.len());
        for key in keys {
            let live = self.keyspace.get(key).cloned();
            let live = live.ok_or("a deleted key did not exist")?;
            self.keyspace.mark_deleted(&live, position.revision);
            self.keyspace.retire(&live);
            versions.push(live);
        }
        let change = Change::Delete(versions.into());
        self.keyspace.changes.insert(position, change);
        Ok(())
    }

    fn tombstones(&mut self, position: Position, keys: Vec<Bytes>) -> Result<(), &'static str> {
        check_block(&keys)?;
        // They were made by this compaction, or by an earlier one and await the sweep.
        let compacted = self.keyspace.compacted;
        let is_valid = self.is_swept(position) == (position.revision == compacted);
        let is_valid = is_valid && position.revision <= compacted;
        ensure(is_valid, "a tombstone was not made by compaction")?;
        for key in &keys {
            // The same revision put the key, so replaying that put has brought back a freed version.
            if let Some(version) = self.keyspace.get(key).cloned() {
                let is_same = version.mod_revision() == position.revision;
                ensure(is_same, "a tombstone's key still exists")?;
                self.keyspace.retire(&version);
                self.keyspace.free(&version);
            }
        }
        self.keyspace.bytes += tombstone_bytes(&keys);
        let change = Change::Tombstones(keys.into());
        self.keyspace.changes.insert(position, change);
        Ok(())
    }
}

fn check_block(keys: &[Bytes]) -> Result<(), &'static str> {
    let is_valid = (1..=DELETE_BLOCK_LEN).contains(&keys.len()) && keys.is_sorted_by(|a, b| a < b);
    ensure(is_valid, "a delete's keys are not a sorted block")
}
