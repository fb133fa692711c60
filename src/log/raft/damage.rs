//! A running log with damage that [`super::repair`] cannot fetch. Raft goes on: the state, the vote and the ids of all
//! entries are in memory, so the node can still append and vote. It only cannot send some entries.
//!
//! The node decides when the others can do without it. It then starts again, and sets the files aside.

use super::repair::Supplier;
use super::{Inner, Log};
use crate::fencing::Mute;
use crate::format::level::FeatureLevel;
use crate::format::types::log_index;
use crate::runtime::{run_blocking, spawn, spawn_blocking};
use crate::storage::disk::is_log_file;
use crate::storage::quarantine::{self, Doubt, KeptSet};
use crate::util::lock;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use synod_wire::{LogPosition, Token};
use tokio::time::{Instant, sleep};

/// The pause after a snapshot from memory has failed.
const SAVE_PAUSE: Duration = Duration::from_secs(15);
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A start needs this much space beside the copies.
const RESERVE_BYTES: u64 = 16 << 20;

/// The damage that a start has found, by its outcome.
pub(crate) enum Repaired {
    InPlace(String),
    /// The log may lack acknowledged entries.
    AsLostDisk(String),
}

#[derive(Default)]
pub(super) struct Repair {
    pub supplier: Supplier,
    /// The last damage that was repaired in place, and when.
    finished: Mutex<Option<(Instant, String)>>,
    /// As [`Log::unrepaired_damage`].
    unrepaired: Mutex<Option<BTreeSet<Token>>>,
    /// When the state was last saved because the snapshot was damaged.
    saved_at: Mutex<Option<Instant>>,
    /// The damage that has made this node a lost disk at its start.
    found_at_start: OnceLock<String>,
    /// Why the log may have lacked acknowledged entries at its start.
    doubt: OnceLock<Doubt>,
    is_requested: AtomicBool,
    has_saved_state: AtomicBool,
    /// The last result of [`Log::repair_lacks_bytes`], and its time.
    lacking: Mutex<Option<(Instant, u64)>>,
}

impl Log {
    /// What is damaged in the files that the log is running on.
    pub fn damage(&self) -> Option<String> {
        self.0.out.store.damage()
    }

    /// The damage that has made this node a lost disk when the log was opened.
    pub fn repaired_damage(&self) -> Option<&str> {
        self.0.repair.found_at_start.get().map(String::as_str)
    }

    /// `None` unless damage had made this log a stale one at its start, and the feature level lets it vote as such. It
    /// then returns the last entry that the node knew to be committed.
    #[doc(hidden)]
    pub fn stale_by_damage(&self) -> Option<LogPosition> {
        let may_vote = self.0.out.store.level_at_start() >= FeatureLevel::V6;
        match self.0.repair.doubt.get().filter(|_| may_vote)? {
            Doubt::Restored | Doubt::Unconfirmed => None,
            Doubt::Damaged(committed) => Some(LogPosition {
                raft_term: committed.map_or(0, |it| it.term),
                index: log_index(*committed),
            }),
        }
    }

    pub(crate) fn set_doubt(&self, doubt: Doubt) {
        self.0.repair.doubt.get_or_init(|| doubt);
    }

    /// Whether damage may have cost this log entries, and the node has not caught up since.
    pub(super) fn is_refilling(&self) -> bool {
        matches!(
            self.0.repair.doubt.get(),
            Some(Doubt::Damaged(_) | Doubt::Unconfirmed)
        ) && self.0.out.fence.read(|it| it.mute != Mute::Unmuted)
    }

    /// The last damage that was repaired in place, and the time since then.
    pub fn repaired_in_place(&self) -> Option<(String, Duration)> {
        let finished = lock(&self.0.repair.finished).clone();
        finished.map(|(at, what)| (what, at.elapsed()))
    }

    /// `None` unless a repair in place keeps failing. It then returns the peers that have answered the last attempt,
    /// and know of no damage to their own logs.
    pub fn unrepaired_damage(&self) -> Option<BTreeSet<Token>> {
        lock(&self.0.repair.unrepaired).clone()
    }

    pub(crate) fn set_repaired(&self, repaired: Repaired) {
        let repair = &self.0.repair;
        match repaired {
            Repaired::InPlace(what) => *lock(&repair.finished) = Some((Instant::now(), what)),
            Repaired::AsLostDisk(what) => _ = repair.found_at_start.get_or_init(|| what),
        }
    }

    /// Deletes all damaged files that were set aside, even those that may hold the writes which a recovery has lost.
    pub async fn discard_damaged_files(&self) -> io::Result<()> {
        let snapshots = Arc::clone(&self.0.out.snapshots);
        run_blocking(move || {
            quarantine::discard(
                snapshots.folder(),
                &quarantine::all_sets(snapshots.folder())?,
            )
        })
        .await
    }

    /// As [`Self::save_state`], also if the damaged snapshot is itself such a saved one.
    pub(super) fn save_state_again(&self) {
        let (repair, mut saved_at) = (&self.0.repair, lock(&self.0.repair.saved_at));
        if saved_at.is_none_or(|at| at.elapsed() >= SAVE_PAUSE) {
            *saved_at = Some(Instant::now());
            repair.has_saved_state.store(false, Ordering::Relaxed);
            self.save_state();
        }
    }

