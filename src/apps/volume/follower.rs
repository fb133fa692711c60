//! A copy that does not write: a standby, an export, or a start before its claim.

use crate::error::Error;
use crate::fencing::{Obstacle, Rules};
use crate::id::VolumeId;
use crate::image::Image;
use crate::note::{ApprovalId, Head, Note, State, note_of};
use crate::objects::{Objects, everything, records_from};
use crate::ports::{Answer, ObjectChanges, Ports, Reading, random};
use crate::record::{Record, Summary};
use crate::saved::Saved;
use crate::settings::Settings;
use crate::volume::{Contents, Volume};
use crate::writer::{Completion, Writer, attempt, text};
use std::cell::RefCell;

/// How often a load follows a running copy that deletes the records under it.
const RESTARTS_MAX: usize = 100;
/// How often a claim may lose against a running copy's commits.
const CLAIMS_MAX: usize = 1_000;

/// What the owner has approved for the reading that a claim is based on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Nothing. The reading must have no obstacle.
    Ordinary,
    Start,
    /// The restore of a snapshot must follow.
    Restore,
}

pub struct Follower {
    ports: Ports,
    rules: Rules,
    settings: Settings,
    /// Unverified.
    objects: Objects,
    /// The newest note that this copy has read.
    seen: Option<Note>,
    /// The last note of an earlier run on this machine, which then found the cluster behind.
    lost: Option<Note>,
    /// Records below this number have been searched for a root.
    searched: u64,
    has_other_bucket: bool,
}

impl Follower {
    pub fn new(ports: Ports, rules: Rules, settings: Settings, saved: Option<&Saved>) -> Self {
        Self {
            ports,
            rules,
            settings,
            objects: Objects::default(),
            seen: saved.map(|it| it.note),
            lost: saved.filter(|it| it.has_data()).map(|it| it.note),
            searched: 0,
            has_other_bucket: false,
        }
    }

    pub fn read(&mut self) -> Result<Reading, Error> {
        let reading = self.ports.cluster.read()?;
        self.observe(&reading);
        Ok(reading)
    }

    pub(crate) fn ports(&self) -> &Ports {
        &self.ports
    }

    pub(crate) fn settings(&self) -> Settings {
        self.settings
    }

    /// The cluster has all of the saved data, or the owner has given it up.
    pub(crate) fn forget_saved(&mut self, reading: &Reading) {
        if self.lost.take() == self.seen {
            self.seen = Some(note_of(reading));
        }
    }

    fn observe(&mut self, reading: &Reading) {
        let note = note_of(reading);
        if self
            .seen
            .is_none_or(|seen| seen.position() <= note.position())
        {
            self.seen = Some(note);
        }
    }

    /// Why a start from this reading needs the owner.
    pub fn obstacle(&self, reading: &Reading) -> Option<Obstacle> {
        let rollback = self.lacks(reading).then_some(Obstacle::Rollback);
        rollback.or(self.rules.obstacle(reading, self.seen.as_ref()))
    }

    /// Whether the cluster lacks the saved data, and the owner has not decided about that. Another copy may have gone
    /// on from the older state, so more records prove nothing.
    pub fn lacks(&self, reading: &Reading) -> bool {
        let note = note_of(reading);
        self.lost
            .is_some_and(|lost| note.approvals <= lost.approvals && note.head != lost.head)
    }

    /// What this copy has seen, so that its next start notices the same rollback.
    pub fn save(&self) -> Option<Saved> {
        self.seen.map(|it| Saved::new(it, &Objects::default()))
    }

    /// Downloads the new records and the index of a new checkpoint, and starts to download its packs. Returns a reading
    /// if anything has changed.
    pub fn follow(&mut self) -> Result<Option<Reading>, Error> {
        if !self.download()? {
            return Ok(None);
        }
        let reading = self.read()?;
        self.download()?;
        match self.prefetch(note_of(&reading)) {
            Err(Error::Damaged(pack)) => {
                self.has_other_bucket = self.ports.bucket.lacks(pack.volume)
            }
            Ok(()) => self.has_other_bucket = false,
            Err(Error::Missing(_)) => {}
            Err(why) => return Err(why),
        }
        Ok(Some(reading))
    }

