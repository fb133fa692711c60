//! Finds a volume's data in the cluster, on the disk and in the bucket, and compares it by ancestry.

use super::candidate::{Candidate, readable};
use super::host::{Facts, Origin, Relation};
use crate::error::Error;
use crate::follower::Follower;
use crate::id::{PackId, RootId, Version, VolumeId};
use crate::lineage::{Ancestry, GIVEN_UP_MAX};
use crate::note::note_of;
use crate::ports::{Bucket, Reading, Store};
use crate::saved::Saved;
use crate::settings::Settings;
use crate::volume::Volume;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Bounds the downloads that a wrong listing can cause.
const READS_MAX: usize = 1_024;

pub(super) struct Survey {
    settings: Settings,
    pub cluster: Option<Candidate>,
    pub copy: Option<Candidate>,
    /// The last root of each branch, and the last one before each restore.
    pub roots: Vec<Candidate>,
    /// All roots, each before its ancestors. The names are not authenticated.
    pub listed: Vec<RootId>,
    pub unreadable: Vec<RootId>,
    /// The listings of the volume's own bucket, and of the one that has the roots.
    packs: BTreeMap<(bool, VolumeId), BTreeMap<PackId, u64>>,
}

/// Finding.
impl Survey {
    pub(super) fn empty(settings: Settings) -> Self {
        Self {
            settings,
            cluster: None,
            copy: None,
            roots: Vec::new(),
            listed: Vec::new(),
            unreadable: Vec::new(),
            packs: BTreeMap::new(),
        }
    }

    /// Authenticates the cluster's records and this copy's. It needs no bucket.
    pub(super) fn new(
        follower: &mut Follower,
        reading: &Reading,
        copy: Option<Saved>,
    ) -> Result<Self, Error> {
        let (mut survey, keys) = (
            Self::empty(follower.settings()),
            follower.ports().keys.clone(),
        );
        if note_of(reading).head.next > 0
            && let Some(records) = readable(follower.records(reading))?
        {
            survey.cluster = Candidate::of(Origin::Cluster, records, &*keys)?;
        }
        if let Some(copy) = copy {
            survey.copy = Candidate::of(Origin::Copy, copy, &*keys)?;
        }
        Ok(survey)
    }

    pub(super) fn find_roots(&mut self, store: Store) -> Result<(), Error> {
        let own = self.cluster.as_ref().map(|it| it.id.volume);
        (self.roots, self.unreadable) = (Vec::new(), Vec::new());
        self.listed = Vec::from_iter(store.bucket.roots(None)?);
        self.listed
            .sort_by_key(|it| (Some(it.volume) != own, Reverse(*it)));
        for &id in &self.listed {
            let is_continued = |id| self.roots.iter().any(|it| it.continues(id));
            let mut known = self.roots.iter().chain(&self.cluster);
            let was_left = known.any(|it| it.ancestry().has_left(id.version))
                && !self.roots.iter().any(|it| it.version() == id.version);
            if !id.is_unnumbered() && is_continued(id) && !was_left {
                continue;
            }
            let may_read = self.roots.len() + self.unreadable.len() < READS_MAX;
            match may_read
                .then(|| Candidate::read(id, store))
                .transpose()?
                .flatten()
            {
                Some(root) if id.is_unnumbered() && is_continued(root.id) => {}
                Some(mut root) => {
                    let may_be_continued = self
                        .unreadable
                        .last()
                        .is_some_and(|it| it.volume == id.volume);
                    root.is_last = !is_continued(root.id) && !may_be_continued;
                    self.roots.push(root);
                }
                None => self.unreadable.push(id),
            }
        }
        Ok(())
    }

    /// The roots of the checkpoints that have this number. Each branch counts its own.
    pub(super) fn numbered(&self, checkpoint: u64, store: Store) -> Result<Vec<Candidate>, Error> {
        let ids = self.listed.iter().filter(|it| it.checkpoint == checkpoint);
        let roots = ids
            .take(READS_MAX)
            .filter_map(|id| Candidate::read(*id, store).transpose());
        let mut roots: Vec<_> = roots.collect::<Result<_, _>>()?;
        // Data that was given up can have writes after its checkpoint.
        roots.retain(|it| it.summary.ops == it.summary.root.ops);
        Ok(roots)
    }
}

/// Comparing.
impl Survey {
    fn all(&self) -> impl Iterator<Item = &Candidate> + Clone {
        self.cluster.iter().chain(&self.copy).chain(&self.roots)
    }

