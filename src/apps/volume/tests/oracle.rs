//! Checks after every step of a guard that what could be recovered before it still can be.

use crate::disks::View;
use crate::host::Disk;
use crate::platform::{Clocks, DAY_S, Shared};
use crate::versions::{Data, Versions};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use synod_volume::recovery::Origin;
use synod_volume::*;

const RETENTION_S: u64 = 30 * DAY_S;

/// Some data, and where it is.
pub(crate) type Found = (Origin, Rc<Data>);

/// What a cluster and its machines have outside the bucket.
#[derive(Clone, Default)]
pub(crate) struct Places {
    pub cluster: Arc<View>,
    pub saved: Vec<Arc<Saved>>,
}

impl Places {
    /// Whether anything but the commits of one run lies between this state and the next.
    fn is_replaced_in(&self, next: &Self) -> bool {
        let (old, new) = (self.cluster.note(), next.cluster.note());
        old.head != new.head && (old.run != new.run || old.state != State::Ready)
            || !self
                .saved
                .iter()
                .all(|old| next.saved.iter().any(|it| Arc::ptr_eq(it, old)))
    }
}

pub(crate) struct Oracle {
    platform: Shared,
    pub versions: Versions,
    disks: [Vec<Disk>; 2],
    /// As they were after the last step.
    places: [Places; 2],
    /// The retention of these versions' writes began no earlier than these times.
    retained: Vec<(ClusterId, usize, Clocks)>,
    /// How much data has been deleted after its retention.
    pub expired: u32,
}

impl Oracle {
    pub(crate) fn new(platform: &Shared, versions: Versions, disks: [Vec<Disk>; 2]) -> Self {
        Self {
            platform: platform.clone(),
            versions,
            disks,
            places: Default::default(),
            retained: Vec::new(),
            expired: 0,
        }
    }

    fn look(&self, site: usize) -> Places {
        Places {
            cluster: self.platform.get().clusters[site].disks.view.clone(),
            saved: self.disks[site]
                .iter()
                .filter_map(|it| it.borrow().clone())
                .collect(),
        }
    }

    pub(crate) fn cluster_data(&mut self, site: usize) -> Option<Rc<Data>> {
        self.versions.of_cluster(&self.look(site).cluster)
    }

    pub(crate) fn is_own(&self, site: usize, volume: VolumeId) -> bool {
        let platform = self.platform.get();
        platform.owners.get(&volume) == Some(&platform.clusters[site].id)
    }

    pub(crate) fn find(&mut self, places: &Places, roots: &BTreeSet<RootId>) -> Vec<Found> {
        let versions = &mut self.versions;
        let mut found = Vec::from_iter(
            versions
                .of_cluster(&places.cluster)
                .map(|it| (Origin::Cluster, it)),
        );
        found.extend(
            places
                .saved
                .iter()
                .filter_map(|it| Some((Origin::Copy, versions.of_saved(it)?))),
        );
        found.extend(
            roots
                .iter()
                .filter_map(|it| Some((Origin::Bucket, versions.of_root(*it)?))),
        );
        found
    }

    /// Restarts the retention of some data, if it is whole.
    pub(crate) fn retain(&mut self, data: &Data) {
        let platform = self.platform.get();
        if let Some(owner) = platform.owners.get(&data.volume)
            && data.is_whole(|it| platform.keeps(it))
        {
            self.retained.push((*owner, data.version, platform.elapsed));
        }
    }

    fn is_retained(&self, data: &Data) -> bool {
        let platform = self.platform.get();
        self.retained.iter().rev().any(|(owner, version, since)| {
            *owner == platform.owners[&data.volume]
                && platform.elapsed.since(*since) < RETENTION_S
                && self.versions.contains(*version, data.version)
        })
    }

    /// Call it after a fault, whose losses are not guard's.
    pub(crate) fn accept_fault(&mut self, site: usize) {
        let now = self.look(site);
        if now.cluster.note().head != self.places[site].cluster.note().head
            && let Some(lost) = self.versions.of_cluster(&self.places[site].cluster)
        {
            self.retain(&lost);
        }
        self.places[site] = now;
    }

