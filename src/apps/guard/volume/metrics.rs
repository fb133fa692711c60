//! The metrics of a mounted volume. docs/reference/metrics.md lists them.

use super::committer::Progress;
use super::context::Context;
use crate::copy::status::Metric;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use synod_mount::Served;
use synod_volume::{Access, PackId, Volume};

/// What the scrub has found.
#[derive(Default)]
pub(super) struct Findings {
    pub repaired: AtomicU64,
    pub lost: AtomicU64,
    pub lost_packs: Mutex<BTreeSet<PackId>>,
}

fn metric(name: &'static str, help: &'static str, value: u64) -> Metric {
    Metric {
        name,
        help,
        value: value as f64,
    }
}

fn of_volume(volume: &Volume) -> Vec<Metric> {
    let (usage, snapshot) = (volume.usage(), volume.snapshots().last());
    vec![
        metric(
            "synod_guard_used_bytes",
            "Space that the volume's files need",
            usage.used_bytes,
        ),
        metric(
            "synod_guard_free_bytes",
            "Space by which the files can grow",
            usage.free_bytes,
        ),
        metric(
            "synod_guard_cluster_bytes",
            "Records and packs in the cluster",
            volume.cluster_bytes(),
        ),
        metric(
            "synod_guard_bucket_bytes",
            "Packs in the bucket, with snapshots and garbage",
            volume.bucket_bytes(),
        ),
        metric(
            "synod_guard_pending_operations",
            "Operations that are not committed yet",
            volume.last().0 - volume.committed().0,
        ),
        metric(
            "synod_guard_pending_deletes",
            "Objects that the bucket has yet to delete",
            volume.pending_deletes() as u64,
        ),
        metric(
            "synod_guard_checkpoint_timestamp_seconds",
            "Unix time of the newest checkpoint",
            volume.checkpoint_time_s(),
        ),
        metric(
            "synod_guard_snapshot_timestamp_seconds",
            "Unix time of the newest snapshot, or 0",
            snapshot.map_or(0, |it| it.time_s),
        ),
    ]
}

pub(super) fn register(
    context: &Context,
    served: &Arc<Served>,
    progress: &Arc<Progress>,
    findings: &Arc<Findings>,
) {
    // The session outlives these, and is owned by them.
    let (served, packs) = (
        Arc::downgrade(served),
        context.packs.as_ref().map(Arc::downgrade),
    );
    let (progress, findings) = (Arc::clone(progress), Arc::clone(findings));
    let read = |it: &AtomicU64| it.load(Ordering::Relaxed);
    context.session.status.set_metrics(Box::new(move || {
        let mut all = served
            .upgrade()
            .map_or(Vec::new(), |it| it.with(|it| of_volume(it)));
        all.push(metric(
            "synod_guard_commits_total",
            "Commits to the cluster",
            read(&progress.commits),
        ));
        all.push(Metric {
            name: "synod_guard_commit_seconds_total",
            help: "Time that those commits took",
            value: read(&progress.commit_micros) as f64 / 1e6,
        });
        if let Some(packs) = packs.as_ref().and_then(|it| it.upgrade()) {
            all.extend([
                metric(
                    "synod_guard_cache_bytes",
                    "Packs on the local disk",
                    packs.cache.used_bytes(),
                ),
                metric(
                    "synod_guard_bucket_failures_total",
                    "Requests to the bucket that failed",
                    read(&packs.failures),
                ),
                metric(
                    "synod_guard_bucket_stuck_seconds",
                    "Age of the oldest stuck request to the bucket, or 0",
                    packs.outages.stuck().map_or(0, |(age, _)| age.as_secs()),
                ),
                metric(
                    "synod_guard_repaired_packs_total",
                    "Packs that were stored again from the cache",
                    read(&findings.repaired),
                ),
                metric(
                    "synod_guard_lost_packs",
                    "Packs that neither the bucket nor the cache has whole",
                    read(&findings.lost),
                ),
            ]);
        }
        all
    }));
}
