//! The schedule of backups, and `GET /backups`.
//!
//! The bucket is the schedule's only memory. Every node lists it, and the leader stores a backup when the last one in
//! the listing is an interval old. So a new leader continues the schedule, and a follower notices a leader that does not.

use super::backup::{Freshness, begin, capture};
use super::prelude::*;
use crate::backup::Slot;
use crate::backup::catalog::{self, Stored, short_id};
use crate::backup::progress::{Applied, FORMER_LEADER_TIMEOUT};
use crate::backup::retention::History;
use crate::backup::store::{prune, store};
use crate::config::{BackupOptions, DEVELOPMENT_CHAIN};
use crate::lock;
use std::io;
use std::sync::Mutex;
use synod_api::types::{BackupSchedule, Condition, StoredBackup};
use synod_bucket::Bucket;
use synod_log::{Log, runtime};
use tokio::time::{Instant, sleep, timeout};

const TICK: Duration = Duration::from_millis(500);
const LISTING_INTERVAL_MAX: Duration = Duration::from_secs(300);
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(900);
/// An operator's download may have the slot.
const TURN_TIMEOUT: Duration = Duration::from_secs(300);
/// Ends a transfer that makes progress, but will never finish.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6 * 3_600);
/// A backup is overdue after two intervals and this long, which covers an upload and the next listing.
const GRACE_S: u64 = 600;
const GRACE_IN_DEVELOPMENT_S: u64 = 20;
const RECENT_MAX: usize = 100;
const OVERDUE: &str = "backup_overdue";
const FAILED: &str = "backup_failed";
/// `/status` is public, so it does not quote the bucket.
const REMEDY: &str = "Read `error` in the leader's GET /backups, which needs the API token, and check the bucket and \
    its credentials (docs/cluster/alerts.md#synodbackupfailed).";

pub(super) async fn show(Node(node): Node) -> Json<BackupSchedule> {
    Json(node.metrics.backups().unwrap_or_default())
}

/// What the node has last learnt from the bucket.
#[derive(Default)]
struct Seen {
    /// Newest first.
    stored: Vec<Stored>,
    listing_error: Option<String>,
    /// It lasts until a later backup exists.
    saving_error: Option<(String, Option<Stored>)>,
    /// This node has tried to store the backup that is due, and has failed.
    has_failed: bool,
}

struct Schedule {
    node: Arc<NodeBackend>,
    log: Log,
    options: BackupOptions,
    seen: Mutex<Seen>,
    started_s: u64,
}

impl NodeBackend {
    /// Runs until it is aborted.
    pub(crate) async fn run_backup_schedule(self: Arc<Self>, log: Log, options: BackupOptions) {
        let schedule = Schedule {
            node: self,
            log,
            options,
            seen: Mutex::default(),
            started_s: now_s(),
        };
        // A transfer that hangs must not hold back the alert.
        let reporting = async {
            loop {
                let applied = schedule.applied();
                lock(&schedule.node.volumes.backup_progress).observe(applied, Instant::now());
                schedule.report();
                sleep(TICK).await;
            }
        };
        tokio::join!(schedule.run(), reporting);
    }
}

fn now_s() -> u64 {
    synod_log::wall_ms() / 1_000
}

impl Schedule {
    async fn run(&self) {
        let interval = self.options.interval;
        let (mut next_listing, mut next_attempt) = (Instant::now(), Instant::now());
        let (mut retry_after, retry_max) = (RETRY_MIN, interval.clamp(RETRY_MIN, RETRY_MAX));
        loop {
            let began = Instant::now();
            if !self.is_due() {
                lock(&self.seen).has_failed = false;
                lock(&self.node.volumes.backup_progress).end_backup();
            }
            let may_save = began >= next_attempt && self.is_due();
            if may_save || began >= next_listing {
                next_listing = began + interval.min(LISTING_INTERVAL_MAX);
                let bucket = self.list().await;
                // The last leader may have stored one since the previous listing.
                if may_save && self.is_due() {
                    let is_stored = match bucket {
                        Some(bucket) => self.save(&bucket).await,
                        None => false,
                    };
                    let has_failed = !is_stored && self.is_due();
                    lock(&self.seen).has_failed = has_failed;
                    // This also limits the rate if the bucket does not list what it has stored.
                    (next_attempt, retry_after) = match is_stored {
                        true => (began + interval, RETRY_MIN),
                        false => (Instant::now() + retry_after, retry_max.min(2 * retry_after)),
                    };
                }
            }
            sleep(TICK).await;
        }
    }

    fn applied(&self) -> Applied {
        let node = self.node.config.token;
        self.log.with_state(|state| Applied::of(&state.log, node))
    }

    fn history(&self) -> History {
        self.log.with_state(|state| History::of(&state.log))
    }

    fn last(&self) -> Option<Stored> {
        let history = self.history();
        history.last(&lock(&self.seen).stored, now_s())
    }

    fn is_due(&self) -> bool {
        let is_recent = |it: Stored| now_s() < it.time_s + self.options.interval.as_secs();
        self.node.status.look(|it| it.is_leading) && !self.last().is_some_and(is_recent)
    }

