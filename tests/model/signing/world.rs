//! The state of the model: the chain, the honest sessions and their logs, and the copies of one application.

use smallvec::SmallVec;

/// The sessions that the contract lists.
pub type Voters = SmallVec<Id, 8>;
/// A session's index in [`World::sessions`]. The liar's sessions come first.
pub type Id = u8;
/// A write's index in [`World::writes`].
pub type WriteId = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    /// The voters at this index of [`World::lists`].
    List(u8),
    ColdStart,
    Write(WriteId),
}

/// Equal entries have equal hashes, so the liar can rebuild any history. It can also pad one to any size.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct History(pub SmallVec<Entry, 12>);

impl History {
    pub fn first() -> Self {
        Self(SmallVec::from([Entry::List(0)]))
    }

    pub fn with(&self, entries: impl IntoIterator<Item = Entry>) -> Self {
        Self(self.0.iter().copied().chain(entries).collect())
    }

    pub fn contains(&self, earlier: &Self) -> bool {
        self.0.starts_with(&earlier.0)
    }

    /// Each list with its position.
    pub fn lists(&self) -> impl Iterator<Item = (usize, usize)> {
        self.0.iter().enumerate().filter_map(|(at, it)| match it {
            Entry::List(list) => Some((at, usize::from(*list))),
            Entry::ColdStart | Entry::Write(_) => None,
        })
    }

    pub fn newest_list(&self) -> (usize, usize) {
        self.lists().last().unwrap()
    }

    pub fn cold_starts_before(&self, position: usize) -> usize {
        let earlier = self.0[..position].iter();
        earlier.filter(|it| **it == Entry::ColdStart).count()
    }

    pub fn cold_starts(&self) -> usize {
        self.cold_starts_before(self.0.len())
    }

    /// The counter's last write, and the number of cold starts when it was stored.
    pub fn counter(&self) -> (WriteId, usize) {
        let last = self
            .0
            .iter()
            .enumerate()
            .rev()
            .find_map(|(at, it)| match it {
                Entry::Write(write) => Some((*write, self.cold_starts_before(at))),
                Entry::List(_) | Entry::ColdStart => None,
            });
        last.unwrap_or((0, 0))
    }
}

/// One boot of a node. Its host keeps it running for ever, also after the contract has replaced or removed it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Session {
    pub token: u8,
    pub is_strict: bool,
    pub history: History,
    /// The position of the list under which it is confirmed.
    pub confirmed: Option<usize>,
    /// The newest list that its log had when a snapshot replaced that.
    pub forgotten: Option<usize>,
}

/// It has the application's MAC, so the liar can replay it but not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    pub previous: WriteId,
    pub max_cold_starts: usize,
    pub is_clean_stop: bool,
}

/// A running copy of the application. Its host can pause it for any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Copy {
    pub own: WriteId,
    /// The newest list that it has read on the chain.
    pub view: usize,
    pub awaits_anchor: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    /// The contract's voters after each change, and the anchor at that time.
    pub lists: Vec<(Voters, History)>,
    pub anchor: History,
    /// The most voters that the contract has had at an anchor.
    pub most_voters: usize,
    pub sessions: Vec<Session>,
    pub writes: Vec<Write>,
    pub copies: Vec<Copy>,
    /// The newest write with which a copy has served.
    pub served: WriteId,
    pub is_deceived: bool,
    /// The liar's moves so far.
    pub moves: u8,
}

impl World {
    /// The log's first entry is anchored, and the application has stopped cleanly.
    pub fn new(voters: u8, is_strict: bool) -> Self {
        let history = History::first();
        let session = |token| Session {
            token,
            is_strict,
            history: history.clone(),
            confirmed: Some(0),
            forgotten: None,
        };
        Self {
            lists: vec![((0..voters).collect(), history.clone())],
            most_voters: voters.into(),
            sessions: (0..voters).map(session).collect(),
            anchor: history,
            writes: vec![Write {
                previous: 0,
                max_cold_starts: 0,
                is_clean_stop: true,
            }],
            copies: Vec::new(),
            served: 0,
            is_deceived: false,
            moves: 0,
        }
    }

    pub fn head(&self) -> usize {
        self.lists.len() - 1
    }

    pub fn session(&self, id: Id) -> &Session {
        &self.sessions[usize::from(id)]
    }

    pub fn write(&self, id: WriteId) -> Write {
        self.writes[usize::from(id)]
    }

    /// The writes after `earlier` that lead to `write`, if it descends from that.
    pub fn path(&self, earlier: WriteId, mut write: WriteId) -> Option<SmallVec<WriteId, 8>> {
        let mut path = SmallVec::new();
        while write > earlier {
            path.insert(0, write);
            write = self.write(write).previous;
        }
        (write == earlier).then_some(path)
    }

    /// The history with the writes that bring its counter to `target`, if the honest state machine applies them.
    pub fn replayed(&self, history: &History, target: WriteId) -> Option<History> {
        let path = self.path(history.counter().0, target)?;
        let applies = |it: &WriteId| history.cold_starts() <= self.write(*it).max_cold_starts;
        let is_applied = path.iter().all(applies);
        is_applied.then(|| history.with(path.into_iter().map(Entry::Write)))
    }

    /// Whether this anchor would drop entries of the last one, or end a copy's wait.
    pub fn may_use_anchor(&self, new: &History) -> bool {
        let waits = |it: &Copy| {
            let own = &Entry::Write(it.own);
            let known = self.write(it.own).max_cold_starts;
            let is_takeover = it.awaits_anchor && !self.anchor.0.contains(own);
            new.counter().0 == it.own && (is_takeover || new.cold_starts() > known)
        };
        let drops = !new.contains(&self.anchor) && new.cold_starts() <= self.anchor.cold_starts();
        drops || self.copies.iter().any(waits)
    }

    /// A copy serves the data of this write, which must include all that was served before.
    pub fn serve(&mut self, write: WriteId) {
        self.is_deceived |= self.path(self.served, write).is_none();
        self.served = write;
    }
}
