//! The one copy that may write. Every write is conditional on its last one, so a copy that has been replaced, or whose
//! cluster has lost writes, changes nothing.

use crate::cipher;
use crate::error::Error;
use crate::fencing::{Obstacle, Rules, Verdict};
use crate::note::{ApprovalId, Note, State};
use crate::objects::{
    Objects, REQUEST_BYTES_MAX, REQUEST_OBJECTS_MAX, cost_bytes, everything, only,
};
use crate::ports::{Answer, Entry, History, ObjectChanges, Ports, Reading, Room, Write, random};
use crate::saved::Saved;
use crate::volume::{Access, Commit};
use bytes::Bytes;

/// A counter's digest and note.
pub(crate) type Text = ([u8; 32], Vec<u8>);

pub(crate) fn text(note: &Note) -> Text {
    let bytes = note.encode();
    (cipher::hash(&bytes), bytes)
}

/// Sends one write. The entry is there if the counter now shows it, whichever attempt has stored it.
pub(crate) fn attempt(
    ports: &Ports,
    last: Option<&Entry>,
    history: History,
    (digest, note): &Text,
    changes: &ObjectChanges,
) -> Result<(Option<Entry>, Answer), Error> {
    let answer = ports.cluster.write(&Write {
        last,
        history,
        digest: *digest,
        note,
        changes,
    })?;
    let value = last.map_or(0, |it| it.value.wrapping_add(1));
    let found = answer.reading.counter.clone();
    let is_own =
        |it: &Entry| it.is_authentic && (it.value, &it.digest, &it.note) == (value, digest, note);
    Ok((found.filter(is_own), answer))
}

/// Which commit completes an approved change. Until then the note says `Restoring`, so a crash needs a new approval.
#[derive(Clone, Copy)]
pub(crate) enum Completion {
    /// The next one that begins, which records what the owner has given up.
    Next(ApprovalId),
    WithRoot(ApprovalId),
}

pub struct Writer {
    ports: Ports,
    rules: Rules,
    /// With the head that this copy has committed.
    note: Note,
    /// What the counter should show.
    own: Option<Entry>,
    /// The history that this copy has accepted.
    history: History,
    /// The newest answer.
    latest: Reading,
    obstacle: Option<Obstacle>,
    /// What the counter keeps showing while an import stores its objects.
    hidden_behind: Option<Text>,
    /// What the counter shows while all objects are stored again.
    storing_again: Option<Note>,
    completion: Option<Completion>,
    /// It is repeated unchanged, because an attempt may still take effect.
    in_flight: Option<Commit>,
}

impl Writer {
    /// Goes on from the counter in `latest`.
    pub(crate) fn new(ports: Ports, rules: Rules, note: Note, latest: Reading) -> Self {
        Self {
            ports,
            rules,
            note,
            own: latest.counter.clone(),
            history: latest.history,
            latest,
            obstacle: None,
            hidden_behind: None,
            storing_again: None,
            completion: None,
            in_flight: None,
        }
    }

    /// Goes on from a claim, which was accepted under `history`.
    pub(crate) fn accepting(self, history: History) -> Self {
        Self { history, ..self }
    }

    pub fn ports(&self) -> &Ports {
        &self.ports
    }

    pub fn note(&self) -> &Note {
        &self.note
    }

    /// Commits what is due, if need be nothing. After [`Error::Full`] and [`Error::Behind`], call it again later.
    pub fn commit(&mut self, volume: &impl Access) -> Result<(), Error> {
        if let Some(note) = self.storing_again {
            self.store_again(note, volume)?;
        }
        loop {
            let waiting = self.in_flight.take();
            let mut commit = waiting.unwrap_or_else(|| self.begin_commit(volume));
            match self.send(&mut commit) {
                Ok(room) => volume.with(|it| it.end_commit(&commit, room, self.note.approvals)),
                Err(why) => {
                    self.in_flight = Some(commit);
                    return Err(why);
                }
            }
            // If the cluster has restarted since this write, it may have lost it. Commit again to find out.
            if self.latest.history == self.history
                && !matches!(self.completion, Some(Completion::Next(_)))
            {
                return Ok(());
            }
        }
    }

