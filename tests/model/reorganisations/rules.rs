//! The states and steps of the model. Each step is taken by a leader or candidate and a set of other nodes.
//!
//! The model allows more than the code does. The contract may elect any candidate at any time, which also covers a
//! removed transaction that is mined again. A node may read the chain arbitrarily late, and miss a whole fork. A crash
//! or a partition is a node that takes no step. Node 0 leads at first, and the last node forgets its disk once.
//!
//! An election that is mined again is in another block, so its winner notices the reorganisation.

/// A bit for each node.
pub type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A winner needs one vote more than a majority, or the previous leader's vote, or a confirmed election.
    ExtraVote,
    /// A witness gives the extra vote only once it has stored the Raft term. It may be recovering, and compares no
    /// logs.
    WitnessStoresTerm,
    /// A leader that resumes in a cold start always needs the extra vote.
    ExtraVoteToResume,
    /// A leader answers JOIN only after a quorum has acknowledged it since the restart.
    QuorumBeforeJoin,
    /// A leader whose election was removed needs a new Raft vote, even if it is elected again.
    AbandonRaftTerm,
    /// A node that has given a Raft vote in a term gives none in an earlier one.
    NoVoteInEarlierTerm,
    /// Neither does a node that has taken entries in that term. The recording of a round needs no Raft vote.
    NoVoteAfterLaterEntries,
    /// A window does not list a new session that has the incarnation of a listed one.
    SessionKeys,
    /// A node that has acted in a term joins no window of an earlier one, even one that opens after a reorganisation.
    NoWindowInEarlierTerm,
    /// A node that has seen another winner of a window's term takes no part in that window. The code lets it stay in
    /// its present round, where it rejects that winner. That equals reading the chain late.
    NoWindowAfterAnotherWinner,
    /// A node that knows its disk to be lost acknowledges nothing before its JOIN is answered.
    SilentLostDisk,
}

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub voters: usize,
    /// The nodes below this may lead.
    pub candidates: usize,
    pub elections: u8,
    pub reorganisations: u8,
    pub raft_terms: u8,
    pub has_window: bool,
    /// Whether the restarted node knows that it has lost its disk.
    pub knows_loss: bool,
    pub without: &'static [Rule],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Elect(usize),
    /// Removes the elections after this term.
    Reorganise(u8),
    /// Reads the chain as it was at this place in its history.
    Read(usize, u8),
    Forget,
    Open(usize),
    Close(usize),
    /// Wins a fast election.
    Round(usize, Set),
    /// If these votes need confirmations, the winner waits for them, and its election can no longer be removed.
    Campaign(usize, Set),
    /// Wins with a bare majority of up-to-date voters, and with this witness.
    Witnessed(usize, Set, usize),
    Commit(usize, Set),
    /// Commits the one write that the model follows. Any lost write could have been that one.
    Write(usize, Set),
    /// Gets heartbeats acknowledged by this set, answers the restarted node's JOIN, and copies the log to it.
    CatchUp(usize, Set),
}

