//! Decides what a start may do. It changes neither the cluster nor the bucket.

use super::candidate::{Candidate, readable};
use super::host::{
    Action, Choice, Facts, Host, Notice, Origin, Question, Reason, Relation, Request, Source,
};
use super::survey::Survey;
use crate::error::Error;
use crate::fencing::Obstacle;
use crate::follower::Follower;
use crate::id::RootId;
use crate::note::{ApprovalId, Note, State, note_of};
use crate::ports::{Reading, Store};
use crate::saved::Saved;
use crate::upkeep;
use std::cell::RefCell;

pub(super) enum Step {
    /// Go on from what the cluster has.
    Claim,
    Migrate,
    Restore(u64),
    Resume(Box<Candidate>),
    /// Resume from a root that has not been downloaded yet.
    Fetch(RootId),
}

/// A start that needs nothing more from the owner.
pub(super) struct Plan {
    pub reading: Reading,
    pub survey: Survey,
    pub step: Step,
    pub approval: Option<(ApprovalId, Reason)>,
    /// The disk has no saved data, at most a note.
    pub has_only_note: bool,
    /// The saved copy, if it is authentic.
    pub saved: Option<Candidate>,
}

/// Fails if a start would need the owner now.
pub fn check<H: Host>(
    host: &H,
    follower: &mut Follower,
    request: Request,
) -> Result<(), H::Failure> {
    plan(host, follower, &mut { request }).map(drop)
}

/// Saves the newest note that this copy has read, so that its next start refuses the same rollback.
pub fn remember_rollback<H: Host>(host: &H, follower: &Follower) -> Result<(), H::Failure> {
    if !host.saved()?.is_some_and(|it| it.has_data()) {
        follower.save().inspect(|it| _ = host.save(it));
    }
    Ok(())
}

/// Why a standby could not take over without the owner. It needs no bucket.
pub fn obstacle<H: Host>(
    host: &H,
    follower: &mut Follower,
    reading: &Reading,
) -> Result<Option<Obstacle>, H::Failure> {
    if follower.lacks(reading) {
        let mut survey = Survey::new(follower, reading, host.saved()?)?;
        drop_outdated_copy(&mut survey, follower, reading);
    }
    Ok(follower.obstacle(reading))
}

fn drop_outdated_copy(survey: &mut Survey, follower: &mut Follower, reading: &Reading) {
    let (Some(cluster), Some(copy)) = (&survey.cluster, &survey.copy) else {
        return;
    };
    // Release 0.4.0 records no runs, so more operations prove nothing.
    let is_comparable = !copy.has_version_2() || !follower.lacks(reading);
    if is_comparable && cluster.ancestry().covers(copy.version()) {
        survey.copy = None;
        follower.forget_saved(reading);
    }
}

/// Removes a restore that has been done from the request.
pub(super) fn plan<H: Host>(
    host: &H,
    follower: &mut Follower,
    request: &mut Request,
) -> Result<Plan, H::Failure> {
    let reading = follower.read()?;
    let note = note_of(&reading);
    if request
        .restore
        .take_if(|_| note.head.next > 0 && host.has_used_approval(&note))
        .is_some()
    {
        host.notify(Notice::RestoreIgnored);
    }
    request.from_bucket.take_if(|_| request.restore.is_none());
    let (ports, saved) = (
        follower.ports().clone(),
        host.saved()?.filter(Saved::has_data),
    );
    let mut planner = Planner {
        survey: Survey::empty(follower.settings()),
        follower,
        request: *request,
        own: ports.store(),
        source: Store {
            bucket: request.from_bucket.unwrap_or(&*ports.bucket),
            keys: &*ports.keys,
        },
        reading,
        saved: None,
    };
    let has_only_note = saved.is_none();
    let reason = planner.examine(host, saved)?;
    let (step, approval) = if let Some(mut reason) = reason {
        host.skip_refused_packs();
        let (choices, mut steps): (Vec<_>, Vec<_>) =
            planner.choices(&mut reason)?.into_iter().unzip();
        let question = Question {
            reading: planner.reading.clone(),
            reason,
            choices,
            unreadable_roots: planner.survey.unreadable_roots(),
        };
        let (index, approval) = host.ask(&question)?;
        (steps.swap_remove(index), Some((approval, question.reason)))
    } else {
        (planner.ordinary_step(), None)
    };
    Ok(Plan {
        reading: planner.reading,
        survey: planner.survey,
        step,
        approval,
        has_only_note,
        saved: planner.saved,
    })
}

struct Planner<'a> {
    follower: &'a mut Follower,
    request: Request<'a>,
    own: Store<'a>,
    /// Where the roots are.
    source: Store<'a>,
    reading: Reading,
    survey: Survey,
    saved: Option<Candidate>,
}

