//! The states and steps of the model. Each step is taken by a leader or candidate and a set of other sessions.
//!
//! The model allows more than the code does. The contract may elect any session at any time, which covers recordings
//! that are mined late. A session may follow any round of its window, whether or not its leader is gone. Any session,
//! even the winner, may defer an election for any time. A crash or a partition is a session that takes no step.

/// A bit for each session.
pub type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    CountOnlyListedSessions,
    AnswerOnlyListedSessions,
    CloseWithAMajority,
    NoCloseAfterARound,
    NoRoundAfterAClose,
    NoLaterWindowAfterARound,
    NoResumeWhileOpen,
    NoResumeWhileDeferring,
    OpeningVoidsAResume,
    RecordingKeepsTheList,
    ElectionEndsTheWindow,
}

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub voters: u8,
    /// The tokens below this may lead.
    pub candidates: u8,
    /// The tokens from this on may restart.
    pub first_to_restart: u8,
    /// At most one of them is a clone or has a stale disk.
    pub restarts: u8,
    pub terms: u8,
    pub raft_terms: u8,
    pub windows: u8,
    /// Whether the votes of one Raft term can arrive in several steps.
    pub has_late_votes: bool,
    pub without: Option<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Restart(usize),
    /// Starts a session from the oldest disk, and leaves the previous one running.
    Clone(usize),
    /// Collects the ballots of a cold start as a leader that resumes.
    Resume(usize),
    Mine(usize),
    /// The winner of this term stops deferring it.
    Switch(usize, u8),
    Open(usize, Set),
    Close(usize, Set),
    /// Makes this session the leader of a round in a window.
    Claim(usize, u8),
    Campaign(usize, Set),
    LateVotes(usize, Set),
    Commit(usize, Set),
    /// Copies the log to a recovering session, and answers its JOIN.
    CatchUp(usize, usize),
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Session {
    token: u8,
    /// The last term that it can see without learning that it is replaced. 0 for a dead process.
    last_term: u8,
    term: u8,
    is_recovering: bool,
    raft_term: u8,
    /// The Raft term of its last entry, and whether it has every acknowledged write.
    log: (u8, bool),
    /// The tokens that have voted for it in its Raft term, and the term in which it asked them.
    votes: (Set, u8),
    /// The last term in which it has committed.
    led: u8,
    /// The sessions that it knows to be replaced.
    replaced: Set,
    /// Windows are numbered from 1.
    window: u8,
    is_closed: bool,
    has_followed: bool,
    has_claimed: bool,
    /// The window whose sessions alone it counts.
    restricted_to: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Term {
    winner: u8,
    /// The sessions below this number may have signed for it, as a leader that resumes or in any cold start.
    resume_signers: u8,
    signers: u8,
    /// The sessions that have committed in a round. A log can name them to a session that is not listed.
    round_leaders: Set,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub struct State {
    sessions: [Session; 7],
    pub session_count: u8,
    terms: [Term; 5],
    term: u8,
    /// The term and the sessions of each.
    windows: [(u8, Set); 4],
    pub window_count: u8,
    has_cloned: bool,
    pub has_lost_a_write: bool,
}

fn members(set: Set) -> impl DoubleEndedIterator<Item = usize> {
    (0..8).filter(move |it| set >> it & 1 == 1)
}

fn ensure(holds: bool) -> Option<()> {
    holds.then_some(())
}

impl Bounds {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn is_majority(&self, set: Set) -> bool {
        2 * set.count_ones() > self.voters.into()
    }
}

impl State {
    /// Session 0 leads term 1, and all have its log.
    pub fn new(bounds: &Bounds) -> Self {
        let mut state = Self {
            session_count: bounds.voters,
            term: 1,
            ..Self::default()
        };
        for token in 0..bounds.voters {
            state.sessions[usize::from(token)] = Session {
                token,
                last_term: u8::MAX,
                term: 1,
                raft_term: 1,
                log: (1, true),
                ..Session::default()
            };
        }
        (state.sessions[0].votes, state.sessions[0].led) = ((Set::MAX, 1), 1);
        state
    }

    pub fn has_committed_in_a_round(&self) -> bool {
        self.terms.iter().any(|it| it.round_leaders != 0)
    }

    pub fn may_lead(&self, bounds: &Bounds, at: usize) -> bool {
        self.sessions[at].token < bounds.candidates && self.sessions[at].last_term > 0
    }

    /// Whether it has won the term that it knows, or has claimed a round.
    pub fn is_elected(&self, at: usize) -> bool {
        let me = self.sessions[at];
        me.has_claimed
            || usize::from(self.terms[usize::from(me.term)].winner) == at && !me.has_followed
    }

    fn is_leader(&self, bounds: &Bounds, at: usize) -> bool {
        let me = self.sessions[at];
        self.is_elected(at) && bounds.is_majority(me.votes.0) && me.led == me.term
    }

    pub fn after(mut self, bounds: &Bounds, step: Step) -> Option<Self> {
        match step {
            Step::Restart(at) => {
                self.register(bounds, at)?;
                self.sessions[at] = Session {
                    token: self.sessions[at].token,
                    ..Session::default()
                };
            }
            Step::Clone(at) => {
                ensure(!std::mem::replace(&mut self.has_cloned, true))?;
                let new = self.register(bounds, at)?;
                (new.raft_term, new.log) = (1, (1, false));
            }
            Step::Resume(at) => {
                let me = self.sessions[at];
                ensure(self.term < bounds.terms && me.led == me.term && self.is_elected(at))?;
                ensure(me.term == self.term || !bounds.has(Rule::NoResumeWhileDeferring))?;
                ensure(self.session_count > bounds.voters)?;
                ensure(me.restricted_to == 0 || !bounds.has(Rule::NoResumeWhileOpen))?;
                let next = &mut self.terms[usize::from(self.term) + 1];
                (next.winner, next.resume_signers) = (at as u8, self.session_count);
            }
            Step::Mine(at) => self.mine(bounds, at)?,
            Step::Switch(at, term) => self.switch(bounds, at, term)?,
            Step::Open(at, set) => self.open(bounds, at, set)?,
            Step::Close(at, set) => self.close(bounds, at, set)?,
            Step::Claim(at, window) => {
                self.follow(bounds, at, window)?;
                (
                    self.sessions[at].has_claimed,
                    self.sessions[at].restricted_to,
                ) = (true, window);
            }
            Step::Campaign(at, set) => {
                let highest = members(set).map(|it| self.sessions[it].raft_term).max()?;
                ensure(
                    highest < bounds.raft_terms
                        && (bounds.has_late_votes || bounds.is_majority(set)),
                )?;
                let me = &mut self.sessions[at];
                (me.raft_term, me.votes) = (highest + 1, (0, me.term));
                self.vote(bounds, at, set)?;
            }
            Step::LateVotes(at, set) => {
                let me = self.sessions[at];
                ensure(me.votes.1 == me.term && !bounds.is_majority(me.votes.0))?;
                self.vote(bounds, at, set)?;
            }
            Step::Commit(at, set) => self.commit(bounds, at, set)?,
            Step::CatchUp(at, other) => {
                ensure(self.is_leader(bounds, at) && self.sessions[other].is_recovering)?;
                self.append(bounds, at, other, Rule::AnswerOnlyListedSessions)?;
                self.sessions[other].is_recovering = false;
            }
        }
        Some(self)
    }

    fn register(&mut self, bounds: &Bounds, at: usize) -> Option<&mut Session> {
        let Session {
            token,
            last_term,
            raft_term,
            log,
            ..
        } = self.sessions[at];
        ensure(last_term == u8::MAX && token >= bounds.first_to_restart)?;
        ensure(self.session_count < bounds.voters + bounds.restarts)?;
        self.sessions[at].last_term = self.term;
        let new = &mut self.sessions[usize::from(self.session_count)];
        *new = Session {
            token,
            last_term,
            term: self.term,
            is_recovering: true,
            raft_term,
            log,
            ..Session::default()
        };
        self.session_count += 1;
        Some(new)
    }

    fn mine(&mut self, bounds: &Bounds, at: usize) -> Option<()> {
        ensure(self.term < bounds.terms && self.sessions[at].last_term == u8::MAX)?;
        self.term += 1;
        let term = &mut self.terms[usize::from(self.term)];
        ensure(term.resume_signers == 0 || usize::from(term.winner) == at)?;
        (term.winner, term.signers) = (at as u8, self.session_count);
        Some(())
    }

    fn switch(&mut self, bounds: &Bounds, at: usize, term: u8) -> Option<()> {
        let is_winner = usize::from(self.terms[usize::from(term)].winner) == at;
        ensure(is_winner && (self.sessions[at].term + 1..=self.term).contains(&term))?;
        self.see(at, term)?;
        let me = &mut self.sessions[at];
        if me.led + 1 != me.term && me.restricted_to == 0 {
            me.votes = (0, 0);
        }
        if !bounds.has(Rule::RecordingKeepsTheList) {
            me.restricted_to = 0;
        }
        Some(())
    }

    fn see(&mut self, at: usize, term: u8) -> Option<()> {
        let me = &mut self.sessions[at];
        ensure((me.term..=me.last_term).contains(&term))?;
        if me.term < term {
            *me = Session {
                term,
                window: 0,
                is_closed: false,
                has_followed: false,
                has_claimed: false,
                ..*me
            };
        }
        Some(())
    }

    fn open(&mut self, bounds: &Bounds, at: usize, set: Set) -> Option<()> {
        ensure(self.window_count < bounds.windows && bounds.is_majority(set & !(1 << at)))?;
        ensure(self.is_leader(bounds, at) && self.sessions[at].restricted_to == 0)?;
        for other in members(set).rev() {
            ensure(!self.sessions[other].is_recovering)?;
            self.connect(at, other)?;
            self.see(other, self.sessions[at].term)?;
        }
        for later in &mut self.terms[usize::from(self.sessions[at].term) + 1..] {
            if usize::from(later.winner) == at && bounds.has(Rule::OpeningVoidsAResume) {
                later.resume_signers = 0;
            }
        }
        self.window_count += 1;
        self.windows[usize::from(self.window_count)] = (self.sessions[at].term, set);
        self.sessions[at].restricted_to = self.window_count;
        self.join(bounds, at, self.window_count)
    }

    fn join(&mut self, bounds: &Bounds, at: usize, window: u8) -> Option<()> {
        let (me, (term, listed)) = (&mut self.sessions[at], self.windows[usize::from(window)]);
        if me.term > term && !bounds.has(Rule::ElectionEndsTheWindow) {
            me.term = term;
        }
        ensure(me.term == term && listed >> at & 1 == 1 && me.window <= window)?;
        if me.window < window {
            ensure(!me.has_followed || !bounds.has(Rule::NoLaterWindowAfterARound))?;
            *me = Session {
                window,
                is_closed: false,
                has_followed: false,
                has_claimed: false,
                ..*me
            };
        }
        Some(())
    }

    fn close(&mut self, bounds: &Bounds, at: usize, set: Set) -> Option<()> {
        ensure(bounds.is_majority(set) || !bounds.has(Rule::CloseWithAMajority))?;
        ensure(!self.sessions[at].has_claimed)?;
        let window = std::mem::take(&mut self.sessions[at].restricted_to);
        for other in members(set) {
            self.join(bounds, other, window)?;
            ensure(!self.sessions[other].has_followed || !bounds.has(Rule::NoCloseAfterARound))?;
            self.sessions[other].is_closed = true;
        }
        Some(())
    }

    fn follow(&mut self, bounds: &Bounds, at: usize, window: u8) -> Option<()> {
        self.join(bounds, at, window)?;
        ensure(!self.sessions[at].is_closed || !bounds.has(Rule::NoRoundAfterAClose))?;
        self.sessions[at].has_followed = true;
        Some(())
    }

    /// A node that has reached a session never again reaches an earlier one of that token.
    fn connect(&mut self, at: usize, other: usize) -> Option<()> {
        let token = self.sessions[other].token;
        ensure(
            self.sessions[at].replaced >> other & 1 == 0
                && (at == other || token != self.sessions[at].token),
        )?;
        for earlier in 0..other {
            self.sessions[at].replaced |=
                Set::from(self.sessions[earlier].token == token) << earlier;
        }
        Some(())
    }

    /// A Raft request passes the sender's list and the receiver's fence.
    fn reach(&mut self, bounds: &Bounds, at: usize, other: usize, list_rule: Rule) -> Option<()> {
        self.connect(at, other)?;
        let me = self.sessions[at];
        let (term, listed) = self.windows[usize::from(me.restricted_to)];
        ensure(me.votes.1 > term || listed >> other & 1 == 1 || !bounds.has(list_rule))?;

        let names_me = self.terms[usize::from(me.term)].round_leaders >> at & 1 == 1;
        if me.has_claimed && self.follow(bounds, other, me.window).is_none() {
            ensure(names_me || usize::from(self.terms[usize::from(me.term)].winner) == at)?;
        }
        self.see(other, me.term)
    }

    fn vote(&mut self, bounds: &Bounds, at: usize, set: Set) -> Option<()> {
        let me = self.sessions[at];
        let term = self.terms[usize::from(me.term)];
        if let Some(newest) = members(set)
            .filter(|it| self.sessions[*it].is_recovering)
            .max()
        {
            // A cold start at rollback tolerance 1.
            let is_tolerated = set.count_ones() > bounds.voters.div_ceil(2).into();
            let signers = if is_tolerated {
                term.signers
            } else {
                term.resume_signers
            };
            ensure(!me.has_claimed && newest < signers.into() && bounds.is_majority(set))?;
        }
        let mut votes = me.votes.0 | 1 << me.token;
        for other in members(set & !(1 << at)) {
            self.reach(bounds, at, other, Rule::CountOnlyListedSessions)?;
            let voter = &mut self.sessions[other];
            ensure(
                voter.raft_term < me.raft_term
                    && voter.log <= me.log
                    && votes >> voter.token & 1 == 0,
            )?;
            (voter.raft_term, voter.votes) = (me.raft_term, (0, 0));
            votes |= 1 << voter.token;
        }
        let me = &mut self.sessions[at];
        me.votes.0 = votes;
        if bounds.is_majority(votes) {
            (me.votes.0, me.log.0) = (Set::MAX, me.raft_term);
        }
        Some(())
    }

    fn append(&mut self, bounds: &Bounds, at: usize, other: usize, list_rule: Rule) -> Option<()> {
        self.reach(bounds, at, other, list_rule)?;
        let me = self.sessions[at];
        let peer = &mut self.sessions[other];
        ensure(peer.raft_term <= me.raft_term)?;
        (peer.raft_term, peer.votes, peer.log) = (me.raft_term, (0, 0), me.log);
        Some(())
    }

    fn commit(&mut self, bounds: &Bounds, at: usize, set: Set) -> Option<()> {
        let tokens = members(set).fold(0, |tokens, it| tokens | 1 << self.sessions[it].token);
        ensure(bounds.is_majority(self.sessions[at].votes.0) && bounds.is_majority(tokens))?;
        for other in members(set & !(1 << at)) {
            self.append(bounds, at, other, Rule::CountOnlyListedSessions)?;
        }
        self.has_lost_a_write |= !self.sessions[at].log.1;
        for (number, session) in self.sessions.iter_mut().enumerate() {
            session.log.1 = set >> number & 1 == 1;
        }
        let me = &mut self.sessions[at];
        (me.led, me.is_recovering) = (me.term, false);
        self.terms[usize::from(me.term)].round_leaders |= Set::from(me.has_claimed) << at;
        if self.windows[usize::from(me.restricted_to)].0 < me.term {
            me.restricted_to = 0;
        }
        Some(())
    }
}
