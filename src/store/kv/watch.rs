//! Watchers pull their events from the history. A cursor holds only a revision, so it stays valid across changes of
//! leader and snapshots, and applying a command never waits for a watcher.

use crate::error::Error;
use crate::keyspace::{Change, Keyspace};
use crate::request::KeyRange;
use crate::response::KeyValue;
use crate::version::{Position, Version};
use bytes::Bytes;

/// One pull ends with the revision in which its events take this much memory.
const PULL_BYTES: usize = 64 << 10;
/// A pull reads this many changes, then tries the indexes if its range has no more keys than that, and so on. Its cost
/// therefore follows the smaller of the history and the range.
const ROUND_STEPS: [usize; 6] = [16, 64, 256, 1_024, 4_096, 32_768];
/// The revisions that one pull takes from the indexes. They fill it, unless a filter drops their events.
const INDEXED_REVISIONS: usize = PULL_BYTES / EVENT_OVERHEAD_BYTES;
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
    if cursor.next_revision < keyspace.oldest_watchable() {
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
    let next_revision = pull.run();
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

    fn is_full(&self) -> bool {
        self.memory_bytes() >= PULL_BYTES
    }

    /// Returns the first revision that it has not read.
    fn run(&mut self) -> i64 {
        let (keyspace, cursor) = (self.keyspace, self.cursor);
        let (mut next, end) = (cursor.next_revision, keyspace.revision() + 1);
        for steps in ROUND_STEPS {
            next = self.read_history(next, steps);
            if next == end || self.is_full() {
                break;
            }
            let found =
                keyspace.revisions_changing(&cursor.range, next, INDEXED_REVISIONS + 1, steps);
            let Some(revisions) = found else { continue };
            for (read, revision) in revisions.into_iter().enumerate() {
                if read == INDEXED_REVISIONS || self.is_full() {
                    return revision;
                }
                self.read_history(revision, 1);
            }
            return end;
        }
        next
    }

    /// Reads whole revisions until it has seen `steps` changes or is full. Returns the next revision.
    fn read_history(&mut self, from: i64, steps: usize) -> i64 {
        let changes = self.keyspace.changes_from(Position::first_of(from));
        for (visited, (position, change)) in changes.enumerate() {
            if position.sequence == 0 && (visited >= steps || self.is_full()) {
                return position.revision;
            }
            self.add_change(position.revision, change);
        }
        self.keyspace.revision() + 1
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

#[cfg(test)]
mod tests {
    use super::*;

    /// All events from `start` on, and the number of pulls.
    fn drain(keyspace: &Keyspace, range: KeyRange, start: i64) -> (Vec<WatchEvent>, usize) {
        let (mut cursor, mut pulls) = (WatchCursor::new(range, start), Vec::new());
        while cursor.next_revision <= keyspace.revision() {
            match pull(keyspace, &mut cursor, usize::MAX).unwrap() {
                Pulled::Events(events) => pulls.push(events),
                Pulled::TooLarge { .. } => unreachable!(),
            }
        }
        (pulls.concat(), pulls.len())
    }

    #[test]
    fn a_quiet_range_skips_the_history_of_other_keys() {
        let mut keyspace = Keyspace::default();
        for at in 0..2 * ROUND_STEPS.iter().sum::<usize>() {
            let key = if at % 10_000 == 9_999 {
                "quiet"
            } else {
                "busy"
            };
            keyspace.writer().put(key.as_bytes(), b"", 0);
        }
        for range in [KeyRange::single("quiet"), KeyRange::prefix("q")] {
            let (events, pulls) = drain(&keyspace, range, 1);
            assert_eq!((events.len(), pulls), (7, 1));
        }
    }

    #[test]
    fn the_indexes_give_the_same_events_as_the_history() {
        let (mut keyspace, mut history, mut random) = (Keyspace::default(), Vec::new(), 1_u64);
        for _ in 0..6_000 {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let key = Bytes::from(format!("{:03}", (random >> 33) % 130));
            let deleted = keyspace.get(&key).cloned().filter(|_| random >> 62 == 0);
            history.push((key.clone(), keyspace.revision() + 1, deleted.is_some()));
            match deleted {
                Some(version) => keyspace.writer().delete(&[version]),
                None => keyspace.writer().put(&key, b"", 0),
            }
        }
        for start in [2, 700, 701, 702, 3_000, 5_900] {
            keyspace.compact(start).unwrap();
            keyspace.sweep();
            for range in ["007", "01", "1", "0", "2"].map(KeyRange::prefix) {
                let expected = history
                    .iter()
                    .filter(|it| it.1 >= start && range.contains(&it.0));
                let events = drain(&keyspace, range.clone(), start).0.into_iter();
                let found = events.map(|it| (it.kv.key, it.kv.mod_revision, it.deleted));
                assert!(found.eq(expected.cloned()), "{range:?} from {start}");
            }
        }
    }
}
