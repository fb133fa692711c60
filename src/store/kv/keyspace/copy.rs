//! Builds a keyspace from another store's keys and changes. It accepts only what a snapshot could hold.

use super::{Keyspace, NOT_DELETED, Writer};
use crate::error::Error;
use crate::response::KeyValue;
use crate::version::{Metadata, Position, Version};

/// Half of what a snapshot allows, which leaves room to count on.
const REVISION_MAX: i64 = 1 << 61;

fn ensure(holds: bool) -> Result<(), Error> {
    holds.then_some(()).ok_or(Error::ImportInconsistent)
}

impl Keyspace {
    /// The oldest revision whose changes are all known.
    pub(crate) fn oldest_watchable(&self) -> i64 {
        self.compacted + i64::from(self.starts_from_copy)
    }

    /// Keeps the live keys, drops all history, and moves on to `revision`.
    pub(crate) fn rebase(&mut self, revision: i64) -> Result<(), Error> {
        ensure((self.revision..REVISION_MAX).contains(&revision))?;
        if revision > 1 {
            self.compact_fully(revision + 1);
            (self.revision, self.compacted, self.starts_from_copy) = (revision, revision, true);
        }
        Ok(())
    }

    /// Sets a key without a change in the history, which must be empty. Version 0 removes the key.
    pub(crate) fn load(&mut self, kv: &KeyValue) -> Result<(), Error> {
        if let Some(old) = self.get(&kv.key).cloned() {
            self.retire(&old);
            self.free(&old);
        }
        if kv.version == 0 {
            return Ok(());
        }
        let metadata = Metadata {
            position: Position::first_of(kv.mod_revision),
            create_revision: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
        };
        ensure(!kv.key.is_empty() && metadata.is_possible_at(self.revision))?;
        let id = Self::key_id_after(None, &mut self.next_key_id);
        self.install(&Version::new(metadata, id, &kv.key, &kv.value));
        Ok(())
    }

    /// Repeats a put, or a delete if the version is 0. It must belong to the current revision or the next one, and have
    /// the same result as at the source. After an error the keyspace must be discarded.
    pub(crate) fn replay(&mut self, kv: &KeyValue) -> Result<(), Error> {
        let next = match self.changes.last_before(|_| true) {
            Some((last, _)) if last.revision == kv.mod_revision => last.next(),
            _ => Position::first_of(self.revision + 1),
        };
        ensure(next.revision == kv.mod_revision && !kv.key.is_empty())?;
        let latest = self.latest_of(&kv.key);
        let mut writer = Writer {
            keyspace: self,
            next,
        };
        if kv.version == 0 {
            let Some((live, NOT_DELETED)) = latest else {
                return Err(Error::ImportInconsistent);
            };
            writer.delete(&[live]);
            return Ok(());
        }
        ensure(latest.is_none_or(|(it, _)| it.mod_revision() < kv.mod_revision))?;
        writer.put(&kv.key, &kv.value, kv.lease);
        let numbers = self
            .get(&kv.key)
            .map(|it| (it.create_revision(), it.version()));
        ensure(numbers == Some((kv.create_revision, kv.version)))
    }

    /// Drops the oldest history until it fits. The current revision stays, because it may be incomplete.
    pub(crate) fn trim_history(&mut self, bytes_max: u64) {
        while self.bytes - self.live_bytes > bytes_max && self.compacted.max(1) < self.revision - 1
        {
            self.compact_fully(self.compacted.max(1).midpoint(self.revision));
        }
    }
}