    /// Whether the bucket had nothing of this directory at the last checkpoint that [`Self::follow`] found.
    pub fn has_other_bucket(&self) -> bool {
        self.has_other_bucket
    }

    fn prefetch(&mut self, Note { volume, head, .. }: Note) -> Result<(), Error> {
        let first = self.searched.clamp(head.first, head.next);
        let chain = Record::chain(Head { first, ..head }, &self.objects)?;
        let root = Summary::of(volume, &chain, &*self.ports.keys)?.root;
        self.searched = head.next;
        let bucket = &*self.ports.bucket;
        if root.manifest.is_empty() {
            return Ok(());
        }
        let image = Image::load(root, &self.objects, bucket)?.with_leaves(&self.objects, bucket)?;
        image.prefetch_leaves(bucket);
        bucket.warm(&image.newest_packs());
        Ok(())
    }

    /// Returns whether the objects have changed.
    fn download(&mut self) -> Result<bool, Error> {
        let listed = self.ports.cluster.list()?;
        let known = self.objects.clone();
        let mut is_changed = false;
        for (name, _) in known.iter().filter(|(name, _)| !listed.contains_key(*name)) {
            self.objects.remove(name);
            is_changed = true;
        }
        let missing = Vec::from_iter(listed.into_keys().filter(|it| known.get(it).is_none()));
        for (name, value) in self.ports.cluster.get(&missing)? {
            // A copy, so that the rest of the node's response is freed.
            self.objects.insert(name, value.to_vec().into());
        }
        Ok(is_changed || !missing.is_empty())
    }

    /// Loads the files of this reading, or newer ones of the same history. It fences nobody.
    pub fn load(&mut self, reading: &Reading) -> Result<Volume, Error> {
        self.load_with(reading, Contents::Files)
    }

    /// Like [`Self::load`]. If the current files are lost, the result serves only to list and to show snapshots.
    pub fn load_for_snapshots(&mut self, reading: &Reading) -> Result<Volume, Error> {
        match self.load(reading) {
            Err(Error::Damaged(_)) => self.load_with(reading, Contents::Snapshots),
            other => other,
        }
    }

    /// Like [`Self::load`], but unreadable leaves of the index become [`Volume::index_gaps`].
    pub fn load_for_export(&mut self, reading: &Reading) -> Result<Volume, Error> {
        match self.load(reading) {
            Err(Error::Damaged(_)) => self.load_with(reading, Contents::Readable),
            other => other,
        }
    }

    fn load_with(&mut self, reading: &Reading, contents: Contents) -> Result<Volume, Error> {
        let (ports, settings) = (self.ports.clone(), self.settings);
        let volume = self.download_until(reading, |note, objects| {
            Volume::open(
                note.volume,
                settings,
                note.head,
                objects,
                contents,
                ports.store(),
            )
        })?;
        // The cache can hide a wrong bucket. New packs would then end up apart from the old ones.
        match volume.bucket_bytes() > 0 && ports.bucket.lacks(volume.id()) {
            true => Err(Error::OtherBucket(volume.id())),
            false => Ok(volume),
        }
    }

    /// Downloads the records of this reading, or newer ones of the same history. It needs no bucket.
    pub(crate) fn records(&mut self, reading: &Reading) -> Result<Saved, Error> {
        self.download_until(reading, |note, objects| {
            Record::chain(note.head, objects).map(|_| Saved::new(note, objects))
        })
    }

