//! Starts, the owner who signs any line, and the rules for what guard asks and offers.

use super::running::Copy;
use super::{MACHINES, World};
use crate::disks::View;
use crate::files::version_of;
use crate::host::{Disk, Failure, TestHost};
use crate::oracle::{Found, Places};
use crate::platform::Decision;
use crate::readonly::Archive;
use crate::versions::Data;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use synod_volume::recovery::{
    self, Action, Choice, Claimed, Origin, Question, Reason, Request, Source,
};
use synod_volume::*;

/// What a guard can see when it decides.
#[derive(Clone)]
pub(super) struct Sight {
    places: Places,
    roots: BTreeSet<RootId>,
    found: Vec<Found>,
    /// The data of the roots that the bucket lists, but does not deliver.
    refused: Vec<Rc<Data>>,
    /// The number of the bucket's wrong answers until then.
    lies: u64,
}

impl Sight {
    fn data(&self, choice: &Choice) -> Option<&Rc<Data>> {
        let mut all = self.found.iter().map(|(_, it)| it);
        match choice.action {
            Action::Restore(_) => all
                .next()?
                .snapshots
                .iter()
                .find(|it| it.digest == choice.digest),
            Action::Start | Action::Replace => all.find(|it| it.digest == choice.digest),
        }
    }
}

pub(super) struct Approval {
    sight: Sight,
    chosen: Option<Rc<Data>>,
    /// The bucket showed every pack of the chosen data, and no delete was on its way.
    was_whole: bool,
    /// The offered data that the owner had not given up before.
    offered: Vec<Rc<Data>>,
}

impl World {
    fn follower(&self, site: usize, machine: usize, options: RetentionOptions) -> Follower {
        let settings = Settings {
            cluster: self.platform.get().clusters[site].id,
            options,
            ..self.settings
        };
        Follower::new(
            self.platform.ports(site),
            self.rules,
            settings,
            self.sites[site].disks[machine].borrow().as_deref(),
        )
    }

    pub(super) fn follow(&mut self, site: usize) {
        let machine = self.rng.random_range(0..MACHINES);
        if self.is_idle(site, machine) {
            let standby = self.sites[site].standbys[machine].take();
            let mut standby =
                standby.unwrap_or_else(|| self.follower(site, machine, self.settings.options));
            self.sites[site].standbys[machine] = standby.follow().is_ok().then_some(standby);
        }
    }

    pub(super) fn is_idle(&self, site: usize, machine: usize) -> bool {
        self.waiting != Some((site, machine))
            && self.sites[site]
                .copies
                .iter()
                .all(|it| it.machine != machine)
    }

    pub(super) fn sight(&mut self, site: usize, machine: usize) -> Sight {
        let platform = self.platform.get();
        let places = Places {
            cluster: platform.clusters[site].disks.view.clone(),
            saved: Vec::from_iter(self.sites[site].disks[machine].borrow().clone()),
        };
        let (roots, refused): (BTreeSet<_>, BTreeSet<_>) = platform
            .listed_roots()
            .partition(|it| platform.visible(ObjectId::Root(*it)).is_some());
        let lies = platform.lies;
        drop(platform);
        Sight {
            refused: Vec::from_iter(
                refused
                    .into_iter()
                    .filter_map(|it| self.oracle.versions.of_root(it)),
            ),
            found: self.oracle.find(&places, &roots),
            places,
            roots,
            lies,
        }
    }

    fn looks_whole(&self, data: &Data) -> bool {
        let platform = self.platform.get();
        data.is_whole(|it| platform.visible(it).is_some())
    }