    /// Whether a start must consider the root. A drill on another cluster must not stop a volume that has data.
    pub(super) fn concerns_cluster(&self, root: &Candidate) -> bool {
        root.summary.metadata.cluster == Some(self.settings.cluster)
            || self
                .cluster
                .as_ref()
                .is_none_or(|it| it.id.volume == root.id.volume)
    }

    /// Whether the cluster has the root's writes, or records that the owner has given them up.
    pub(super) fn is_settled(&self, root: RootId) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|it| it.continues(root) || it.ancestry().covers(root.version))
    }

    /// The roots that make a start wait for the owner.
    pub(super) fn rivals(&self) -> impl Iterator<Item = &Candidate> {
        self.roots
            .iter()
            .filter(|it| self.concerns_cluster(it) && !self.is_settled(it.id))
    }

    /// The unreadable roots of all folders that may have writes about which the owner has not decided.
    pub(super) fn unreadable_roots(&self) -> Vec<RootId> {
        let is_given_up = |id: RootId| {
            self.cluster
                .as_ref()
                .is_some_and(|it| it.ancestry().has_given_up_unreadable(id))
        };
        let roots = self.unreadable.iter().copied();
        roots
            .filter(|id| (id.is_unnumbered() || !self.is_settled(*id)) && !is_given_up(*id))
            .collect()
    }

    /// Whether an unreadable root makes a start wait. One in another folder may be a drill's, so it does not.
    pub(super) fn has_unreadable_rival(&self) -> bool {
        let own = self.cluster.as_ref().map(|it| it.id.volume);
        self.unreadable_roots()
            .iter()
            .any(|id| own.is_none_or(|it| it == id.volume))
    }

    /// The saved copy, if it is from release 0.4.0 and the cluster has as many operations, which may be other ones.
    fn incomparable_copy(&self) -> Option<&Candidate> {
        let (copy, cluster) = (self.copy.as_ref()?, self.cluster.as_ref()?);
        (copy.has_version_2()
            && copy.id != cluster.id
            && cluster.ancestry().contains(copy.version()))
        .then_some(copy)
    }

    /// The facts of a candidate, without those that need its packs.
    pub(super) fn compare(&self, data: &Candidate) -> Facts {
        let (own, mut facts) = (data.ancestry(), data.facts(&self.settings));
        let others = self
            .all()
            .filter(|it| it.id.volume == data.id.volume || self.concerns_cluster(it));
        for other in others.filter(|it| !own.covers(it.version()) && !data.continues(it.id)) {
            let theirs = other.ancestry();
            let is_older = theirs.contains(data.version()) || other.continues(data.id);
            facts.is_given_up |=
                theirs.has_left(data.version()) || !is_older && theirs.has_given_up(data.version());
            // A folder of release 0.4.0 must not outrank its own restored copy.
            facts.is_foreign |= is_older
                && data.has_version_2()
                && data.origin == Origin::Bucket
                && other.is_foreign(&self.settings);
            if facts.relation != Relation::Older {
                facts.relation = if is_older {
                    Relation::Older
                } else {
                    Relation::Diverged
                };
            }
        }
        if self.incomparable_copy().is_some()
            && (data.origin == Origin::Copy || facts.relation == Relation::Newest)
        {
            facts.relation = Relation::Diverged;
        }
        facts
    }

    /// All facts of a candidate whose files have been opened. Also returns the first checkpoint that lacks a pack.
    pub(super) fn inspect(
        &mut self,
        data: &Candidate,
        opened: Result<Volume, Error>,
        bucket: &dyn Bucket,
    ) -> Result<(Facts, u64), Error> {
        let (mut facts, mut damaged_from) = (self.compare(data), u64::MAX);
        let Some(volume) = readable(opened)? else {
            return Ok((facts, damaged_from));
        };
        (facts.data_bytes, facts.checkpoint) =
            (Some(volume.data_bytes()), volume.checkpoint_number());
        if volume.bucket_bytes() > 0 {
            let listed = match self
                .packs
                .entry((data.origin == Origin::Bucket, volume.id()))
            {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(bucket.list(volume.id())?),
            };
            for pack in volume.image().missing(None, listed) {
                facts.missing_packs += 1;
                damaged_from = damaged_from.min(pack.first_use);
            }
        }
        Ok((facts, damaged_from))
    }

    /// Returns the newest state of a root's branch that opens. If that lacks packs, the newest whole one follows.
    pub(super) fn restorable(
        &mut self,
        root: &Candidate,
        store: Store,
    ) -> Result<Vec<(Candidate, Facts)>, Error> {
        let older = self
            .listed
            .iter()
            .filter(|it| **it < root.id && root.continues(**it));
        let mut older = Vec::from_iter(older.take(READS_MAX).copied()).into_iter();
        // A run and a checkpoint. That run's later roots lack the same pack, so they are skipped. Other roots must be
        // opened, because after a rollback of the cluster, the next run uses the same checkpoint numbers again.
        let mut damaged = (root.version().run, u64::MAX);
        let (mut found, mut next) = (Vec::new(), Some(root.clone()));
        loop {
            if let Some(data) = next {
                let (facts, from) =
                    self.inspect(&data, data.open(self.settings, store), store.bucket)?;
                damaged = (data.version().run, from);
                if facts.is_whole() || found.is_empty() && facts.data_bytes.is_some() {
                    found.push((data, facts));
                }
                if facts.is_whole() {
                    return Ok(found);
                }
            }
            match older.find(|it| it.version.run != damaged.0 || it.checkpoint <= damaged.1) {
                Some(id) => next = Candidate::read(id, store)?,
                None => return Ok(found),
            }
        }
    }

    /// Sorts whole data before damaged data, and each kind as [`Self::rank_by`] does.
    pub(super) fn rank(offers: &mut Vec<(Candidate, Facts)>) {
        Self::rank_by(offers, Facts::is_whole);
    }

    /// Sorts usable data first, descendants before their ancestors, and other branches by their number of writes. It
    /// ignores all clocks.
    pub(super) fn rank_by(offers: &mut Vec<(Candidate, Facts)>, is_usable: fn(&Facts) -> bool) {
        // A descendant that is damaged, or not on offer, must not push its last whole checkpoint behind other branches.
        let is_outdone = |(data, facts): &&(Candidate, Facts)| {
            let (own, files) = (data.ancestry(), data.ancestry().files());
            let mut others = offers
                .iter()
                .filter(|it| is_usable(&it.1) == is_usable(facts));
            others.any(|(it, _)| {
                let theirs = it.ancestry();
                match facts.relation {
                    Relation::Newest => false,
                    Relation::Older => {
                        it.version() != data.version()
                            && (theirs.contains(data.version()) || it.continues(data.id))
                    }
                    // A start that writes nothing does not bring back files that another branch has left behind.
                    Relation::Diverged => {
                        own.builds_on(files) && theirs.covers(files) && theirs.files() != files
                    }
                }
            })
        };
        let outdone = Vec::from_iter(offers.iter().filter(is_outdone).map(|(data, _)| data.id));
        offers.sort_by_key(|(data, it)| {
            // A restore counts as its snapshot, so that it follows a branch that has gone on from there.
            let age = Reverse((data.ancestry().files().ops, data.version().ops));
            (
                !is_usable(it),
                it.is_foreign,
                it.is_given_up,
                outdone.contains(&data.id),
                age,
                it.origin,
                data.id,
            )
        });
        offers.dedup_by_key(|(data, _)| data.id);
    }
}