    fn begin_commit(&self, volume: &impl Access) -> Commit {
        let mut commit = volume.with(|it| it.begin_commit(&*self.ports.cluster));
        commit.completes = self.completion.and_then(|it| match it {
            Completion::Next(approval) => Some(approval),
            Completion::WithRoot(approval) => commit.has_root.then_some(approval),
        });
        commit
    }

    fn send(&mut self, commit: &mut Commit) -> Result<Room, Error> {
        commit.encrypt(&*self.ports.keys)?;
        // A start loads only the records that the counter names, so a commit must continue the acknowledged ones.
        let (old, new) = (self.note.head, commit.head);
        assert!(old.next <= new.next, "a commit drops acknowledged records");
        assert!(old.first <= new.first, "a commit needs deleted records");
        let mut note = Note {
            head: commit.head,
            ..self.note
        };
        if let Some(approval) = commit.completes {
            (note.state, note.restored) = (State::Ready, approval);
            note.approvals = note.approvals.saturating_add(1);
        }
        let room = self.write_with_backlog(&note, commit)?;
        self.note = note;
        self.completion.take_if(|_| commit.completes.is_some());
        Ok(room)
    }

    fn write_with_backlog(&mut self, note: &Note, commit: &mut Commit) -> Result<Room, Error> {
        // A copy that waits for its owner retries every second, and must not send its whole backlog each time.
        if self.obstacle.is_some() && !commit.changes.staged.is_empty() {
            match self.try_write(note, &commit.changes) {
                Ok(Some(room)) => return Ok(room),
                Ok(None) | Err(Error::Full) => {}
                Err(why) => return Err(why),
            }
        }
        loop {
            // A cold start can undo the staging and leave the counter as it is, so each attempt stages again.
            self.store_backlog(commit)?;
            if let Some(room) = self.try_write(note, &commit.changes)? {
                return Ok(room);
            }
        }
    }

    /// Stores the records that do not fit in the commit's request.
    ///
    /// Several commits in flight would be simpler. But a node would then hold valid MACs for future values of the
    /// counter, and could replace a successor's commits with them.
    fn store_backlog(&mut self, commit: &mut Commit) -> Result<(), Error> {
        let rest = &commit.backlog[commit.backlog_stored..];
        commit.changes.staged.clear();
        if let Some(own) = self.own.as_ref().filter(|_| !rest.is_empty())
            && self.ports.cluster.stage(own, rest)?
        {
            commit.changes.staged = Vec::from_iter(rest.iter().map(|(name, _)| name.clone()));
            return Ok(());
        }
        for record in rest {
            let changes = ObjectChanges {
                puts: vec![record.clone()],
                is_full: commit.changes.is_full,
                ..ObjectChanges::default()
            };
            self.write(&self.note.clone(), &changes)?;
            commit.backlog_stored += 1;
        }
        Ok(())
    }

    fn write(&mut self, note: &Note, changes: &ObjectChanges) -> Result<Room, Error> {
        loop {
            if let Some(room) = self.try_write(note, changes)? {
                return Ok(room);
            }
        }
    }

    /// Returns `None` if the write was refused because of an event that this copy has now accepted.
    fn try_write(&mut self, note: &Note, changes: &ObjectChanges) -> Result<Option<Room>, Error> {
        let text = self.hidden_behind.clone().unwrap_or_else(|| text(note));
        let (written, answer) =
            attempt(&self.ports, self.own.as_ref(), self.history, &text, changes)?;
        (self.latest, self.obstacle) = (answer.reading, None);
        if written.is_some() {
            self.own = written;
            return Ok(Some(answer.room));
        }
        self.check_fencing()?;
        match answer.is_full {
            true => Err(Error::Full),
            false => Ok(None),
        }
    }

