//! Decides which packs a checkpoint copies, and which snapshots it keeps.

use crate::id::PackId;
use crate::image::{Image, Manifest, Snapshot};
use crate::objects::OBJECT_OVERHEAD_BYTES;
use crate::pack::{Pack, Place};
use crate::ports::Epoch;
use crate::settings::{Retention, Settings};
use std::collections::{BTreeMap, BTreeSet};

const DAY_S: u64 = 86_400;
const SMALL_PACKS_MAX: usize = 32;

/// The bytes that the tree needs of each pack, by number.
pub(crate) type Live = BTreeMap<u64, u64>;

/// The packs that are worth copying, the most urgent first.
pub(crate) fn candidates(
    manifest: &Manifest,
    live: &Live,
    settings: &Settings,
    epoch: Epoch,
    damaged: &BTreeSet<PackId>,
) -> Vec<u64> {
    let packs = live
        .iter()
        .map(|(number, live)| (*number, &manifest.packs[number], *live));
    let mut packs = Vec::from_iter(packs.filter(|(_, pack, _)| !damaged.contains(&pack.id)));
    packs.sort_by_key(|(_, pack, live)| 1024 * live / pack.bytes);
    let live_bytes: u64 = packs.iter().map(|(.., live)| live).sum();
    let garbage: u64 = packs.iter().map(|(_, pack, live)| pack.bytes - live).sum();
    let mut excess = garbage.saturating_sub(live_bytes / 2 + settings.pack_bytes);
    let is_small = |pack: &Pack| pack.bytes < settings.pack_bytes / 4;
    let merges = packs.iter().filter(|(_, pack, _)| is_small(pack)).count() > SMALL_PACKS_MAX;
    packs.retain(|(_, pack, live)| {
        let is_sparse = excess > 0;
        excess = excess.saturating_sub(pack.bytes - live);
        let is_outdated = pack.epoch != epoch || pack.place != Place::of(settings);
        is_sparse || is_outdated || merges && is_small(pack)
    });
    packs.into_iter().map(|(number, ..)| number).collect()
}

/// Takes the candidates that fit into the budget, but at least one.
pub(crate) fn victims(candidates: Vec<u64>, live: &Live, budget_bytes: u64) -> BTreeSet<u64> {
    let mut total = 0;
    let fitting = candidates.into_iter().take_while(|number| {
        let is_first = total == 0;
        total += live[number];
        is_first || total <= budget_bytes
    });
    fitting.collect()
}

pub(crate) fn is_snapshot_due(
    retention: &Retention,
    snapshots: &[Snapshot],
    ops: u64,
    now_s: u64,
) -> bool {
    let interval_s = match (retention.recent, retention.daily) {
        (0, 0) => return false,
        (0, _) => DAY_S,
        _ => retention.interval_s,
    };
    let last = snapshots.last();
    last.is_none_or(|last| last.ops != ops && last.time_s / interval_s != now_s / interval_s)
}

/// It counts snapshots and not their age, so one jump of the clock costs one snapshot. Those from before an upgrade
/// stay regardless.
pub(crate) fn expire_snapshots(retention: &Retention, image: &mut Image) {
    let snapshots = &mut image.manifest.snapshots;
    let days = snapshots.chunk_by(|a, b| a.time_s / DAY_S == b.time_s / DAY_S);
    let daily = days.rev().take(retention.daily).map(|day| &day[0]);
    let recent = snapshots.iter().rev().take(retention.recent);
    let kept = BTreeSet::from_iter(daily.chain(recent).map(|it| it.number));
    snapshots.retain(|it| kept.contains(&it.number) || image.upgrades.contains_key(&it.number));
}

/// The bytes in the cluster that only snapshots need.
pub(crate) fn snapshot_bytes(manifest: &Manifest) -> u64 {
    let packs = manifest.packs.values();
    let packs = packs.filter(|it| it.place == Place::Cluster && it.retired.is_some());
    let packs = packs.filter(|pack| manifest.snapshots.iter().any(|it| it.needs(pack)));
    packs.map(|it| it.bytes + OBJECT_OVERHEAD_BYTES).sum()
}