/// Choosing.
impl Survey {
    /// Stores the cluster's records and this copy's as roots, except for the chosen ones. Call it before anything
    /// replaces them. Data of another cluster stays out, because its folder is not this cluster's to change.
    pub(super) fn preserve(
        &self,
        chosen: Option<[u8; 32]>,
        bucket: &dyn Bucket,
    ) -> Result<(), Error> {
        for data in self.cluster.iter().chain(&self.copy) {
            if self.settings.has_bucket
                && Some(data.id.digest) != chosen
                && !data.is_foreign(&self.settings)
            {
                let root = data.saved.to_root(&data.summary);
                bucket.store_root(root.id, root.bytes)?;
            }
        }
        Ok(())
    }

    /// The unreadable roots that the owner gives up by choosing data with this ancestry.
    pub(super) fn unreadable_for(&self, chosen: Ancestry) -> Vec<RootId> {
        let is_new =
            |id: &RootId| !chosen.covers(id.version) && !chosen.has_given_up_unreadable(*id);
        self.unreadable
            .iter()
            .copied()
            .filter(is_new)
            .take(GIVEN_UP_MAX)
            .collect()
    }

    /// What the owner gives up by choosing data with this ancestry.
    pub(super) fn given_up_for(&self, chosen: Ancestry) -> Vec<Version> {
        let others = self
            .all()
            .filter(|it| it.origin != Origin::Bucket || self.concerns_cluster(it));
        let mut versions = Vec::from_iter(others.flat_map(|it| chosen.lacks_of(it.ancestry())));
        versions.retain(|it| !chosen.has_given_up(*it));
        versions.extend(self.incomparable_copy().map(Candidate::version));
        versions
    }
}