    /// Makes the log read its durable entries from the disk, as it does once they are old.
    #[cfg(all(feature = "simulation", debug_assertions))]
    pub fn evict_tail(&self) {
        self.0.out.store.evict_tail();
    }

    /// Makes the next start check and repair all files, provided that the log is closed first.
    pub fn request_repair(&self) {
        self.0.repair.is_requested.store(true, Ordering::Relaxed);
    }

    /// The disk space that must be freed before a start could repair the log.
    pub fn repair_lacks_bytes(&self) -> u64 {
        let mut lacking = lock(&self.0.repair.lacking);
        lacking.take_if(|(at, _)| at.elapsed() >= SPACE_CHECK_INTERVAL);
        let measure = || {
            let free = self.0.out.snapshots.folder().free_bytes();
            let bytes = free.map_or(0, |free| self.0.repair_bytes().saturating_sub(free));
            (Instant::now(), bytes)
        };
        lacking.get_or_insert_with(measure).1
    }

    /// Writes a snapshot from memory, once for each case of damage, or again some time after a failure. No other node takes
    /// one at that index, and so none can confirm it to a third. Call it only if this node may hold the last copy.
    pub fn save_state(&self) {
        if self.0.repair.has_saved_state.swap(true, Ordering::Relaxed) {
            return;
        }
        // Any other voter may need the older entries, because it could not install this snapshot.
        let compacts = self.status().needed.into_iter().eq([self.0.token]);
        let (raft, snapshots) = (self.0.raft.clone(), Arc::clone(&self.0.out.snapshots));
        let log = Arc::downgrade(&self.0);
        let saving = async move {
            snapshots.idle().await;
            let written = snapshots.subscribe();
            let before = written.borrow().count;
            let queuing =
                raft.with_state_machine(move |it| Box::pin(it.save_unscheduled(compacts)));
            queuing.await.map_err(io::Error::other).flatten()?;
            snapshots.idle().await;
            let is_saved = written.borrow().count > before;
            is_saved
                .then_some(())
                .ok_or_else(|| io::Error::other("the snapshot was not written"))
        };
        spawn(async move {
            let Err(why) = saving.await else {
                return;
            };
            tracing::warn!(%why, "cannot save the state beside the damaged log; take a backup before this node stops");
            sleep(SAVE_PAUSE).await;
            if let Some(log) = log.upgrade() {
                log.repair.has_saved_state.store(false, Ordering::Relaxed);
            }
        });
    }
}

impl Inner {
    /// The disk space for a copy of the entries, and for another snapshot.
    pub(super) fn repair_bytes(&self) -> u64 {
        let (snapshots, folder) = (&self.out.snapshots, self.out.snapshots.folder());
        let names = folder.names().unwrap_or_default();
        let files = names.iter().filter(|it| is_log_file(it));
        let entries: u64 = files.filter_map(|it| folder.file_bytes(it)).sum();
        entries + snapshots.newest().map_or(0, |it| it.id.len) + RESERVE_BYTES
    }

    pub(super) fn has_saved_state(&self) -> bool {
        self.repair.has_saved_state.load(Ordering::Relaxed)
    }

    pub(super) fn set_unrepaired(&self, intact_peers: Option<BTreeSet<Token>>) {
        *lock(&self.repair.unrepaired) = intact_peers;
    }

    pub(super) fn finish_repair(&self) {
        tracing::info!("the log's files are intact again");
        self.set_unrepaired(None);
        let mut finished = lock(&self.repair.finished);
        *finished = self
            .out
            .store
            .take_damage()
            .map(|what| (Instant::now(), what));
        self.repair.has_saved_state.store(false, Ordering::Relaxed);
    }

    /// Call it after the log's last write.
    pub(super) async fn store_repair_request(&self) {
        let is_requested = self.repair.is_requested.load(Ordering::Relaxed);
        let Some(reason) = self.out.store.damage().filter(|_| is_requested) else {
            return;
        };
        let snapshots = Arc::clone(&self.out.snapshots);
        let storing = spawn_blocking(move || quarantine::request(snapshots.folder(), &reason));
        if let Err(why) = storing.await.map_err(io::Error::other).flatten() {
            tracing::warn!(%why, "cannot mark the log as damaged; the next start checks it again");
        }
    }

    /// The sets of damaged files whose writes the peers have. It blocks.
    pub(super) fn redundant_sets(&self) -> io::Result<BTreeSet<KeptSet>> {
        let folder = self.out.snapshots.folder();
        // A node that has not caught up may not know of the last recovery.
        if quarantine::is_lost(folder)? || self.out.fence.read(|it| it.mute != Mute::Unmuted) {
            return Ok(BTreeSet::new());
        }
        quarantine::redundant_sets(folder, self.log_state(|state| state.recovery_term()))
    }

    /// The damaged files hold deleted data too.
    pub(super) async fn erase_damaged_files(self: &Arc<Self>) {
        let log = Arc::clone(self);
        let erasing = spawn_blocking(move || {
            quarantine::discard(log.out.snapshots.folder(), &log.redundant_sets()?)
        });
        if let Err(why) = erasing.await.map_err(io::Error::other).flatten() {
            tracing::warn!(%why, "cannot delete the damaged files that were set aside");
        }
    }
}