impl Planner<'_> {
    fn ordinary_step(&self) -> Step {
        if self.reading.has_other_format() {
            Step::Migrate
        } else {
            Step::Claim
        }
    }

    fn may_migrate(&self) -> bool {
        self.request.imports || !self.reading.is_local()
    }

    fn obstacle(&self) -> Option<Obstacle> {
        // The other formats ask for their own approvals.
        self.follower
            .obstacle(&self.reading)
            .filter(|it| !self.reading.has_other_format() || *it == Obstacle::Rollback)
    }

    fn is_importing(&self) -> bool {
        !self.request.imports && note_of(&self.reading).state == State::Importing
    }

    /// Whether anything could be newer than the cluster's data, whatever the options accept.
    fn is_in_doubt(&self) -> bool {
        let written = self.reading.counter.as_ref().map(|it| it.written);
        note_of(&self.reading).head.next == 0
            || written != Some(self.reading.history)
            || self.obstacle().is_some()
            || self.request.restore.is_some()
    }

    /// Whether the saved copy or the bucket has, or may have, writes that the cluster lacks.
    fn has_rival(&self) -> bool {
        self.has_readable_rival() || self.survey.has_unreadable_rival()
    }

    fn has_readable_rival(&self) -> bool {
        self.survey.copy.is_some() || self.survey.rivals().next().is_some()
    }

    /// Whether there are unreadable roots, and the start would have to tell the owner about them.
    fn awaits_roots(&self) -> bool {
        let needs_owner = self.request.restore.is_some()
            || self.obstacle().is_some()
            || self.is_importing()
            || self.has_rival();
        needs_owner && !self.survey.unreadable_roots().is_empty()
    }

    /// Takes the survey, and returns why the owner has to decide.
    fn examine<H: Host>(
        &mut self,
        host: &H,
        saved: Option<Saved>,
    ) -> Result<Option<Reason>, H::Failure> {
        if note_of(&self.reading).state == State::Deleted {
            return Ok(Some(Reason::Deleted));
        }
        if saved.is_some() || self.is_in_doubt() {
            self.survey = Survey::new(self.follower, &self.reading, saved)?;
            self.saved.clone_from(&self.survey.copy);
            drop_outdated_copy(&mut self.survey, self.follower, &self.reading);
        }
        if self.obstacle() == Some(Obstacle::Rollback) {
            remember_rollback(host, self.follower)?;
        }
        if !self.is_in_doubt() {
            if self.survey.copy.is_some() {
                host.notify(Notice::SavedCopyIgnored);
                // Without a bucket the file is the only copy, so it stays until the owner has been asked about it.
                if !self.follower.settings().has_bucket {
                    (self.survey.copy, self.saved) = (None, None);
                }
            }
            return Ok(None);
        }
        if self.follower.settings().has_bucket {
            self.survey.find_roots(self.source)?;
            while self.awaits_roots() && host.pause() {
                self.survey.find_roots(self.source)?;
            }
        }
        let has_rival = self.has_rival();
        Ok(Some(match (self.request.restore, self.obstacle()) {
            (Some(source), _) => Reason::Restore(source),
            // The cluster may have been restored to the middle of an import.
            (None, _) if self.is_importing() => Reason::Importing,
            (None, Some(obstacle)) => Reason::Obstacle(obstacle),
            // A running copy may have published the root after the reading.
            (None, None) if has_rival && self.follower.read()?.counter != self.reading.counter => {
                return Err(Error::Changed.into());
            }
            (None, None) if self.has_readable_rival() => Reason::NewerData,
            (None, None) if has_rival => Reason::UnreadableRoots,
            (None, None) if self.reading.has_other_format() && !self.may_migrate() => {
                Reason::OtherFormat
            }
            (None, None) => return Ok(None),
        }))
    }

    fn choices(&mut self, reason: &mut Reason) -> Result<Vec<(Choice, Step)>, Error> {
        let mut offers = Vec::new();
        if let Some(copy) = self.survey.copy.clone() {
            let opened = copy.open(self.follower.settings(), self.own);
            let (facts, _) = self.survey.inspect(&copy, opened, self.own.bucket)?;
            offers.push((copy, facts));
        }
        let last = match *reason {
            Reason::Deleted | Reason::OtherFormat | Reason::Frozen(_) | Reason::NoSnapshot(..) => {
                return Ok(Vec::new());
            }
            Reason::Restore(Source::Snapshot(number)) => {
                self.offer_snapshot(number, reason, &mut offers)?
            }
            Reason::Restore(Source::Bucket) => self.offer_roots(&mut offers).map(|()| None)?,
            Reason::Obstacle(_)
            | Reason::NewerData
            | Reason::UnreadableRoots
            | Reason::Importing => self.offer_start(&mut offers)?,
        };
        let choice = |(data, facts): (Candidate, Facts)| {
            let (digest, facts) = (data.id.digest, Some(facts));
            match data.origin {
                Origin::Cluster => self.start_choice(facts),
                Origin::Copy | Origin::Bucket => (
                    Choice {
                        action: Action::Replace,
                        digest,
                        facts,
                    },
                    Step::Resume(Box::new(data)),
                ),
            }
        };
        let mut choices = Vec::from_iter(offers.into_iter().map(choice).chain(last));
        if !choices.is_empty() {
            let others = self.survey.listed.iter().filter(|it| !it.is_unnumbered());
            choices.extend(others.map(|id| {
                (
                    Choice {
                        action: Action::Replace,
                        digest: id.digest,
                        facts: None,
                    },
                    Step::Fetch(*id),
                )
            }));
        }
        Ok(choices)
    }

    fn start_choice(&self, facts: Option<Facts>) -> (Choice, Step) {
        (
            Choice {
                action: Action::Start,
                digest: note_of(&self.reading).digest(),
                facts,
            },
            self.ordinary_step(),
        )
    }

    /// Offers the cluster's data and all that competes with it. Returns the choice of a cluster that has no records.
    fn offer_start(
        &mut self,
        offers: &mut Vec<(Candidate, Facts)>,
    ) -> Result<Option<(Choice, Step)>, Error> {
        let mut is_whole = false;
        if let Some(cluster) = self.survey.cluster.clone() {
            let (facts, _) = self.survey.inspect(
                &cluster,
                self.follower.load(&self.reading),
                self.own.bucket,
            )?;
            is_whole = facts.is_whole();
            offers.push((cluster, facts));
        }
        // A saved copy that the cluster's data continues may be the newest whole data.
        if let Some(copy) = self
            .saved
            .clone()
            .filter(|_| !is_whole && self.survey.copy.is_none())
        {
            let opened = copy.open(self.follower.settings(), self.own);
            let (facts, _) = self.survey.inspect(&copy, opened, self.own.bucket)?;
            offers.extend(facts.is_whole().then_some((copy, facts)));
        }
        let is_wanted = |survey: &Survey, root: &Candidate| {
            survey.concerns_cluster(root) && !(is_whole && survey.is_settled(root.id))
        };
        for root in self.survey.roots.clone() {
            if is_wanted(&self.survey, &root) {
                let found = self.survey.restorable(&root, self.source)?;
                offers.extend(
                    found
                        .into_iter()
                        .filter(|(it, _)| is_wanted(&self.survey, it)),
                );
            }
        }
        Survey::rank(offers);
        let can_start = match self.reading.has_other_format() {
            true => self.may_migrate() && self.obstacle().is_none(),
            false => {
                self.reading
                    .counter
                    .as_ref()
                    .is_none_or(|it| Note::of(it).is_some())
                    && !self.is_importing()
            }
        };
        let relation = if self.has_rival() || !self.survey.roots.is_empty() {
            Relation::Older
        } else {
            Relation::Newest
        };
        let facts = Facts {
            relation,
            ..Facts::default()
        };
        Ok((can_start && self.survey.cluster.is_none()).then(|| self.start_choice(Some(facts))))
    }

    /// Offers every branch in the bucket, also those that the owner has given up.
    fn offer_roots(&mut self, offers: &mut Vec<(Candidate, Facts)>) -> Result<(), Error> {
        if !self.follower.settings().has_bucket {
            return Err(Error::NeedsBucket);
        }
        for root in self.survey.roots.clone() {
            offers.extend(self.survey.restorable(&root, self.source)?);
        }
        Survey::rank(offers);
        if offers.is_empty() {
            Err(Error::NoRoot)
        } else {
            Ok(())
        }
    }

    /// Returns the choice of the cluster's snapshot. If the cluster lacks it, this offers the snapshot's own root.
    fn offer_snapshot(
        &mut self,
        number: u64,
        reason: &mut Reason,
        offers: &mut Vec<(Candidate, Facts)>,
    ) -> Result<Option<(Choice, Step)>, Error> {
        let mut snapshots = Vec::new();
        if let Some(cluster) = self
            .survey
            .cluster
            .as_ref()
            .filter(|_| self.request.from_bucket.is_none())
            && let Some(volume) = readable(self.follower.load_for_snapshots(&self.reading))?
        {
            snapshots = volume.snapshots().to_vec();
            if let Some(snapshot) = snapshots.iter().find(|it| it.number == number) {
                upkeep::check_packs(&RefCell::new(volume), self.follower.ports(), Some(number))?;
                let facts = Facts {
                    checkpoint: number,
                    time_s: snapshot.time_s,
                    data_bytes: Some(snapshot.data_bytes),
                    ..self.survey.compare(cluster)
                };
                let choice = Choice {
                    action: Action::Restore(number),
                    digest: snapshot.digest(),
                    facts: Some(facts),
                };
                return Ok(Some((choice, Step::Restore(number))));
            }
        }
        let roots = self.survey.numbered(number, self.source)?;
        if roots.is_empty() {
            offers.clear();
            *reason = Reason::NoSnapshot(number, snapshots);
        }
        for root in roots {
            let opened = root.open(self.follower.settings(), self.source);
            let (facts, _) = self.survey.inspect(&root, opened, self.source.bucket)?;
            offers.push((root, facts));
        }
        Survey::rank(offers);
        Ok(None)
    }
}
