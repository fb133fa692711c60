//! What hosts, providers and operators do to the clusters, the bucket, the disks and the clocks.

use super::{MACHINES, Site, World};
use crate::disks::View;
use crate::platform::{Backup, Clocks, DAY_S, Nodes};
use crate::versions::Data;
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use std::collections::BTreeSet;
use std::rc::Rc;
use synod_volume::*;

/// A copy of a folder that is under way. It has listed either the packs or the roots.
pub(super) struct BucketCopy {
    began: Clocks,
    listed: BTreeSet<ObjectId>,
    has_listed_roots: bool,
    /// The newest root when it began.
    root: Rc<Data>,
}

impl World {
    pub(super) fn disturb(&mut self, site: usize) {
        match self.rng.random_range(0..100) {
            0..20 => {
                let nodes = &mut self.platform.get().clusters[site];
                nodes.old_disks.push(nodes.backup());
            }
            20..30 => {
                self.log(site, "backup");
                let taken = self.platform.get().elapsed;
                let nodes = &mut self.platform.get().clusters[site];
                nodes.backups.push(Backup {
                    taken,
                    ..nodes.backup()
                });
                nodes.backups.drain(..nodes.backups.len().saturating_sub(2));
            }
            30..50 if self.settings.has_bucket => self.copy_bucket(site),
            50..57 => self.step_clock(),
            57..67 => {
                self.platform.get().always_listed.clear();
                let hidden = std::mem::take(&mut self.platform.get().hidden);
                if !hidden.is_empty() {
                    self.count("objects return");
                }
            }
            67 => self.platform.get().epoch += 1,
            _ if !self.rng.random_bool(self.disasters) => {}
            68..74 => self.hide(site),
            74..79 => self.replay(site),
            79..96 => self.restart_cluster(site),
            96.. if self.waiting.is_none() => self.replace_cluster(),
            _ => {}
        }
        if self.settings.has_bucket {
            (0..2).for_each(|site| self.oracle.accept_fault(site));
        }
    }

    fn step_clock(&mut self) {
        let step_s = [300, 3_600, 40 * DAY_S][self.rng.random_range(0..3)].cast_signed();
        let (guard_s, cluster_s) =
            [(step_s, 0), (-step_s, 0), (0, step_s), (0, -step_s)][self.rng.random_range(0..4)];
        self.platform.get().step_clocks(guard_s, cluster_s);
        self.count("clock step");
    }

    /// Hides or refuses the newest roots of the cluster's folder, or hides one of the packs that it needs.
    fn hide(&mut self, site: usize) {
        let Some(data) = self.oracle.cluster_data(site) else {
            return;
        };
        if self.rng.random() {
            self.count("hidden pack");
            let pack = data.packs.iter().choose(&mut self.rng);
            self.platform
                .get()
                .hidden
                .extend(pack.copied().map(ObjectId::Pack));
        } else {
            self.count("hidden roots");
            let platform = &mut *self.platform.get();
            let roots = platform
                .roots
                .keys()
                .rev()
                .filter(|it| it.volume == data.volume);
            let count = self.rng.random_range(1..8);
            let roots = Vec::from_iter(roots.take(count).copied());
            if count % 2 == 1 {
                platform.refuse(&roots);
            } else {
                platform
                    .hidden
                    .extend(roots.into_iter().map(ObjectId::Root));
            }
        }
    }

    /// Sometimes makes all roots unreadable, just when the next start needs them.
    fn may_refuse_roots(&mut self) {
        if self.settings.has_bucket && self.rng.random_bool(0.3) {
            self.count("refused roots");
            let mut platform = self.platform.get();
            let roots = Vec::from_iter(platform.listed_roots());
            platform.refuse(&roots);
        }
    }

    fn replay(&mut self, site: usize) {
        let machine = self.rng.random_range(0..MACHINES);
        if self.is_idle(site, machine)
            && let Some(saved) = self.sites[site].replays.choose(&mut self.rng)
        {
            self.sites[site].disks[machine].replace(Some(saved.clone()));
            self.sites[site].standbys[machine] = None;
            self.count("replayed copy");
        }
    }

