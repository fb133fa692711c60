//! Decides which packs a checkpoint copies, which snapshots it keeps, and which packs may then be deleted.
//!
//! A pack is deleted only after the manifest that gives it up has been committed. A fenced copy cannot commit, so it
//! deletes only what the copy that fenced it has given up too.

use crate::id::PackId;
use crate::image::{Manifest, Snapshot};
use crate::objects::OBJECT_OVERHEAD_BYTES;
use crate::pack::{Pack, Place, Retired};
use crate::ports::Epoch;
use crate::settings::{Retention, Settings};
use std::collections::{BTreeMap, BTreeSet};

const DAY_S: u64 = 86_400;
/// A pack that no manifest lists is usually from a crash. But after a rollback of the cluster it can hold the newest data.
const ORPHAN_S: u64 = 7 * DAY_S;
/// For the clocks of different copies, and for the time that a backup takes to begin.
const BACKUP_SLACK_S: u64 = 120;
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

/// It counts snapshots and not their age, so one jump of the clock costs one snapshot.
pub(crate) fn expire_snapshots(retention: &Retention, snapshots: &mut Vec<Snapshot>) {
    let days = snapshots.chunk_by(|a, b| a.time_s / DAY_S == b.time_s / DAY_S);
    let daily = days.rev().take(retention.daily).map(|day| &day[0]);
    let recent = snapshots.iter().rev().take(retention.recent);
    let kept = BTreeSet::from_iter(daily.chain(recent).map(|it| it.number));
    snapshots.retain(|it| kept.contains(&it.number));
}

/// The bytes in the cluster that only snapshots need.
pub(crate) fn snapshot_bytes(manifest: &Manifest) -> u64 {
    let packs = manifest.packs.values();
    let packs = packs.filter(|it| it.place == Place::Cluster && it.retired.is_some());
    let packs = packs.filter(|pack| manifest.snapshots.iter().any(|it| it.needs(pack)));
    packs.map(|it| it.bytes + OBJECT_OVERHEAD_BYTES).sum()
}

/// An approval can end a time in which the cluster had older files. A backup of those needs packs that were retired
/// before it was taken, so they count as retired only from now on.
pub(crate) fn note_approvals(manifest: &mut Manifest, approvals: u64, now_s: u64) {
    if std::mem::replace(&mut manifest.approvals, approvals) != approvals {
        let packs = manifest.packs.values_mut();
        for time_s in packs.filter_map(|it| it.retired.as_mut()?.time_s.as_mut()) {
            *time_s = now_s.max(*time_s);
        }
    }
}

/// Marks the packs that the manifest's own checkpoint does not need. A restore makes it need retired ones again.
pub(crate) fn retire(manifest: &mut Manifest, live: &Live, now_s: u64) {
    for (number, pack) in &mut manifest.packs {
        pack.retired = match pack.retired {
            _ if live.contains_key(number) => None,
            // A backup of the cluster needs the snapshots that it lists, too.
            Some(retired) if manifest.snapshots.iter().any(|it| it.needs(pack)) => Some(Retired {
                time_s: None,
                ..retired
            }),
            Some(retired) => Some(Retired {
                time_s: retired.time_s.or(Some(now_s)),
                ..retired
            }),
            None => Some(Retired {
                checkpoint: manifest.number,
                time_s: None,
            }),
        };
    }
}

/// Lists the bucket's unknown packs as retired. The listing must precede this checkpoint's uploads. It is older than the
/// commit of the manifest, so it cannot hold packs of a later copy.
pub(crate) fn adopt_orphans(
    manifest: &mut Manifest,
    mut listed: BTreeMap<PackId, u64>,
    now_s: u64,
) {
    for pack in manifest.packs.values() {
        listed.remove(&pack.id);
    }
    for (id, bytes) in listed {
        let orphan = Pack {
            id,
            place: Place::Bucket,
            key: [0; 32],
            epoch: Epoch::default(),
            bytes,
            hash: [0; 32],
            first_use: 0,
            retired: Some(Retired {
                checkpoint: 0,
                time_s: Some(now_s + ORPHAN_S),
            }),
        };
        manifest.packs.insert(manifest.next_pack, orphan);
        manifest.next_pack += 1;
    }
}

/// What keeps a retired pack in the bucket, beside snapshots.
pub(crate) struct Holds {
    pub now_s: u64,
    pub garbage_s: u64,
    pub epoch: Epoch,
    /// The Unix times of the cluster's retained backups. `None` keeps everything.
    pub backups: Option<Vec<u64>>,
}

impl Holds {
    fn is_in_backup(&self, pack: &Pack, retired_s: u64) -> bool {
        let used = pack.id.created_s.saturating_sub(BACKUP_SLACK_S)..=retired_s + BACKUP_SLACK_S;
        self.backups
            .iter()
            .flatten()
            .any(|time| used.contains(time))
    }

    /// Removes the packs that nothing needs from the manifest, and returns them. Also returns the bytes that only time
    /// keeps, or the maximum if one of those packs has an old key.
    pub(crate) fn give_up(&self, manifest: &mut Manifest) -> (Vec<Pack>, u64) {
        let (snapshots, mut waiting_bytes) = (&manifest.snapshots, 0_u64);
        let given_up = manifest.packs.extract_if(.., |_, pack| {
            let Some(Retired { time_s, .. }) = pack.retired else {
                return false;
            };
            if snapshots.iter().any(|it| it.needs(pack)) {
                return false;
            }
            // A backup of the cluster contains these packs themselves.
            if pack.place == Place::Cluster {
                return true;
            }
            if time_s.is_none_or(|it| self.now_s < it + self.garbage_s) || self.backups.is_none() {
                waiting_bytes = waiting_bytes.saturating_add(match pack.first_use {
                    0 => 0,
                    _ if pack.epoch != self.epoch => u64::MAX,
                    _ => pack.bytes,
                });
                return false;
            }
            time_s.is_some_and(|it| !self.is_in_backup(pack, it))
        });
        let given_up = given_up.map(|(_, pack)| pack).collect();
        (given_up, waiting_bytes)
    }
}
