//! Holds the watchers that have caught up, and wakes each at the first event in its range.

use super::index::{Id, Index};
use crate::lock;
use crate::store::Store;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_kv::{KeyRange, Kv, WatchCursor};
use synod_log::Log;
use tokio::sync::{Notify, watch};

/// How long the hub waits for an entry in one go.
const IDLE_WAIT: Duration = Duration::from_secs(3600);
/// The pause after Raft has stopped.
const STOPPED_WAIT: Duration = Duration::from_secs(1);

pub(crate) struct Hub {
    parking: Mutex<Parking>,
    /// Notified when the first watcher parks.
    occupied: Notify,
    /// The compacted revision at the last scan.
    pub compacted: watch::Sender<i64>,
    /// The number of watchers in all hubs of the node.
    pub(super) watchers: Arc<AtomicU64>,
    pub(super) subscriptions: AtomicU64,
}

#[derive(Default)]
struct Parking {
    index: Index<Parked>,
    /// No parked watcher is owed an event of this revision or an earlier one.
    scanned: i64,
}

struct Parked {
    next_revision: i64,
    inbox: Arc<Inbox>,
}

/// The wake-ups of one subscription: a watcher's id, and the revision from which it has to read.
#[derive(Default)]
pub(super) struct Inbox {
    woken: Mutex<Vec<(i64, i64)>>,
    pub notify: Notify,
}

impl Inbox {
    fn wake(&self, id: i64, revision: i64) {
        lock(&self.woken).push((id, revision));
        self.notify.notify_one();
    }

    pub(super) fn take(&self) -> Vec<(i64, i64)> {
        std::mem::take(&mut *lock(&self.woken))
    }
}

/// Returns when an entry has been applied, or after some time without it.
pub(crate) async fn wait_for_entry(log: &Log, index: u64) {
    if log.wait_applied(index, IDLE_WAIT).await.is_err() {
        tokio::time::sleep(STOPPED_WAIT).await;
    }
}

impl Hub {
    pub(crate) fn new(watchers: Arc<AtomicU64>) -> Self {
        Self {
            parking: Mutex::default(),
            occupied: Notify::new(),
            compacted: watch::Sender::new(-1),
            watchers,
            subscriptions: AtomicU64::new(0),
        }
    }

    /// Parks a watcher that has read up to the store's `revision`. Returns `false` if the hub is already further.
    pub(super) fn park(
        &self,
        id: Id,
        cursor: &WatchCursor,
        revision: i64,
        inbox: &Arc<Inbox>,
    ) -> bool {
        let mut parking = lock(&self.parking);
        if cursor.next_revision <= parking.scanned {
            return false;
        }
        if parking.index.is_empty() {
            parking.scanned = parking.scanned.max(revision);
            self.occupied.notify_one();
        }
        let parked = Parked {
            next_revision: cursor.next_revision,
            inbox: Arc::clone(inbox),
        };
        parking.index.insert(id, cursor.range.clone(), parked);
        true
    }

    pub(super) fn unpark(&self, id: Id, range: &KeyRange) {
        lock(&self.parking).index.remove(id, range);
    }

    /// Follows the log for ever, for the shared keyspace. It does nothing while no watcher is parked.
    pub(crate) async fn run(&self, log: Store<'_>) {
        loop {
            let (applied, revision) =
                log.read_with_log(|kv, log| (log.applied_index, kv.revision()));
            self.scan_to(log, revision).await;
            let is_occupied = !lock(&self.parking).index.is_empty();
            tokio::select! {
                biased;
                // The first watcher may have read an older state than the one that was just scanned.
                () = self.occupied.notified() => {}
                () = wait_for_entry(&log, applied + 1), if is_occupied => {}
            }
        }
    }

    /// Wakes every parked watcher that has an event up to `revision`, which must be applied. Calls may overlap.
    pub(crate) async fn scan_to(&self, log: Store<'_>, revision: i64) {
        while !self.scan_batch(log, revision) {
            tokio::task::yield_now().await;
        }
        let compacted = log.read_local(Kv::compacted_revision);
        self.compacted
            .send_if_modified(|known| std::mem::replace(known, compacted) != compacted);
    }

    /// Returns whether `revision` has been reached.
    fn scan_batch(&self, log: Store<'_>, revision: i64) -> bool {
        let mut cursor = {
            let parking = lock(&self.parking);
            if parking.index.is_empty() || parking.scanned >= revision {
                return true;
            }
            WatchCursor::new(KeyRange::prefix(""), parking.scanned + 1)
        };
        // One revision can delete every key, so it is read from a copy and not under the state lock.
        let events = log.read_local(Kv::clone).events(&mut cursor);
        let mut parking = lock(&self.parking);
        let Ok(events) = events else {
            // The history is gone, so any watcher may have missed an event. Each finds that out when it reads.
            let unseen = parking.scanned + 1;
            for ((_, id), parked) in parking.index.take_all() {
                parked.inbox.wake(id, unseen.max(parked.next_revision));
            }
            return true;
        };
        for event in &events {
            let at = event.kv.mod_revision;
            parking
                .index
                .take_matching(&event.kv.key, |(_, id), parked| {
                    let is_owed = at >= parked.next_revision;
                    if is_owed {
                        parked.inbox.wake(id, at);
                    }
                    is_owed
                });
        }
        parking.scanned = parking.scanned.max(cursor.next_revision - 1);
        parking.scanned >= revision
    }
}