    fn check_fencing(&mut self) -> Result<(), Error> {
        let own = self.own.as_ref();
        self.obstacle = match self
            .rules
            .verdict(own, &self.note, self.history, &self.latest)
        {
            Verdict::Continue => None,
            Verdict::ContinueIfAnchored if self.ports.cluster.has_anchors()? => None,
            Verdict::ContinueIfAnchored => Some(Obstacle::ColdStart),
            Verdict::Superseded => return Err(Error::Superseded),
            Verdict::Blocked(obstacle) => Some(obstacle),
        };
        if self.obstacle.is_some() {
            return Err(Error::Behind);
        }
        self.history = self.latest.history;
        Ok(())
    }

    /// Returns once no cold start can erase this run's takeover.
    pub(crate) fn anchor(&mut self, note: &Note) -> Result<(), Error> {
        loop {
            let Reading { index, history, .. } = self.latest;
            self.ports.cluster.anchor(index, history)?;
            // An index means something only within one history.
            self.write(note, &ObjectChanges::default())?;
            if self.latest.history == history {
                return Ok(());
            }
        }
    }

    pub(crate) fn anchored(&mut self) {
        self.note.needs_anchor = self.rules.needs_anchor();
    }

    /// Commits every operation, gives back the spare reservation, and tells the next copy that this one is gone.
    pub fn finish(&mut self, volume: &impl Access) -> Result<(), Error> {
        self.flush(volume)?;
        let changes = ObjectChanges {
            reserve_bytes: Some(volume.with(|it| it.idle_bytes())),
            ..ObjectChanges::default()
        };
        let note = Note {
            needs_anchor: false,
            ..self.note
        };
        self.write(&note, &changes).map(drop)
    }

    /// Commits every operation so far, and a finished checkpoint.
    pub fn flush(&mut self, volume: &impl Access) -> Result<(), Error> {
        volume.with(|it| it.request(it.last()));
        loop {
            self.commit(volume)?;
            if !volume.with(|it| it.wants_commit()) {
                return Ok(());
            }
        }
    }
}

/// Imports and restores.
impl Writer {
    pub(crate) fn hide_behind(&mut self, text: Text) {
        self.hidden_behind = Some(text);
    }

    /// Whether the volume is still to be filled and published.
    pub fn is_hidden(&self) -> bool {
        self.hidden_behind.is_some()
    }

    /// The next write makes the counter name what has been committed.
    pub(crate) fn reveal(&mut self) {
        (self.hidden_behind, self.note.state) = (None, State::Ready);
    }

    /// Makes the counter say that this new volume is being imported.
    pub fn begin_import(&mut self) -> Result<(), Error> {
        assert!(self.is_hidden() && self.note.head.next == 0);
        self.note.state = State::Importing;
        self.hidden_behind = Some(text(&self.note));
        self.write(&self.note.clone(), &ObjectChanges::default())
            .map(drop)
    }

    /// Gives back the space of a volume that will not be published.
    pub fn abandon(&mut self) -> Result<(), Error> {
        assert!(self.is_hidden());
        let changes = ObjectChanges {
            deletes: vec![everything()],
            reserve_bytes: Some(0),
            ..ObjectChanges::default()
        };
        self.write(&self.note.clone(), &changes).map(drop)
    }

    pub(crate) fn complete(&mut self, completion: Completion) {
        self.completion = Some(completion);
    }
}

/// A cluster that is behind.
impl Writer {
    /// After [`Error::Behind`]: why, and what the cluster has.
    pub fn obstacle(&self) -> Option<(Obstacle, &Reading)> {
        self.obstacle.map(|it| (it, &self.latest))
    }