    fn draw_request(&mut self, sight: &Sight) -> Request<'static> {
        let snapshots = sight.found.first().map_or(&[][..], |(_, it)| &it.snapshots);
        let restore = match self.rng.random_range(0..12) {
            _ if !self.rng.random_bool(self.disasters) => None,
            0 | 1 => snapshots
                .choose(&mut self.rng)
                .map(|it| Source::Snapshot(it.checkpoint)),
            2 if self.settings.has_bucket => Some(Source::Bucket),
            _ => None,
        };
        Request {
            restore,
            ..Request::default()
        }
    }

    pub(super) fn start(&mut self, site: usize) {
        let machine = self.rng.random_range(0..MACHINES);
        if self.waiting == Some((site, machine)) {
            return;
        }
        self.sites[site].copies.retain(|it| it.machine != machine);
        let (sight, disk) = (
            self.sight(site, machine),
            self.sites[site].disks[machine].clone(),
        );
        let request = self.draw_request(&sight);
        self.log(
            site,
            &format!("machine {machine} starts, restore {:?}", request.restore),
        );
        let has_data = self.note(site).head.next > 0;
        let options = if has_data && self.rng.random() {
            RetentionOptions::default()
        } else {
            self.settings.options
        };
        let standby = self.sites[site].standbys[machine].take();
        let mut follower = standby.unwrap_or_else(|| self.follower(site, machine, options));
        let mut approval = None;
        let host = TestHost::new(&disk, |question| {
            self.check_offers(site, &sight, question);
            let index = self.choose(question)?;
            self.wait(site, machine);
            approval = Some(self.sign(site, sight.clone(), question, index));
            Some((index, self.rng.random()))
        });
        let result = recovery::take_over(&host, &mut follower, request);
        drop(host);
        let claimed = match result {
            Ok(claimed) => claimed,
            Err(why) => return self.check_failure(site, &sight, &why),
        };
        let (version, kept) = claimed
            .1
            .with(|it| (version_of(it), it.settings().retention));
        assert_eq!(
            (Some(kept.recent), Some(kept.garbage_s)),
            (
                self.settings.options.recent,
                self.settings.options.garbage_s
            ),
            "the retention is forgotten"
        );
        self.log(site, &format!("machine {machine} serves version {version}"));
        if let Some(approval) = approval {
            assert!(
                approval
                    .chosen
                    .as_ref()
                    .is_none_or(|it| it.version == version),
                "the owner has signed other data"
            );
            self.complete(site, approval);
        } else {
            self.check_unasked(site, &sight, version);
        }
        self.acknowledge(site, version);
        self.count("takeover");
        self.sites[site].copies.push(Copy::new(machine, claimed));
    }

    /// Without faults, a start succeeds with the first line. If the cluster's index is lost, a restore does.
    pub(super) fn start_last(&mut self) -> Claimed {
        let disk = self.sites[0].disks[0].clone();
        let mut failure = None;
        for restore in [None, Some(Source::Bucket)] {
            let (sight, mut follower) =
                (self.sight(0, 0), self.follower(0, 0, self.settings.options));
            let host = TestHost::new(&disk, |question| {
                self.check_offers(0, &sight, question);
                self.sign(0, sight.clone(), question, 0);
                Some((0, self.rng.random()))
            });
            let result = recovery::take_over(
                &host,
                &mut follower,
                Request {
                    restore,
                    ..Request::default()
                },
            );
            drop(host);
            match result {
                Ok(claimed) => return claimed,
                Err(why) => self.check_failure(0, &sight, failure.insert(why)),
            }
        }
        panic!("the volume never starts again: {failure:?}");
    }

    fn check_failure(&mut self, site: usize, sight: &Sight, why: &Failure) {
        let has_lied = self.platform.get().lies != sight.lies;
        let may_lack =
            has_lied || !self.platform.get().hidden.is_empty() || self.sites[site].may_be_damaged;
        let has_root = sight
            .found
            .iter()
            .any(|(origin, it)| *origin == Origin::Bucket && self.looks_whole(it));
        self.count(match why {
            Failure::Unsigned => "unsigned",
            Failure::Engine(Error::Stopped) => "crash",
            Failure::Engine(Error::Changed | Error::Behind | Error::Superseded) => "overtaken",
            Failure::Engine(Error::NoRoot) if may_lack || !has_root => "no root",
            Failure::Engine(Error::Damaged(_) | Error::Missing(_)) if may_lack => {
                "refused a wrong pack"
            }
            Failure::Engine(why) => panic!("a start fails: {why}"),
        });
    }

    fn choose(&mut self, question: &Question) -> Option<usize> {
        let offered = question
            .choices
            .iter()
            .filter(|it| it.facts.is_some())
            .count();
        match self.rng.random_range(0..20) {
            _ if offered == 0 => None,
            0..3 => None,
            3..9 => Some(0),
            // An earlier question may have offered any root.
            9 => Some(self.rng.random_range(0..question.choices.len())),
            _ => Some(self.rng.random_range(0..offered)),
        }
    }

    pub(super) fn sign(
        &mut self,
        site: usize,
        mut sight: Sight,
        question: &Question,
        index: usize,
    ) -> Approval {
        let choice = &question.choices[index];
        // A frozen copy asks only about its own data, so the owner decides nothing about an earlier run's saved copy.
        let is_other_copy =
            |(origin, it): &Found| *origin == Origin::Copy && it.digest != choice.digest;
        if matches!(question.reason, Reason::Frozen(_)) && sight.found.iter().any(is_other_copy) {
            sight.places.saved.clear();
        }
        let chosen = sight.data(choice).cloned();
        self.log(
            site,
            &format!(
                "{:?}: the owner signs line {index}, version {:?}",
                question.reason,
                chosen.as_ref().map(|it| it.version)
            ),
        );
        self.count(match (choice.action, choice.facts) {
            (Action::Start, _) => "approved start",
            (Action::Restore(_), _) => "restore",
            (Action::Replace, Some(it)) if it.is_foreign => "drill",
            (Action::Replace, Some(it)) if it.origin == Origin::Copy => "approved copy",
            (Action::Replace, _) => "approved root",
        });
        self.signed_versions = self.oracle.versions.all.len();
        self.platform.get().clusters[site].decision = Decision {
            versions: self.signed_versions,
            ..Decision::default()
        };
        let state = &mut self.sites[site];
        (state.acknowledged, state.may_be_damaged, state.bucket_copy) =
            (0, self.settings.has_bucket, None);
        let offered = question.choices.iter().filter(|it| {
            it.action == Action::Replace
                && it.facts.is_some_and(|it| !it.is_given_up && !it.is_foreign)
        });
        Approval {
            was_whole: chosen.as_ref().is_some_and(|it| {
                self.looks_whole(it)
                    && it.is_whole_with_snapshots(|id| self.platform.get().keeps(id))
            }),
            offered: offered.filter_map(|it| sight.data(it).cloned()).collect(),
            chosen,
            sight,
        }
    }

    /// Call it when an approved change is committed.
    pub(super) fn complete(&mut self, site: usize, approval: Approval) {
        let Approval {
            mut sight,
            was_whole,
            offered,
            ..
        } = approval;
        let data = self.oracle.cluster_data(site);
        assert!(
            !was_whole || data.is_some_and(|it| it.is_whole(|id| self.platform.get().keeps(id))),
            "a recovery damages whole data"
        );
        self.sites[site].may_be_damaged &= !self.is_whole(site);
        offered.iter().for_each(|it| self.oracle.retain(it));
        {
            let decision = &mut self.platform.get().clusters[site].decision;
            (decision.roots, decision.saved) = (sight.roots, sight.places.saved.pop());
        }
        self.check_replay(site);
    }

    /// A start that has not asked must have all writes that it could see or list, and that the owner has not decided about.
    fn check_unasked(&self, site: usize, sight: &Sight, version: usize) {
        let cluster = &sight.places.cluster;
        let is_new = cluster.note().head.next == 0;
        let follows_loss = cluster
            .counter
            .as_ref()
            .is_some_and(|it| it.written != cluster.history);
        let decided = self.platform.get().clusters[site].decision.versions;
        // Only its contents would show which cluster has written a root in another folder.
        let refused = sight
            .refused
            .iter()
            .filter(|it| is_new || it.volume == cluster.note().volume);
        let found = sight.found.iter().map(|(origin, data)| (*origin, data));
        for (origin, data) in found.chain(refused.map(|it| (Origin::Bucket, it))) {
            let counts = origin != Origin::Bucket
                || is_new
                || follows_loss && self.oracle.is_own(site, data.volume);
            assert!(
                !counts
                    || data.version < decided
                    || self.oracle.versions.contains(version, data.version),
                "a start passes over newer data: version {} in {origin:?}",
                data.version
            );
        }
    }

    /// The first line is whole if any data is, and no whole data continues it.
    fn check_offers(&mut self, site: usize, sight: &Sight, question: &Question) {
        for choice in question.choices.iter().filter(|it| it.facts.is_some()) {
            self.trace.push(format!(
                "  version {:?}: {:x?}",
                sight.data(choice).map(|it| it.version),
                choice.facts.unwrap()
            ));
        }
        let offers_cluster = match question.reason {
            _ if self.platform.get().lies != sight.lies => return,
            Reason::Obstacle(_) | Reason::NewerData | Reason::UnreadableRoots => true,
            Reason::Restore(Source::Bucket) => false,
            _ => return,
        };
        let first = sight.data(&question.choices[0]);
        for (origin, data) in &sight.found {
            // Once a new cluster has data, that comes before a saved copy from the cluster that it has replaced.
            let is_own = match self.settings.has_bucket {
                true => self.oracle.is_own(site, data.volume),
                false => {
                    self.note(site).head.next == 0 || data.version >= self.sites[site].first_version
                }
            };
            // A restore asks for something other than the cluster's data, of which a saved copy may be a part.
            let is_in_cluster = *origin != Origin::Bucket
                && sight.found.iter().any(|(origin, it)| {
                    *origin == Origin::Cluster
                        && self.oracle.versions.contains(it.version, data.version)
                });
            // The owner may have preferred an ancestor to older versions.
            if data.version < self.signed_versions
                || !is_own
                || !self.looks_whole(data)
                || is_in_cluster && !offers_cluster
            {
                continue;
            }
            let is_best = |it: &Rc<Data>| {
                self.looks_whole(it)
                    && (it.version == data.version
                        || !self.oracle.versions.contains(data.version, it.version))
            };
            assert!(
                first.is_some_and(is_best),
                "the first line is not a newest whole one: version {} in {origin:?} is better",
                data.version
            );
        }
    }

    /// Returns what a guard that accepts every cold start would ask about this cluster, bucket and saved copy.
    pub(super) fn probe(
        &self,
        site: usize,
        view: View,
        objects: BTreeSet<ObjectId>,
        saved: Option<Arc<Saved>>,
    ) -> Option<Question> {
        let rules = Rules {
            accepted_recovery: view.history.recovery_term,
            ..Rules::default()
        };
        let ports = Ports {
            cluster: Arc::new(view),
            bucket: Arc::new(Archive::new(&self.platform, Some(objects))),
            keys: self.platform.ports(site).keys,
        };
        let settings = Settings {
            cluster: self.platform.get().clusters[site].id,
            ..self.settings
        };
        let (mut follower, mut asked) = (
            Follower::new(ports, rules, settings, saved.as_deref()),
            None,
        );
        let host = TestHost::new(&Disk::new(saved.into()), |question| {
            asked = Some(question.clone());
            None
        });
        let result = recovery::check(&host, &mut follower, Request::default());
        drop(host);
        assert_eq!(result.err(), asked.as_ref().map(|_| Failure::Unsigned));
        asked
    }

    /// The roots and the saved copy that the owner has decided about do not stop a start after another cold start.
    pub(super) fn check_replay(&self, site: usize) {
        let mut view = View::clone(&self.platform.get().clusters[site].disks.view);
        view.history.cold_starts += 1;
        let Decision { roots, saved, .. } = self.platform.get().clusters[site].decision.clone();
        let asked = self.probe(
            site,
            view,
            roots.into_iter().map(ObjectId::Root).collect(),
            saved,
        );
        assert!(
            asked.is_none(),
            "data that was given up blocks again: {:?}",
            asked.map(|it| (
                it.reason,
                Vec::from_iter(it.choices.iter().filter_map(|it| it.facts))
            ))
        );
    }
}