    /// Asks one node after another until `open` accepts its objects.
    fn download_until<T>(
        &mut self,
        reading: &Reading,
        open: impl Fn(Note, &Objects) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (mut nodes_left, mut restarts_left) = (self.ports.cluster.nodes(), RESTARTS_MAX);
        let mut note = note_of(reading);
        loop {
            self.download()?;
            let why = match open(note, &self.objects) {
                Err(why @ (Error::Missing(_) | Error::Damaged(_))) => why,
                done => return done,
            };
            let now = self.read()?;
            let newer = note_of(&now);
            let is_later = newer.position() >= note.position() && newer.state == note.state;
            if now.history != reading.history || !is_later {
                return Err(Error::Changed);
            }
            if newer.head.first > note.head.first {
                restarts_left -= 1;
            } else {
                nodes_left -= 1;
                self.objects = Objects::default();
                self.ports.cluster.next_node();
            }
            if nodes_left == 0 || restarts_left == 0 {
                return Err(why);
            }
            note = newer;
        }
    }
}

/// Becoming the writer.
impl Follower {
    /// Fences every other copy. The load comes first, because a copy that cannot start must leave the running one
    /// alone. If nothing has been published yet, the writer [is hidden](Writer::is_hidden).
    pub fn claim(
        &mut self,
        reading: &Reading,
        permission: Permission,
    ) -> Result<(Writer, RefCell<Volume>), Error> {
        if reading
            .counter
            .as_ref()
            .is_some_and(|it| Note::of(it).is_none_or(is_deleted))
        {
            return Err(Error::Foreign);
        }
        let is_new = note_of(reading).head.next == 0;
        let load = |follower: &mut Self, reading| match permission {
            Permission::Restore => follower.load_for_snapshots(reading),
            Permission::Ordinary | Permission::Start => follower.load(reading),
        };
        let loaded = (!is_new).then(|| load(self, reading)).transpose()?;
        let (note, replaced, answer) = self.replace(reading, permission)?;
        let (ports, claimed) = (self.ports.clone(), answer.reading);
        let mut writer =
            Writer::new(ports, self.rules, note, claimed.clone()).accepting(replaced.history);
        let mut volume = match loaded {
            None => Volume::new(note.volume, self.settings),
            Some(volume) if volume.head() == note.head => volume,
            Some(outdated) => {
                drop(outdated);
                load(self, &claimed)?
            }
        };
        self.objects = Objects::default();
        if note_of(&replaced).needs_anchor {
            writer.anchor(&note)?;
        }
        if volume.head() != note.head {
            return Err(Error::Changed);
        }
        writer.anchored();
        if is_new {
            writer.hide_behind(text(writer.note()));
        } else if permission == Permission::Start {
            writer.complete(Completion::Next(note.restored));
        }
        volume.begin_run(random(&*self.ports.keys));
        volume.set_room(answer.room);
        Ok((writer, RefCell::new(volume)))
    }

    /// Returns the claim's note, the reading that it has replaced, and its answer.
    fn replace(
        &mut self,
        reading: &Reading,
        permission: Permission,
    ) -> Result<(Note, Reading, Answer), Error> {
        let (mut reading, run) = (reading.clone(), random(&*self.ports.keys));
        let (first, history) = (note_of(&reading), reading.history);
        for _ in 0..CLAIMS_MAX {
            let is_ordinary = permission == Permission::Ordinary;
            if is_ordinary && self.obstacle(&reading).is_some() {
                break;
            }
            let note = Note {
                run,
                ..self.successor(&reading, permission)
            };
            let mut changes = ObjectChanges::default();
            // An interrupted import or commit has left these objects, and they take reserved space.
            changes.deletes.push(match note.head.next {
                0 => everything(),
                next => records_from(next),
            });
            let last = reading.counter.as_ref();
            let (written, answer) =
                attempt(&self.ports, last, reading.history, &text(&note), &changes)?;
            if written.is_some() {
                return Ok((note, reading, answer));
            }
            reading = answer.reading;
            self.observe(&reading);
            let now = note_of(&reading);
            if !is_ordinary
                || reading.history != history
                || now.state != State::Ready
                || (now.state, now.volume) != (first.state, first.volume)
            {
                break;
            }
        }
        Err(Error::Changed)
    }

    /// The highest number of approvals that this copy knows of.
    fn approvals(&self) -> u64 {
        let known = [self.seen, self.lost].into_iter().flatten();
        known.map(|it| it.approvals).max().unwrap_or(0)
    }