    /// All that this copy has committed, if the cluster may lack some of it.
    pub fn save(&self, volume: &impl Access) -> Option<Saved> {
        let is_lost = matches!(self.obstacle, Some(Obstacle::Rollback | Obstacle::Forgery));
        let objects = volume.with(|it| it.objects().clone());
        (is_lost || self.storing_again.is_some()).then(|| Saved::new(self.note, &objects))
    }

    /// The owner has approved that this copy's data replaces what [`Self::obstacle`] shows. The next commit does it.
    pub(crate) fn approve(&mut self) {
        let found = self.latest.counter.as_ref();
        let other = found.and_then(Note::of).unwrap_or(Note {
            volume: self.note.volume,
            ..Note::default()
        });
        self.note = Note {
            // The counter's value goes back, so a successor of the old run must not pass for one of this.
            run: random(&*self.ports.keys),
            from: (other.run, found.map_or(0, |it| it.value)),
            approvals: self.note.approvals.max(other.approvals),
            state: State::Restoring,
            needs_anchor: self.rules.needs_anchor(),
            ..self.note
        };
        self.storing_again = Some(Note {
            volume: other.volume,
            head: other.head,
            approvals: other.approvals,
            needs_anchor: other.needs_anchor || self.rules.needs_anchor(),
            ..self.note
        });
        (self.own, self.history) = (found.cloned(), self.latest.history);
        self.obstacle = None;
        self.completion = Some(Completion::Next(self.note.restored));
        if let Some(commit) = &mut self.in_flight {
            commit.completes = None;
        }
    }

    /// The cluster's own objects stay until the counter names this copy's head, unless there is no room for both.
    fn store_again(&mut self, note: Note, volume: &impl Access) -> Result<(), Error> {
        let (mut objects, wanted) = volume.with(|it| (it.objects().clone(), it.wanted_bytes()));
        for (name, record) in self.in_flight.iter().flat_map(|it| &it.backlog) {
            objects.insert(name.clone(), record.clone());
        }
        let mut rest = objects.iter().peekable();
        loop {
            let (mut changes, mut bytes) = (ObjectChanges::default(), 0);
            changes.reserve_bytes = Some(wanted);
            while let Some((name, value)) = rest.next_if(|(_, value)| {
                let fits = bytes + cost_bytes(value) <= REQUEST_BYTES_MAX;
                bytes == 0 || fits && changes.puts.len() < REQUEST_OBJECTS_MAX
            }) {
                bytes += cost_bytes(value);
                changes.puts.push((name.clone(), value.clone()));
            }
            while let Err(why) = self.write(&note, &changes) {
                if why != Error::Full || !changes.deletes.is_empty() {
                    return Err(why);
                }
                let others = self.list_except(&objects)?;
                changes.deletes = others.take(REQUEST_OBJECTS_MAX).map(only).collect();
                if changes.deletes.is_empty() {
                    return Err(why);
                }
            }
            if rest.peek().is_none() {
                break;
            }
        }
        if note.needs_anchor {
            self.anchor(&note)?;
        }
        let others = self.list_except(&objects)?;
        self.storing_again = None;
        let Some(commit) = &mut self.in_flight else {
            // The counter must not name a copied volume's head before the commit that has its new root.
            volume.with(|volume| others.for_each(|it| volume.delete_later(it)));
            return Ok(());
        };
        commit.backlog_stored = commit.backlog.len();
        // A commit that is refused for lack of room is repeated unchanged, so no later one could delete these.
        let others = Vec::from_iter(others.map(only));
        for deletes in others.chunks(REQUEST_OBJECTS_MAX) {
            let changes = ObjectChanges {
                deletes: deletes.to_vec(),
                ..ObjectChanges::default()
            };
            self.write(&self.note.clone(), &changes)?;
        }
        Ok(())
    }

    fn list_except<'a>(
        &self,
        own: &'a Objects,
    ) -> Result<impl Iterator<Item = Bytes> + use<'a>, Error> {
        let listed = self.ports.cluster.list()?.into_keys();
        Ok(listed.filter(|it| own.get(it).is_none()))
    }
}
