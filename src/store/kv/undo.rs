//! Compares a prefix in a backup's snapshot with the live store, and plans the writes that bring its values back.
//!
//! The snapshot is streamed. Only the prefix's keys, and the values that will be written, stay in memory.

use crate::check::TXN_OPS_MAX;
use crate::keyspace::Record;
use crate::machine::Kv;
use crate::request::{KeyRange, PutRequest};
use crate::snapshot::Item;
use crate::version::{VERSION_OVERHEAD_BYTES, Version};
use bytes::Bytes;
use std::collections::BTreeMap;
use synod_log::Decoder;

/// A batch of writes has at most this many bytes, unless it has only one.
const BATCH_BYTES_MAX: u64 = 512 << 10;

/// How a key differs between the backup and the live store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// The store has another value.
    Changed,
    /// Only the backup has the key.
    Deleted,
    /// The key differs, and has a lease in the backup or in the store. It is never written.
    Leased,
    /// Only the store has the key. It stays.
    Added,
}

/// The keys that an undo may write.
pub struct Scope {
    /// Only keys with this prefix are written.
    pub prefix: Bytes,
    /// Whether [`Difference::Changed`] keys are written too.
    pub overwrite: bool,
}

/// Why an undo cannot be planned.
#[derive(Debug, PartialEq, Eq)]
pub enum PlanError {
    /// The prefix needs more memory than the caller allows.
    TooLarge,
    /// The backup cannot be decoded.
    Malformed(String),
}

/// A key of the backup.
struct Saved {
    difference: Option<Difference>,
    /// The key's revision in the live store, or 0 if it is missing there.
    revision: i64,
    /// Set if the key will be written.
    value: Option<Bytes>,
}

impl Saved {
    fn compare(live: Option<&Version>, value: Bytes, lease: i64, scope: &Scope) -> Self {
        let (difference, is_written) = match live {
            Some(live) if live.value() == value => (None, false),
            _ if lease != 0 || live.is_some_and(|it| it.lease() != 0) => {
                (Some(Difference::Leased), false)
            }
            Some(_) => (Some(Difference::Changed), scope.overwrite),
            None => (Some(Difference::Deleted), true),
        };
        Self {
            difference,
            revision: live.map_or(0, Version::mod_revision),
            value: is_written.then_some(value),
        }
    }

    fn cost_bytes(&self, key: &[u8]) -> u64 {
        VERSION_OVERHEAD_BYTES + (key.len() + self.value.as_ref().map_or(0, Bytes::len)) as u64
    }
}

/// The comparison of a backup with one revision of the live store.
pub struct Plan {
    live: Kv,
    range: KeyRange,
    saved: BTreeMap<Bytes, Saved>,
}

impl Plan {
    /// Reads the store's section of a snapshot.
    pub fn read(
        section: &mut Decoder,
        live: Kv,
        scope: &Scope,
        memory_bytes_max: u64,
    ) -> Result<Self, PlanError> {
        let len: usize = section.take().map_err(PlanError::Malformed)?;
        let (mut saved, mut bytes) = (BTreeMap::<Bytes, Saved>::new(), 0);
        for _ in 0..len {
            let Item::<Bytes>::Keyspace(record) = section.take().map_err(PlanError::Malformed)?
            else {
                continue;
            };
            let mut forget =
                |key: &Bytes| bytes -= saved.remove(key).map_or(0, |it| it.cost_bytes(key));
            match record {
                Record::Base(metadata, key, value) | Record::Put(metadata, key, value) => {
                    if key.starts_with(&scope.prefix) {
                        forget(&key);
                        let new =
                            Saved::compare(live.0.keyspace.get(&key), value, metadata.lease, scope);
                        bytes += new.cost_bytes(&key);
                        saved.insert(key, new);
                    }
                }
                Record::Delete(_, keys) | Record::Tombstones(_, keys) => {
                    keys.iter().for_each(forget)
                }
                Record::Revisions { .. } | Record::StartsFromCopy => {}
            }
            if bytes > memory_bytes_max {
                return Err(PlanError::TooLarge);
            }
        }
        Ok(Self {
            live,
            range: KeyRange::prefix(scope.prefix.clone()),
            saved,
        })
    }

    /// The number of keys that the backup has under the prefix.
    pub fn saved_keys(&self) -> usize {
        self.saved.len()
    }

    /// Each key that differs, with its revision in the live store.
    pub fn differences(&self) -> impl Iterator<Item = (Difference, &[u8], i64)> {
        let saved = self
            .saved
            .iter()
            .filter_map(|(key, it)| Some((it.difference?, &key[..], it.revision)));
        let live = self
            .live
            .0
            .keyspace
            .walk(&self.range, self.live.revision())
            .flatten();
        let added = live.filter(|it| !self.saved.contains_key(it.key()));
        saved.chain(added.map(|it| (Difference::Added, it.key(), it.mod_revision())))
    }

    /// The free space that the writes need. A replaced value can be dropped only after its batch has been written.
    pub fn growth_bytes(&self) -> u64 {
        let (mut written, mut freed, mut batch_max) = (0, 0, BATCH_BYTES_MAX);
        for (key, saved) in self.saved.iter().filter(|(_, it)| it.value.is_some()) {
            let replaced = self
                .live
                .0
                .keyspace
                .get(key)
                .filter(|_| !self.live.keeps_history());
            let cost = saved.cost_bytes(key);
            written += cost;
            freed += replaced.map_or(0, Version::cost_bytes).min(cost);
            batch_max = batch_max.max(cost);
        }
        written - freed.saturating_sub(batch_max)
    }

    /// The writes for [`crate::UndoStep`]s, in key order.
    pub fn into_batches(self) -> Vec<Vec<(i64, PutRequest)>> {
        let (mut batches, mut bytes) = (Vec::<Vec<_>>::new(), 0);
        for (key, saved) in self.saved {
            let cost_bytes = saved.cost_bytes(&key);
            let Some(value) = saved.value else { continue };
            let write = (saved.revision, PutRequest::new(key, value));
            bytes += cost_bytes;
            match batches.last_mut() {
                Some(last) if last.len() < TXN_OPS_MAX && bytes <= BATCH_BYTES_MAX => {
                    last.push(write)
                }
                _ => {
                    batches.push(vec![write]);
                    bytes = cost_bytes;
                }
            }
        }
        batches
    }
}