    fn restart_cluster(&mut self, site: usize) {
        let mut platform = self.platform.get();
        let nodes = &mut platform.clusters[site];
        let (old, backup) = (
            nodes.old_disks.choose(&mut self.rng),
            nodes.backups.choose(&mut self.rng),
        );
        let event = match (self.rng.random_range(0..16), old, backup) {
            (0..9, Some(old), _) => {
                nodes.cold_start(old.clone());
                "rollback"
            }
            (9..13, _, Some(backup)) => {
                nodes.restore(backup.clone());
                "restored backup"
            }
            (13, ..) => {
                nodes.restore(Nodes::new(nodes.id, self.quota_bytes).backup());
                "total loss"
            }
            _ => {
                nodes.cold_start(nodes.backup());
                "cold start"
            }
        };
        drop(platform);
        self.count(event);
        self.log(site, "the cluster is back");
        self.may_refuse_roots();
        // Old disks can name packs whose retention has ended.
        self.sites[site].may_be_damaged =
            self.settings.has_bucket && self.note(site).head.next > 0 && !self.is_whole(site);
        self.sites[site].bucket_copy = None;
        if self.rules.max_cold_starts.is_none() && event == "rollback" {
            self.sites[site].acknowledged = 0;
        }
        if self.rng.random_bool(0.4) {
            self.sites[site].copies.clear();
        }
    }

    /// Gives a site a new cluster. The owner may first delete the volume, as at the end of a drill.
    fn replace_cluster(&mut self) {
        let site = usize::from(self.rng.random_bool(0.75));
        self.log(site, "the cluster is replaced");
        self.may_refuse_roots();
        if self.rng.random_bool([0.2, 0.8][site]) {
            let follower =
                Follower::new(self.platform.ports(site), self.rules, self.settings, None);
            let reading = self.platform.get().reading(site);
            if let Ok(volume) = follower.delete(&reading) {
                self.count("deletion");
                let mut platform = self.platform.get();
                assert!(
                    platform
                        .owners
                        .get(&volume)
                        .is_none_or(|it| *it == platform.clusters[site].id),
                    "a cluster changes another's folder"
                );
                platform.packs.retain(|id, _| id.volume != volume);
                platform.roots.retain(|id, _| id.volume != volume);
            }
        }
        self.platform.get().clusters[site] = Nodes::new(self.rng.random(), self.quota_bytes);
        self.sites[site] = Site {
            disks: self.sites[site].disks.clone(),
            first_version: self.oracle.versions.all.len(),
            ..Site::default()
        };
    }

    /// Begins or ends a copy of the cluster's folder. It must restore if it has taken less than the time for garbage.
    fn copy_bucket(&mut self, site: usize) {
        let (volume, now) = (self.note(site).volume, self.platform.get().elapsed);
        let mut objects = BTreeSet::from_iter(
            self.platform
                .get()
                .objects()
                .filter(|it| it.volume() == volume),
        );
        let Some(copy) = self.sites[site].bucket_copy.take() else {
            self.sites[site].bucket_copy = self.newest_root(site).map(|root| BucketCopy {
                began: now,
                listed: objects,
                has_listed_roots: self.rng.random(),
                root,
            });
            return;
        };
        if Some(now.since(copy.began)) >= self.settings.options.garbage_s
            || copy.root.volume != volume
        {
            return;
        }
        objects.retain(|it| {
            copy.listed.contains(it) || matches!(it, ObjectId::Root(_)) != copy.has_listed_roots
        });
        let question = self.probe(site, View::default(), objects.clone(), None);
        let offered = Vec::from_iter(
            question
                .iter()
                .flat_map(|it| &it.choices)
                .filter(|it| it.facts.is_some()),
        );
        let versions = &mut self.oracle.versions;
        let restores = |id: &ObjectId| match *id {
            ObjectId::Root(id) if offered.iter().any(|it| it.digest == id.digest) => versions
                .of_root(id)
                .is_some_and(|data| data.is_whole(|it| objects.contains(&it))),
            _ => false,
        };
        assert!(
            objects.iter().any(restores),
            "a copy of the bucket does not restore"
        );
        self.count("bucket copy");
    }

    /// The root of the cluster's checkpoint, if it is published and whole.
    fn newest_root(&mut self, site: usize) -> Option<Rc<Data>> {
        let (data, platform) = (self.oracle.cluster_data(site)?, &self.platform);
        let roots = Vec::from_iter(platform.get().roots.keys().copied());
        let roots = roots.into_iter().filter(|it| {
            it.checkpoint == data.checkpoint && platform.get().keeps(ObjectId::Root(*it))
        });
        roots
            .filter_map(|it| self.oracle.versions.of_root(it))
            .find(|it| it.packs == data.packs && it.is_whole(|id| platform.get().keeps(id)))
    }
}
