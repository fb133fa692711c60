//! Compacts the log up to the second-newest snapshot, so that a member that lags only a little receives entries instead
//! of a snapshot.
//!
//! An erasure compacts up to the newest snapshot, and then rewrites the segments that still hold old entries.

use super::membership::matched;
use super::types::Types;
use super::{Inner, Log};
use crate::format::types::log_index;
use crate::runtime::run_blocking;
use crate::snapshot::SnapshotIndexes;
use crate::util::lock;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver as _;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use tokio::time::{sleep, timeout};

/// The pause after each step, in which Raft appends.
const PAUSE: Duration = Duration::from_millis(10);
/// How often compaction that is held back is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// An erasure waits this long for a minority that still needs the entries, or has not signed the snapshot.
const ERASURE_WAIT: Duration = Duration::from_secs(1);

impl Log {
    /// Waits for the [`crate::Context::erase_log`] of an entry at or after `index`. Returns `false` at the deadline.
    pub async fn wait_erased(&self, index: u64, deadline: Duration) -> bool {
        let mut erased = self.0.erased.subscribe();
        matches!(
            timeout(deadline, erased.wait_for(|erased| *erased >= index)).await,
            Ok(Ok(_))
        )
    }
}

/// Reacts to new snapshots until the log is closed or dropped.
pub(super) async fn run(log: Weak<Inner>) {
    let Some(inner) = log.upgrade() else { return };
    let (mut metrics, mut closed) = (inner.raft.metrics(), inner.closed.subscribe());
    let mut snapshots = inner.out.snapshots.subscribe();
    drop(inner);
    let mut requested = Request::default();
    loop {
        let written = *snapshots.borrow_and_update();
        let is_behind = match log.upgrade() {
            Some(log) => log.compact(written, &mut requested).await,
            None => return,
        };
        sleep(PAUSE).await;
        // The metrics change a dozen times for each entry, so they are watched only while there is work.
        let goes_on = tokio::select! {
            biased;
            _ = closed.changed() => false,
            changed = snapshots.changed() => changed.is_ok(),
            changed = metrics.changed(), if is_behind => changed.is_ok(),
            () = sleep(RETRY), if is_behind => true,
        };
        if !goes_on {
            return;
        }
    }
}

/// The last purge that Raft was asked for.
#[derive(Default)]
struct Request {
    upto: u64,
    /// The newest snapshot at that time.
    snapshot: u64,
    /// The newest erasure that a snapshot covers, and since when it does.
    erasure: Option<(u64, Instant)>,
}

impl Inner {
    /// Takes one step, and returns whether more are needed.
    async fn compact(self: &Arc<Self>, written: SnapshotIndexes, requested: &mut Request) -> bool {
        let metrics = self.metrics();
        let (known, purged) = (log_index(metrics.snapshot), log_index(metrics.purged));
        // Raft purges only what a snapshot that it knows covers.
        if known < written.last
            && let Err(why) = self.raft.trigger().snapshot().await
        {
            tracing::debug!(%why, "cannot notify Raft of the snapshot");
        }
        let has = |member| log_index(matched(&metrics, member));
        let pins = &self.out.pins;
        let allowed = pins.limit(written.previous, written.count, Instant::now(), has);
        let signed = self.hold_for_signed_snapshots();
        let mut allowed = allowed.min(signed);
        if written.erase <= known
            && requested
                .erasure
                .is_none_or(|(index, _)| index < written.erase)
        {
            requested.erasure = Some((written.erase, Instant::now()));
        }
        if let Some((index, since)) = requested
            .erasure
            .filter(|(index, _)| *index > *self.erased.borrow())
        {
            let mut members = metrics.replication.iter().flat_map(|all| all.keys());
            if purged >= index {
                self.erase(index).await;
            } else if self.is_signed(index)
                && (since.elapsed() >= ERASURE_WAIT
                    || signed >= index && members.all(|it| has(*it) >= index))
            {
                allowed = allowed.max(pins.limit(index, written.count, Instant::now(), has));
            }
        }
        // Raft postpones a purge while it replicates those entries, and forgets it if it stops leading.
        let is_pending = purged < requested.upto && requested.snapshot == written.last;
        let from = purged.max(requested.upto);
        if !is_pending && from < allowed && allowed <= known {
            let snapshot = written.last;
            match self.purge(allowed).await {
                Ok(()) => (requested.upto, requested.snapshot) = (allowed, snapshot),
                Err(why) => tracing::debug!(%why, "cannot compact the log"),
            }
        }
        known < written.last || purged < written.previous || *self.erased.borrow() < written.erase
    }

