//! The watchers of one stream or one waiting call. Each is either parked in the hub, or active and due to read.

use super::hub::{Hub, Inbox};
use crate::admission::{CALL_BYTES, Class, Permit, Ticket};
use crate::store::Store;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use synod_kv::{KeyRange, Kv, Pulled, WatchCursor, WatchEvent};

/// A watcher takes one more of the node's places for each this many bytes of its range.
const RANGE_BYTES_PER_PLACE: usize = 1 << 10;
/// A pull is first tried within this much memory. Only a large revision or value needs more.
const BATCH_BYTES: usize = 128 << 10;

pub(crate) struct Subscription<'a> {
    hub: &'a Hub,
    ticket: &'a Ticket,
    log: Store<'a>,
    number: u64,
    inbox: Arc<Inbox>,
    watchers: BTreeMap<i64, Watcher>,
    active: BTreeSet<i64>,
    /// Active watchers take turns, from this id on.
    turn: i64,
}

struct Watcher {
    cursor: WatchCursor,
    _places: Permit,
}

/// The result of one read.
pub(crate) enum Batch {
    /// Whole revisions in order. The watcher now has all its events up to `revision`.
    Events {
        events: Vec<WatchEvent>,
        revision: i64,
        /// The caller keeps it for as long as it keeps the events.
        memory: Option<Permit>,
    },
    /// The history that the watcher needs is gone, and the watcher has been removed.
    Compacted { oldest_revision: i64 },
}

impl<'a> Subscription<'a> {
    pub(crate) fn new(hub: &'a Hub, ticket: &'a Ticket, log: Store<'a>) -> Self {
        Self {
            hub,
            ticket,
            log,
            number: hub.subscriptions.fetch_add(1, Ordering::Relaxed),
            inbox: Arc::default(),
            watchers: BTreeMap::new(),
            active: BTreeSet::new(),
            turn: 0,
        }
    }

    /// Adds a watcher with an unused id. Returns `false` if the node has too many.
    #[must_use]
    pub(crate) fn add(&mut self, id: i64, mut cursor: WatchCursor) -> bool {
        let KeyRange { key, end, .. } = &cursor.range;
        let places = 1 + (key.len() + end.len()) / RANGE_BYTES_PER_PLACE;
        let Some(_places) =
            self.ticket
                .admission
                .watchers
                .try_take(self.ticket.caller, Class::Small, places)
        else {
            return false;
        };
        // A slice would keep the whole request in memory.
        cursor.range = KeyRange::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(end));
        self.watchers.insert(id, Watcher { cursor, _places });
        self.active.insert(id);
        self.hub.watchers.fetch_add(1, Ordering::Relaxed);
        true
    }

    pub(crate) fn range(&self, id: i64) -> &KeyRange {
        &self.watchers[&id].cursor.range
    }

    pub(crate) fn remove(&mut self, id: i64) {
        if let Some(watcher) = self.watchers.remove(&id) {
            self.hub.unpark((self.number, id), &watcher.cursor.range);
            self.hub.watchers.fetch_sub(1, Ordering::Relaxed);
            // A pending wake-up must not reach a later watcher with the same id.
            self.receive();
            self.active.remove(&id);
        }
    }

    fn receive(&mut self) {
        for (id, revision) in self.inbox.take() {
            if let Some(watcher) = self.watchers.get_mut(&id) {
                watcher.cursor.next_revision = revision;
                self.active.insert(id);
            }
        }
    }

    /// Waits for active watchers, and returns them. The caller must [`Self::read`] each. It is cancel-safe.
    pub(crate) async fn next_active(&mut self) -> BTreeSet<i64> {
        self.until_active().await;
        std::mem::take(&mut self.active)
    }

    /// Waits until a watcher is active. It is cancel-safe.
    pub(crate) async fn until_active(&mut self) {
        self.receive();
        while self.active.is_empty() {
            self.inbox.notify.notified().await;
            self.receive();
        }
    }

    /// The active watcher whose turn it is. The caller must [`Self::read`] it.
    pub(crate) fn take_next_active(&mut self) -> Option<i64> {
        self.receive();
        let id = *self
            .active
            .range(self.turn..)
            .next()
            .or(self.active.first())?;
        self.turn = id.wrapping_add(1);
        self.active.take(&id)
    }

    /// Like [`Self::next_active`], but returns at once with the watchers that may be owed an event up to `revision`.
    pub(crate) async fn behind(&mut self, revision: i64) -> BTreeSet<i64> {
        self.hub.scan_to(self.log, revision).await;
        self.receive();
        let is_behind = |id: &i64| self.watchers[id].cursor.next_revision <= revision;
        self.active.extract_if(.., is_behind).collect()
    }

    /// Reads a batch of an active watcher's events, up to revision `limit`.
    pub(crate) async fn read(&mut self, id: i64, limit: i64) -> Batch {
        // A long history must not keep other tasks waiting.
        tokio::task::yield_now().await;
        let watcher = self.watchers.get_mut(&id).expect("the watcher is active");
        let cursor = &mut watcher.cursor;
        let (pool, caller) = (&self.ticket.admission.event_bytes, self.ticket.caller);
        let mut memory = pool.try_take(caller, Class::Small, BATCH_BYTES);
        // Small events need no memory of their own, so they never wait.
        let mut memory_bytes_max = memory.as_ref().map_or(CALL_BYTES, Permit::amount);
        let (mut events, current) = loop {
            // One revision can delete every key, so it is read from a copy and not under the state lock.
            let kv = self.log.read_local(Kv::clone);
            match kv.events_within(cursor, memory_bytes_max) {
                Ok(Pulled::Events(events)) => break (events, kv.revision()),
                Ok(Pulled::TooLarge { memory_bytes }) => {
                    drop((kv, memory));
                    memory_bytes_max = memory_bytes.max(BATCH_BYTES);
                    memory = Some(
                        pool.take(caller, Class::of(memory_bytes_max), memory_bytes_max)
                            .await,
                    );
                }
                Err(_) => {
                    self.remove(id);
                    return Batch::Compacted {
                        oldest_revision: kv.oldest_watchable_revision(),
                    };
                }
            }
        };
        events.retain(|event| event.kv.mod_revision <= limit);
        cursor.next_revision = cursor.next_revision.min(limit.saturating_add(1));
        let revision = current.min(cursor.next_revision - 1);
        let has_caught_up = revision == current;
        if !(has_caught_up
            && self
                .hub
                .park((self.number, id), cursor, current, &self.inbox))
        {
            self.active.insert(id);
        } else if !self.log.is_shared() {
            // The task that wakes the watchers of namespaces may have passed a change just before this one parked.
            let latest = self.log.read_local(Kv::revision);
            self.hub.scan_to(self.log, latest).await;
        }
        Batch::Events {
            events,
            revision,
            memory,
        }
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        for (id, watcher) in &self.watchers {
            self.hub.unpark((self.number, *id), &watcher.cursor.range);
        }
        let count = self.watchers.len() as u64;
        self.hub.watchers.fetch_sub(count, Ordering::Relaxed);
    }
}