    /// Call it after a step of a guard. A step that has deleted and replaced nothing costs almost nothing.
    pub(crate) fn check_step(&mut self) {
        let journal = std::mem::take(&mut self.platform.get().journal);
        for (id, uncommitted) in &journal.roots {
            let data = self.versions.of_root(*id);
            assert!(
                data.is_none_or(|it| it.packs.is_disjoint(uncommitted)),
                "a root is published before its commit"
            );
        }
        for site in 0..2 {
            let now = self.look(site);
            let before = std::mem::replace(&mut self.places[site], now);
            let has_deleted = journal
                .deleted
                .iter()
                .any(|it| self.is_own(site, it.volume()));
            if has_deleted {
                self.check_deletes(site, &journal.deleted);
            }
            if has_deleted || before.is_replaced_in(&self.places[site]) {
                self.check_recoverable(site, &before, &journal.deleted);
            }
        }
    }

    fn check_deletes(&mut self, site: usize, deleted: &BTreeSet<ObjectId>) {
        let platform = self.platform.clone();
        let had = |id| deleted.contains(&id) || platform.get().keeps(id);
        let is_spared = |data: &Rc<Data>| {
            let mut all = data.snapshots.iter().chain([data]);
            !data.is_whole(had)
                || all.all(|it| !it.is_whole(had) || it.is_whole(|id| !deleted.contains(&id)))
        };
        let backups = platform.get().protected_backups(site);
        let current = self.cluster_data(site);
        assert!(current.iter().all(is_spared), "a needed pack is deleted");
        for backup in backups {
            assert!(
                self.versions.of_cluster(&backup).iter().all(is_spared),
                "a backup's pack is deleted"
            );
        }
        for snapshot in current.iter().flat_map(|it| &it.snapshots) {
            let is_its_root = |id: &ObjectId| {
                matches!(*id, ObjectId::Root(id)
                if id.checkpoint == snapshot.checkpoint && self.versions.of_root(id)
                    .is_some_and(|it| it.packs.is_superset(&snapshot.packs) && it.version == snapshot.version))
            };
            assert!(
                !deleted.iter().any(is_its_root),
                "a snapshot's root is deleted"
            );
        }
    }

    /// Returns the data that is whole if the bucket also has the objects in `extra`.
    fn recoverable(
        &mut self,
        site: usize,
        places: &Places,
        extra: &BTreeSet<ObjectId>,
    ) -> Vec<Found> {
        let platform = self.platform.clone();
        let has = |id| extra.contains(&id) || platform.get().keeps(id);
        let mut roots = BTreeSet::from_iter(platform.get().roots.keys().copied());
        roots.extend(extra.iter().filter_map(|id| match id {
            ObjectId::Root(id) => Some(*id),
            ObjectId::Pack(_) => None,
        }));
        roots.retain(|it| self.is_own(site, it.volume) && has(ObjectId::Root(*it)));
        let mut found = self.find(places, &roots);
        found.retain(|(_, it)| it.is_whole(has));
        found
    }

    fn check_recoverable(&mut self, site: usize, before: &Places, deleted: &BTreeSet<ObjectId>) {
        let after = self.recoverable(site, &self.look(site), &BTreeSet::new());
        for (origin, data) in self.recoverable(site, before, deleted) {
            if origin == Origin::Cluster {
                self.retain(&data);
            }
            // A disk has room for one saved copy, and that of another cluster cannot become a root.
            let is_overwritten = || {
                self.places[site].saved.iter().any(|new| {
                    new.has_data() && !before.saved.iter().any(|it| Arc::ptr_eq(it, new))
                })
            };
            if origin == Origin::Copy && !self.is_own(site, data.volume) && is_overwritten() {
                continue;
            }
            // The bucket must do without the cluster, and both without the machines' disks.
            let replaces = |other: Origin| {
                other == origin || other == Origin::Bucket || origin == Origin::Copy
            };
            let mut others = after.iter().rev().filter(|(other, _)| replaces(*other));
            if others.clone().any(|(_, it)| it.version == data.version)
                || others.any(|(_, it)| self.versions.contains(it.version, data.version))
            {
                continue;
            }
            assert!(
                origin != Origin::Cluster && !self.is_retained(&data),
                "recoverable data is destroyed: version {} of checkpoint {} in {origin:?}",
                data.version,
                data.checkpoint
            );
            self.expired += 1;
        }
    }
}