    /// Whether a member that lacks the entries up to `index` could install a snapshot, even if another one fails.
    fn is_signed(&self, index: u64) -> bool {
        let keys = self.out.fence.voter_keys();
        // A log that is given no keys never has signatures.
        keys.is_empty() || lock(&self.out.snapshots.signatures).signed_index(&keys) >= index
    }

    async fn erase(self: &Arc<Self>, index: u64) {
        // This closes the older snapshots.
        self.hold_for_signed_snapshots();
        match self.out.store.rewrite().await {
            Ok(()) => {
                self.erase_damaged_files().await;
                self.erased.send_replace(index);
            }
            Err(why) => {
                self.out.store.report_damage(&why);
                tracing::warn!(%why, "cannot rewrite the log file; deleted data stays on the disk until that succeeds");
                sleep(RETRY).await;
            }
        }
    }

    /// Asks Raft to purge the entries below `end`.
    pub(super) async fn purge(&self, end: u64) -> Result<(), String> {
        // A start refuses a log that begins after its snapshot, because nothing else has the purged entries.
        let covered = log_index(self.out.snapshots.last().map(|(last, _)| last));
        assert!(
            end <= covered,
            "a purge up to {end}, but the snapshot ends at {covered}"
        );
        // The purge needs this entry's chain hash, and damage would stop Raft there.
        let store = self.out.store.clone();
        match self
            .out
            .snapshots
            .last()
            .filter(|(last, _)| last.index + 1 == end)
        {
            Some((last, hash)) => store.continue_at(last, hash),
            None => {
                let checking = run_blocking(move || store.check_entries(end - 1..end, 0));
                checking.await.map_err(|why| why.to_string())?;
            }
        }
        let purging = self.raft.trigger().purge_log(end - 1).await;
        purging.map_err(|why| why.to_string())
    }

    /// Prepares the leader for a new member. If the log is still complete, its first entries are purged, so that the
    /// member receives the newest snapshot instead of checking every old signature. Returns `false` while the snapshot
    /// that the new membership made due is being written.
    ///
    /// The entries stay if a voter lacks some. It would need a snapshot too, and the members that could confirm one may
    /// be the next to fail.
    pub(crate) async fn make_way(&self, deadline: Duration) -> bool {
        let snapshots = &self.out.snapshots;
        let newest = || snapshots.last().map(|(last, _)| last);
        let (is_due, listed) = self.log_state(|state| {
            let listed = state.members.as_ref().map_or(0, |members| members.index);
            (state.schedule.is_due(), listed)
        });
        if log_index(newest()) < listed
            && (is_due || timeout(deadline, snapshots.idle()).await.is_err())
        {
            return false;
        }
        let Some(last) = newest().filter(|_| self.out.store.purged().is_none()) else {
            return true;
        };
        let me = self.token.0;
        let may_purge = move |metrics: &RaftMetrics<Types>| {
            let mut voters = metrics.membership_config.voter_ids();
            let all_have = voters.all(|id| id == me || matched(metrics, id) >= Some(last.into()));
            all_have && metrics.snapshot >= Some(last.into())
        };
        let waiting = self.raft.wait(Some(deadline));
        let what = "compacting up to the newest snapshot that all voters have reached";
        let purged = match waiting.metrics(may_purge, what).await {
            Ok(_) => self.purge(log_index(Some(last))).await,
            Err(why) => Err(why.to_string()),
        };
        if let Err(why) = purged {
            tracing::debug!(%why, "the log is not compacted, so new members receive every entry");
        }
        true
    }
}
