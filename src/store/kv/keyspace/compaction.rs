//! Compaction takes effect at once. Sweeps then free the discarded versions in bounded steps, oldest change first.
//!
//! A put frees the version that it replaced, and a delete frees the versions that it deleted. The changes of the
//! compacted revision itself stay in the history, because a watch may start there.

use super::{Change, Keyspace};
use crate::error::Error;
use crate::version::{ByKey, Position, Version};
use bytes::Bytes;

/// A sweep ends once it has processed this many keys.
const SWEEP_KEYS: usize = 2_048;
/// What the quota charges for a tombstone on top of its key.
const TOMBSTONE_OVERHEAD_BYTES: u64 = 128;

/// After a cold start or a recovery in term T, revisions continue from T times this. No cluster makes as many revisions for each term.
pub(super) const REVISIONS_PER_TERM: i64 = 1 << 40;
/// Keeps revisions far from an overflow.
const TERM_MAX: u64 = 1 << 21;

pub(super) fn tombstone_bytes(keys: &[Bytes]) -> u64 {
    let cost = |key: &Bytes| TOMBSTONE_OVERHEAD_BYTES + key.len() as u64;
    keys.iter().map(cost).sum()
}

impl Keyspace {
    pub(crate) fn compact(&mut self, revision: i64) -> Result<(), Error> {
        if revision == self.compacted {
            return Err(Error::Compacted);
        }
        self.check_readable(revision)?;
        (self.compacted, self.starts_from_copy) = (revision, false);
        self.sweep_from = Some(Position::default());
        Ok(())
    }

    /// Skips every revision that a lost part of the log may have used, and drops all history. The contract's term
    /// survives that loss, so even two restores of one backup get different revisions.
    pub(crate) fn skip_revisions(&mut self, term: u64) {
        let epoch = term
            .min(TERM_MAX)
            .cast_signed()
            .max(self.revision / REVISIONS_PER_TERM + 1);
        self.revision = epoch * REVISIONS_PER_TERM;
        self.compact_fully(self.revision);
    }

    pub(super) fn compact_fully(&mut self, revision: i64) {
        (self.compacted, self.starts_from_copy) = (revision, false);
        self.sweep_from = Some(Position::default());
        while self.is_sweeping() {
            self.sweep();
        }
    }

    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweep_from.is_some()
    }

    pub(crate) fn sweep(&mut self) {
        self.sweep_keys(SWEEP_KEYS);
    }

    pub(crate) fn sweep_keys(&mut self, mut keys_left: usize) {
        let Some(from) = self.sweep_from else {
            return;
        };
        let (mut due, mut next) = (Vec::new(), None);
        for (position, change) in self.changes_from(from) {
            if position.revision > self.compacted {
                break;
            }
            if keys_left == 0 {
                next = Some(*position);
                break;
            }
            keys_left = keys_left.saturating_sub(match change {
                Change::Put(_) => 1,
                Change::Delete(versions) => versions.len(),
                Change::Tombstones(keys) => keys.len(),
            });
            due.push((*position, change.clone()));
        }
        self.sweep_from = next;
        for (position, change) in due {
            self.sweep_change(position, &change);
        }
    }

    fn sweep_change(&mut self, position: Position, change: &Change) {
        let is_kept = position.revision == self.compacted;
        match change {
            // It replaced nothing, or a version that a delete has freed.
            Change::Put(version) if version.version() == 1 => {}
            Change::Put(version) => {
                if let Some((replaced, _)) = self.older_before(version, position) {
                    self.free(&replaced.clone());
                }
            }
            Change::Delete(versions) => {
                versions.iter().for_each(|version| self.free(version));
                if is_kept {
                    let copy = |version: &Version| Bytes::copy_from_slice(version.key());
                    let keys: Vec<_> = versions.iter().map(copy).collect();
                    self.bytes += tombstone_bytes(&keys);
                    self.changes
                        .insert(position, Change::Tombstones(keys.into()));
                }
            }
            Change::Tombstones(keys) => self.bytes -= tombstone_bytes(keys),
        }
        if !is_kept {
            self.changes.remove(&position);
        }
    }

    /// Removes a version that is no longer live from the indexes of keys.
    pub(super) fn free(&mut self, version: &Version) {
        let older = (version.key_id(), version.position());
        if self.older.remove(&older).is_none() {
            self.latest.remove(&ByKey(version.clone()));
        }
        self.bytes -= version.cost_bytes();
        self.freed_bytes += version.cost_bytes();
    }
}
