//! Watchers pull their events from the history. A cursor holds only a revision, so it stays valid across changes of
//! leader and snapshots, and applying a command never waits for a watcher.

use crate::error::Error;
use crate::keyspace::{Change, Keyspace};
use crate::request::KeyRange;
use crate::response::KeyValue;
use crate::version::{Position, Version};
use bytes::Bytes;

/// One pull ends with the revision in which it reaches either limit.
const PULL_STEPS: usize = 4_096;
const PULL_BYTES: usize = 1 << 20;
/// The memory of one event and its copy in a response, besides its keys and values.
const EVENT_OVERHEAD_BYTES: usize = 512;

/// What a watcher wants, and how far it has read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchCursor {
    /// The keys to watch.
    pub range: KeyRange,
    /// The first revision that has not been read.
    pub next_revision: i64,
    /// Adds each key's version at the previous revision, unless that is compacted.
    pub prev_kv: bool,
    /// Leaves out puts.
    pub no_put: bool,
    /// Leaves out deletes.
    pub no_delete: bool,
}

impl WatchCursor {
    /// Watches all changes of `range` from `start_revision` on.
    pub fn new(range: KeyRange, start_revision: i64) -> Self {
        Self {
            range,
            next_revision: start_revision,
            prev_kv: false,
            no_put: false,
            no_delete: false,
        }
    }
}

/// A put or a delete of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchEvent {
    /// Whether it is a delete.
    pub deleted: bool,
    /// The new version. A delete has only the key and `mod_revision`.
    pub kv: KeyValue,
    /// The key at the previous revision.
    pub prev_kv: Option<KeyValue>,
}

/// The result of a pull with a limit on memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pulled {
    /// The events. The cursor has moved past them.
    Events(Vec<WatchEvent>),
    /// The cursor has not moved.
    TooLarge {
        /// The memory that the events would take.
        memory_bytes: usize,
    },
}

pub(crate) fn pull(
    keyspace: &Keyspace,
    cursor: &mut WatchCursor,
    memory_bytes_max: usize,
) -> Result<Pulled, Error> {
    if cursor.next_revision < keyspace.compacted() {
        return Err(Error::Compacted);
    }
    if cursor.next_revision > keyspace.revision() {
        return Ok(Pulled::Events(Vec::new()));
    }
    let mut pull = Pull {
        keyspace,
        cursor,
        events: Vec::new(),
        count: 0,
        bytes: 0,
        memory_bytes_max,
    };
    let mut next_revision = keyspace.revision() + 1;
    let changes = keyspace.changes_from(Position::first_of(cursor.next_revision));
    for (visited, (position, change)) in changes.enumerate() {
        let is_full = visited.max(pull.count) >= PULL_STEPS || pull.bytes >= PULL_BYTES;
        if is_full && position.sequence == 0 {
            next_revision = position.revision;
            break;
        }
        pull.add_change(position.revision, change);
    }
    let (memory_bytes, events) = (pull.memory_bytes(), pull.events);
    if memory_bytes > memory_bytes_max {
        return Ok(Pulled::TooLarge { memory_bytes });
    }
    cursor.next_revision = next_revision;
    Ok(Pulled::Events(events))
}

struct Pull<'a> {
    keyspace: &'a Keyspace,
    cursor: &'a WatchCursor,
    /// It stops growing at `memory_bytes_max`, while `count` and `bytes` go on.
    events: Vec<WatchEvent>,
    count: usize,
    bytes: usize,
    memory_bytes_max: usize,
}

impl Pull<'_> {
    fn memory_bytes(&self) -> usize {
        self.bytes + self.count * EVENT_OVERHEAD_BYTES
    }

    fn add_change(&mut self, revision: i64, change: &Change) {
        match change {
            Change::Put(version) => {
                if !self.cursor.no_put && self.cursor.range.contains(version.key()) {
                    self.add(false, version.to_key_value());
                }
            }
            Change::Delete(versions) => self.add_deletes(revision, versions, Version::key),
            Change::Tombstones(keys) => self.add_deletes(revision, keys, |key| &key[..]),
        }
    }

    fn add_deletes<T>(&mut self, revision: i64, sorted: &[T], key_of: fn(&T) -> &[u8]) {
        let cursor = self.cursor;
        if cursor.no_delete {
            return;
        }
        let first = sorted.partition_point(|item| key_of(item) < &cursor.range.key[..]);
        let keys = sorted[first..].iter().map(key_of);
        for key in keys.take_while(|key| cursor.range.contains(key)) {
            let kv = KeyValue {
                key: Bytes::copy_from_slice(key),
                mod_revision: revision,
                ..KeyValue::default()
            };
            self.add(true, kv);
        }
    }

    fn add(&mut self, deleted: bool, kv: KeyValue) {
        let before = kv.mod_revision - 1;
        // etcd gives none for a put that creates the key, even if the same revision has deleted it first.
        let is_create = kv.create_revision == kv.mod_revision;
        let has_previous = self.cursor.prev_kv && !is_create && before >= self.keyspace.compacted();
        let previous = has_previous.then(|| self.keyspace.get_at(&kv.key, before));
        let prev_kv = previous.flatten().map(Version::to_key_value);
        for kv in prev_kv.iter().chain([&kv]) {
            self.bytes += kv.key.len() + kv.value.len();
        }
        self.count += 1;
        if self.memory_bytes() <= self.memory_bytes_max {
            self.events.push(WatchEvent {
                deleted,
                kv,
                prev_kv,
            });
        }
    }
}