/// A term and its winner.
type Election = (u8, u8);
/// Stands for the winner of a term in which a node has seen two.
const SEVERAL: u8 = u8::MAX;

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    /// Its place in the chain's history.
    view: u8,
    raft_term: u8,
    /// The last term in which it has given a Raft vote or taken entries.
    voted_in: u8,
    /// The Raft term of its last entry, and whether it has the write.
    log: (u8, bool),
    leads_raft: bool,
    /// The last `TermStart` that it has applied. Only candidates keep it.
    started: Election,
    is_recovering: bool,
    is_restricted: bool,
    leads_round: bool,
    /// The election of the highest term that it has read. Only a model with a window keeps it.
    highest: Election,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Window {
    term: u8,
    opener: u8,
    is_open: bool,
    has_round: bool,
    lists_all: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub struct State {
    nodes: [Node; 7],
    /// The contract's last election after each change of the chain, and whether its winner resumed.
    history: [(Election, bool); 6],
    pub head: u8,
    confirmed_term: u8,
    reorganisations: u8,
    /// The place in the history at which the restarted node registered.
    restart: Option<u8>,
    window: Window,
    has_written: bool,
    pub has_lost_a_write: bool,
}

fn members(set: Set) -> impl Iterator<Item = usize> {
    (0..8).filter(move |it| set >> it & 1 == 1)
}

fn ensure(holds: bool) -> Option<()> {
    holds.then_some(())
}

impl Bounds {
    fn has(&self, rule: Rule) -> bool {
        !self.without.contains(&rule)
    }

    /// The sets with this node that are a majority and up to `extra` more nodes.
    pub fn quorums(&self, at: usize, extra: usize) -> impl Iterator<Item = Set> {
        let sizes = self.voters / 2 + 1..=self.voters / 2 + 1 + extra;
        (0..1 << self.voters).filter(move |set: &Set| {
            set >> at & 1 == 1 && sizes.contains(&(set.count_ones() as usize))
        })
    }

    /// Whether the set shares two nodes with every majority.
    fn overlaps_twice(&self, set: Set) -> bool {
        members(set).count() > self.voters.div_ceil(2)
    }
}

impl State {
    pub fn new() -> Self {
        let node = Node {
            raft_term: 1,
            log: (1, false),
            started: (1, 0),
            voted_in: 1,
            highest: (1, 0),
            ..Node::default()
        };
        let mut state = Self {
            nodes: [node; 7],
            confirmed_term: 1,
            ..Self::default()
        };
        (state.history[0].0, state.nodes[0].leads_raft) = ((1, 0), true);
        state
    }

    /// Whether the restarted node has caught up with a successor after a reorganisation.
    pub fn has_healed(&self, bounds: &Bounds) -> bool {
        let node = self.nodes[bounds.voters - 1];
        self.reorganisations > 0 && self.restart.is_some() && !node.is_recovering && node.log.0 > 1
    }

    fn election(&self, view: u8) -> Election {
        self.history[usize::from(view)].0
    }

    /// The term in which this node may act in Raft. A leader knows at least its own `TermStart` to be final.
    pub fn won(&self, at: usize) -> Option<u8> {
        let me = self.nodes[at];
        let (term, winner) = self.election(me.view);
        let is_past = usize::from(me.started.1) == at && me.started.0 > term;
        match me.leads_round {
            true => Some(self.window.term),
            false => (usize::from(winner) == at && !is_past).then_some(term),
        }
    }

    pub fn leads_raft(&self, at: usize) -> bool {
        self.nodes[at].leads_raft
    }

    fn has_started(&self, at: usize) -> bool {
        self.won(at)
            .is_some_and(|term| self.nodes[at].started == (term, at as u8))
    }

    /// A leader asks for votes again only after it has met a later Raft term.
    fn is_unchallenged(&self, at: usize) -> bool {
        let me = self.nodes[at];
        me.leads_raft && self.nodes.iter().all(|it| it.raft_term <= me.raft_term)
    }

    pub fn after(mut self, bounds: &Bounds, step: Step) -> Option<Self> {
        let (last, (term, _)) = (bounds.voters - 1, self.election(self.head));
        match step {
            Step::Elect(at) => {
                ensure(self.head - self.reorganisations < bounds.elections)?;
                let resumes = self.has_started(at)
                    && self.won(at) == Some(term)
                    && !self.nodes[at].is_restricted;
                self.push((term + 1, at as u8), resumes && self.restart.is_some());
            }
            Step::Reorganise(to) => {
                ensure(
                    self.reorganisations < bounds.reorganisations
                        && (self.confirmed_term..term).contains(&to),
                )?;
                let (election, resumes) = *self.history.iter().rfind(|it| it.0.0 == to)?;
                self.reorganisations += 1;
                self.push(election, resumes);
            }
            Step::Read(at, view) => self.read(bounds, at, view)?,
            Step::Forget => {
                ensure(self.restart.replace(self.head).is_none())?;
                self.window.lists_all &= self.reorganisations > 0 && !bounds.has(Rule::SessionKeys);
                self.nodes[last] = Node {
                    view: self.head,
                    is_recovering: true,
                    ..Node::default()
                };
            }
            Step::Open(at) => self.open_window(bounds, at)?,
            Step::Close(at) => {
                ensure(self.nodes[at].is_restricted && !self.window.has_round)?;
                ensure(!self.has_left_window(bounds, at))?;
                (self.window.is_open, self.nodes[at].is_restricted) = (false, false);
            }
            Step::Round(at, set) => {
                ensure(self.window.is_open && !self.is_unchallenged(at))?;
                self.join_window(bounds, at)?;
                (self.nodes[at].leads_round, self.nodes[at].is_restricted) = (true, true);
                self.window.has_round = true;
                ensure(members(set).all(|it| !self.nodes[it].is_recovering))?;
                self.vote(bounds, at, set)?;
            }
            Step::Campaign(at, set) => self.campaign(bounds, at, set)?,
            Step::Witnessed(at, set, witness) => self.witnessed(bounds, at, set, witness)?,
            Step::Write(at, set) => {
                ensure(!self.has_written)?;
                (self.has_written, self.nodes[at].log.1) = (true, true);
                self.commit(bounds, at, set)?;
            }
            Step::Commit(at, set) => self.commit(bounds, at, set)?,
            Step::CatchUp(at, set) => {
                ensure(self.has_started(at) && self.nodes[last].is_recovering)?;
                for other in members(set).filter(|_| bounds.has(Rule::QuorumBeforeJoin)) {
                    self.heartbeat(bounds, at, other)?;
                }
                self.nodes[last].is_recovering = false;
                self.append(bounds, at, last)?;
            }
        }
        // The nodes that neither lead nor restart are interchangeable.
        self.nodes[bounds.candidates..last].sort();
        Some(self)
    }

    fn push(&mut self, election: Election, resumes: bool) {
        self.head += 1;
        self.history[usize::from(self.head)] = (election, resumes);
    }

    fn read(&mut self, bounds: &Bounds, at: usize, view: u8) -> Option<()> {
        let mut me = self.nodes[at];
        ensure(me.view <= view)?;
        let (old, new @ (term, winner)) = (self.election(me.view), self.election(view));
        let was_removed = (me.view..=view).any(|it| self.election(it).0 < old.0);
        me.leads_raft &= !was_removed || me.leads_round || !bounds.has(Rule::AbandonRaftTerm);
        if bounds.has_window && (self.window.is_open || bounds.has(Rule::NoWindowInEarlierTerm)) {
            me.highest = match term == me.highest.0 && new != me.highest {
                true => (term, SEVERAL),
                false => me.highest.max(new),
            };
        }
        me.leads_round &= me.highest.0 <= self.window.term;
        if new != old && usize::from(winner) == at {
            me.leads_raft &= me.is_restricted || me.started.1 == winner && term <= me.started.0 + 1;
        }
        self.nodes[at] = Node { view, ..me };
        Some(())
    }

    /// Reads the chain no further than is needed to see such an election.
    fn read_until(
        &mut self,
        bounds: &Bounds,
        at: usize,
        fits: impl Fn(Election) -> bool,
    ) -> Option<()> {
        let view = (self.nodes[at].view..=self.head).find(|it| fits(self.election(*it)))?;
        self.read(bounds, at, view)
    }

    fn open_window(&mut self, bounds: &Bounds, at: usize) -> Option<()> {
        ensure(bounds.has_window && self.window.term == 0)?;
        ensure(self.has_started(at) && self.nodes[at].leads_raft)?;
        self.window = Window {
            term: self.won(at)?,
            opener: at as u8,
            is_open: true,
            has_round: false,
            lists_all: !self.nodes[bounds.voters - 1].is_recovering,
        };
        self.nodes[at].is_restricted = true;
        ensure(!self.has_left_window(bounds, at))
    }

    fn has_left_window(&self, bounds: &Bounds, at: usize) -> bool {
        let (term, winner) = self.nodes[at].highest;
        let has_other_winner = term == self.window.term && winner != self.window.opener;
        term > self.window.term || has_other_winner && bounds.has(Rule::NoWindowAfterAnotherWinner)
    }

    /// A reorganisation does not end a window.
    fn join_window(&mut self, bounds: &Bounds, at: usize) -> Option<()> {
        let term = self.window.term;
        let may_have_joined = (0..self.nodes[at].view).any(|it| self.election(it).0 == term);
        self.read_until(bounds, at, |it| {
            it.0 == term || it.0 < term && may_have_joined
        })?;
        ensure(!self.has_left_window(bounds, at))
    }

    /// A Raft request finds a link, and passes the sender's list and the receiver's fence.
    fn reach(&mut self, bounds: &Bounds, at: usize, other: usize) -> Option<()> {
        let me = self.nodes[at];
        if other == bounds.voters - 1 {
            ensure(Some(me.view) >= self.restart && (self.window.lists_all || !me.is_restricted))?;
        }
        let election = self.election(me.view);
        match me.leads_round {
            true => self.join_window(bounds, other),
            false => self.read_until(bounds, other, |it| it == election),
        }
    }

    fn campaign(&mut self, bounds: &Bounds, at: usize, set: Set) -> Option<()> {
        let (me, term) = (self.nodes[at], self.won(at)?);
        ensure(!me.leads_round && !self.is_unchallenged(at))?;
        let has_extra = bounds.overlaps_twice(set);
        if members(set).any(|it| self.nodes[it].is_recovering) {
            // A cold start at rollback tolerance 1.
            ensure(!bounds.knows_loss && Some(me.view) > self.restart)?;
            let may_resume = self.has_started(at) || !bounds.has(Rule::ExtraVoteToResume);
            ensure(has_extra || self.history[usize::from(me.view)].1 && may_resume)?;
        }
        let has_predecessor =
            self.has_started(at) || me.started.0 + 1 == term && set >> me.started.1 & 1 == 1;
        if !has_extra && !has_predecessor && bounds.has(Rule::ExtraVote) {
            ensure((me.view..=self.head).all(|it| self.election(it).0 >= term))?;
            self.confirmed_term = self.confirmed_term.max(term);
        }
        for voter in members(set).filter(|_| bounds.has(Rule::NoVoteInEarlierTerm)) {
            ensure(std::mem::replace(&mut self.nodes[voter].voted_in, term) <= term)?;
        }
        // A window does not restrict a Raft term that is sought in a later term.
        self.nodes[at].is_restricted &= term <= self.window.term;
        self.vote(bounds, at, set)
    }

    fn witnessed(&mut self, bounds: &Bounds, at: usize, set: Set, witness: usize) -> Option<()> {
        let (me, term) = (self.nodes[at], self.won(at)?);
        ensure(!me.leads_round && !self.is_unchallenged(at) && set >> witness & 1 == 0)?;
        ensure(members(set).all(|it| !self.nodes[it].is_recovering))?;
        for voter in members(set | 1 << witness).filter(|_| bounds.has(Rule::NoVoteInEarlierTerm)) {
            ensure(std::mem::replace(&mut self.nodes[voter].voted_in, term) <= term)?;
        }
        self.nodes[at].is_restricted &= term <= self.window.term;
        self.vote(bounds, at, set)?;
        self.reach(bounds, at, witness)?;
        let (raft_term, node) = (self.nodes[at].raft_term, &mut self.nodes[witness]);
        ensure(node.raft_term < raft_term)?;
        if bounds.has(Rule::WitnessStoresTerm) {
            (node.raft_term, node.leads_raft) = (raft_term, false);
        }
        Some(())
    }

    fn vote(&mut self, bounds: &Bounds, at: usize, set: Set) -> Option<()> {
        let raft_term = 1 + members(set).map(|it| self.nodes[it].raft_term).max()?;
        ensure(raft_term <= bounds.raft_terms)?;
        for other in members(set) {
            self.reach(bounds, at, other)?;
            ensure(self.nodes[other].log <= self.nodes[at].log)?;
            (self.nodes[other].raft_term, self.nodes[other].leads_raft) = (raft_term, other == at);
        }
        self.nodes[at].log.0 = raft_term;
        Some(())
    }

    fn heartbeat(&mut self, bounds: &Bounds, at: usize, other: usize) -> Option<()> {
        let (me, peer) = (self.nodes[at], self.nodes[other]);
        ensure(me.leads_raft && peer.raft_term <= me.raft_term)?;
        ensure(!(peer.is_recovering && bounds.knows_loss && bounds.has(Rule::SilentLostDisk)))?;
        self.reach(bounds, at, other)?;
        (self.nodes[other].raft_term, self.nodes[other].leads_raft) = (me.raft_term, other == at);
        Some(())
    }

    fn append(&mut self, bounds: &Bounds, at: usize, other: usize) -> Option<()> {
        self.heartbeat(bounds, at, other)?;
        self.nodes[other].log = self.nodes[at].log;
        if other != at && bounds.has(Rule::NoVoteAfterLaterEntries) {
            self.nodes[other].voted_in = self.nodes[other].voted_in.max(self.won(at)?);
        }
        Some(())
    }

    fn commit(&mut self, bounds: &Bounds, at: usize, set: Set) -> Option<()> {
        let term = self.won(at)?;
        self.has_lost_a_write |= self.has_written && !self.nodes[at].log.1;
        members(set).try_for_each(|other| self.append(bounds, at, other))?;
        for candidate in members(set).filter(|it| *it < bounds.candidates) {
            self.nodes[candidate].started = (term, at as u8);
        }
        self.nodes[at].is_restricted &= term <= self.window.term;
        Some(())
    }
}