    fn successor(&self, reading: &Reading, permission: Permission) -> Note {
        let (found, value) = (
            note_of(reading),
            reading.counter.as_ref().map(|it| it.value),
        );
        let approvals = self.approvals().max(found.approvals);
        let mut note = Note {
            volume: value.map_or_else(|| random(&*self.ports.keys), |_| found.volume),
            state: match (found.state, found.head.next) {
                (State::Importing, _) => State::Importing,
                (_, 0) => State::Empty,
                _ => State::Ready,
            },
            from: (found.run, value.unwrap_or(0)),
            needs_anchor: found.needs_anchor || self.rules.needs_anchor(),
            ..found
        };
        match permission {
            Permission::Ordinary => {}
            Permission::Start if found.head.next == 0 => {
                note.approvals = approvals.saturating_add(1)
            }
            Permission::Start | Permission::Restore => {
                (note.state, note.approvals) = (State::Restoring, approvals)
            }
        }
        note
    }

    /// Returns the writer of recovered data. Its next commit replaces what the reading shows, as the owner has approved.
    pub(crate) fn resume(
        &self,
        reading: &Reading,
        volume: &mut Volume,
        approval: ApprovalId,
    ) -> Writer {
        let note = Note {
            volume: volume.id(),
            head: volume.head(),
            approvals: self.approvals().max(volume.image().manifest.approvals),
            restored: approval,
            ..Note::default()
        };
        let mut writer = Writer::new(self.ports.clone(), self.rules, note, reading.clone());
        writer.approve();
        volume.expect_approvals(writer.note().approvals.saturating_add(1));
        volume.begin_run(random(&*self.ports.keys));
        writer
    }

    /// Begins an empty volume behind a directory of another format, which the caller has claimed. The counter goes on
    /// naming that directory until the volume is published.
    pub fn migrate(&self, claimed: &Reading) -> Result<(Writer, RefCell<Volume>), Error> {
        let entry = claimed.counter.as_ref().filter(|it| it.is_authentic);
        let entry = entry.ok_or(Error::Changed)?;
        let note = Note {
            // So a further attempt finds the packs of this one, and collects them. All empty volumes have one digest.
            volume: match entry.digest == [0; 32] {
                true => random(&*self.ports.keys),
                false => *entry.digest.first_chunk().expect("8 of 32 bytes"),
            },
            run: random(&*self.ports.keys),
            needs_anchor: self.rules.needs_anchor(),
            ..Note::default()
        };
        let (old, mut changes) = ((entry.digest, entry.note.clone()), ObjectChanges::default());
        changes.deletes.push(everything());
        let (written, answer) = attempt(&self.ports, Some(entry), claimed.history, &old, &changes)?;
        written.ok_or(Error::Changed)?;
        let writer = Writer::new(self.ports.clone(), self.rules, note, answer.reading);
        let (mut writer, mut volume) = (
            writer.accepting(claimed.history),
            Volume::new(note.volume, self.settings),
        );
        writer.hide_behind(old);
        volume.begin_run(random(&*self.ports.keys));
        volume.set_room(answer.room);
        Ok((writer, RefCell::new(volume)))
    }

    /// Deletes the objects for good, with the owner's approval. Returns whose packs the caller may then delete.
    pub fn delete(&self, reading: &Reading) -> Result<VolumeId, Error> {
        let note = Note {
            state: State::Deleted,
            head: Head::default(),
            approvals: self
                .approvals()
                .max(note_of(reading).approvals)
                .saturating_add(1),
            run: random(&*self.ports.keys),
            ..self.successor(reading, Permission::Ordinary)
        };
        let changes = ObjectChanges {
            deletes: vec![everything()],
            reserve_bytes: Some(0),
            ..ObjectChanges::default()
        };
        let last = reading.counter.as_ref();
        let (written, _) = attempt(&self.ports, last, reading.history, &text(&note), &changes)?;
        written.map(|_| note.volume).ok_or(Error::Changed)
    }
}

fn is_deleted(note: Note) -> bool {
    note.state == State::Deleted
}