    /// `None` after an error.
    async fn list(&self) -> Option<Bucket> {
        let listing = async {
            let it = self.options.clone();
            let open = move || Bucket::open(&it.location, it.credentials.as_ref(), &it.roots);
            // A folder may be on a network file system that hangs.
            let bucket = runtime::spawn_blocking(open).await??;
            let stored = catalog::list(&bucket, self.node.config.cluster()).await?;
            io::Result::Ok((bucket, stored))
        };
        let listed = listing.await;
        let mut seen = lock(&self.seen);
        match listed {
            Ok((bucket, stored)) => {
                (seen.stored, seen.listing_error) = (stored, None);
                Some(bucket)
            }
            Err(why) => {
                let why = format!("cannot list the backups: {why}");
                if seen.listing_error.is_none() {
                    tracing::warn!("{why}");
                }
                seen.listing_error = Some(why);
                None
            }
        }
    }

    /// Returns whether a backup was stored.
    async fn save(&self, bucket: &Bucket) -> bool {
        let applied = self.applied();
        lock(&self.node.volumes.backup_progress).begin_backup(applied);
        let stored = tokio::select! {
            stored = timeout(ATTEMPT_TIMEOUT, self.store(bucket)) => stored,
            () = self.replaced() => Ok(Err(io::Error::other("another node has become the leader"))),
        };
        let (is_stored, error) = match stored.unwrap_or_else(|why| Err(why.into())) {
            Ok(new) => {
                lock(&self.node.volumes.backup_progress).end_backup();
                let (cluster, history) = (self.node.config.cluster(), self.history());
                let pruned = prune(bucket, cluster, &history, &new, self.options.keep).await;
                let error = pruned.err();
                (
                    true,
                    error.map(|why| format!("cannot delete old backups: {why}")),
                )
            }
            Err(why) => (false, Some(format!("no backup was stored: {why}"))),
        };
        if let Some(why) = &error {
            tracing::warn!("{why}");
        }
        // A listing that hangs must not delay the report of a failure.
        if is_stored {
            self.list().await;
        }
        let last = self.last();
        lock(&self.seen).saving_error = error.map(|why| (why, last));
        is_stored
    }

    /// Ends a long upload of a former leader, because the other nodes will soon tell applications that their listing is
    /// complete.
    async fn replaced(&self) {
        sleep(FORMER_LEADER_TIMEOUT).await;
        while self.node.status.look(|it| it.is_leading) {
            sleep(TICK).await;
        }
    }

    async fn store(&self, bucket: &Bucket) -> io::Result<Stored> {
        let capturing = async {
            let turn = begin(&self.node, Slot::Backup, TURN_TIMEOUT).await?;
            capture(&self.node, Freshness::Linearizable, turn).await
        };
        let captured = capturing.await.map_err(|why| {
            io::Error::other(why.body()["detail"].as_str().unwrap_or_default().to_owned())
        })?;
        let new = Stored {
            term: captured.backup.term().0,
            index: captured.header.index,
            time_s: captured.header.time_ms / 1_000,
            log: short_id(captured.header.log_id),
            size_bytes: 0,
        };
        let name = new.name(self.node.config.cluster());
        // A clock that has gone back could repeat a name, and a failure would then delete a good backup.
        let is_same = |it: &Stored| {
            Stored {
                size_bytes: 0,
                ..*it
            } == new
        };
        if lock(&self.seen).stored.iter().any(is_same) {
            return Err(io::Error::other(format!("{name} exists")));
        }
        store(bucket, &name, captured.with_checksum()).await?;
        tracing::info!("stored the backup {name}");
        Ok(new)
    }

    /// Updates `GET /backups`, the metrics and the conditions.
    fn report(&self) {
        let (node, history, last) = (&self.node, self.history(), self.last());
        let describe = |it: &Stored| {
            let mut backup = StoredBackup::default();
            (backup.name, backup.current) = (it.name(node.config.cluster()), history.continues(it));
            (backup.time, backup.index, backup.size_bytes) = (it.time_s, it.index, it.size_bytes);
            backup.url = self.options.location.url_of(&backup.name);
            backup
        };
        let mut shown = BackupSchedule::default();
        shown.destination = Some(self.options.location.to_string());
        (shown.interval_s, shown.keep) =
            (self.options.interval.as_secs(), self.options.keep as u64);
        shown.last = last.as_ref().map(describe);
        {
            let mut seen = lock(&self.seen);
            shown.recent = seen.stored.iter().take(RECENT_MAX).map(describe).collect();
            seen.saving_error.take_if(|(_, then)| last > *then);
            let saving_error = seen.saving_error.as_ref().map(|(why, _)| why.clone());
            shown.error = seen.listing_error.clone().or(saving_error);
        }
        let grace_s = match node.config.chain_id {
            DEVELOPMENT_CHAIN => GRACE_IN_DEVELOPMENT_S,
            _ => GRACE_S,
        };
        let age_s = now_s().saturating_sub(last.map_or(self.started_s, |it| it.time_s));
        // A recovering node's log may be too old to contain the last backup.
        shown.overdue = age_s > 2 * shown.interval_s + grace_s && !node.status.look(|it| it.muted);
        let overdue = shown.overdue.then(|| {
            let cause =
                "The scheduled backup is overdue, so a restore would lose more writes than planned";
            Condition::critical(OVERDUE, cause, REMEDY)
        });
        node.status.set_conditions(OVERDUE, overdue);
        let failed = shown.error.is_some().then(|| {
            let (token, remedy) = (node.config.token, REMEDY.replace("the leader's", "its"));
            match lock(&self.seen).has_failed {
                true => Condition::critical(
                    FAILED,
                    format!("Node {token} cannot store the backup that is due"),
                    remedy,
                ),
                false => Condition::warning(
                    FAILED,
                    format!("Node {token} cannot list, store or delete backups"),
                    remedy,
                ),
            }
        });
        node.status.set_conditions(FAILED, failed);
        node.metrics.show_backups(shown, age_s);
    }
}
