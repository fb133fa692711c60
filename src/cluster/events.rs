//! The words of the machine: what it is told, what it answers, what people see.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use synod_wire::ballot::{Ballot, Domain};
use synod_wire::{
    Anchor, Authentic, Certificate, ChainView, Clock, Incarnation, LogPosition, Message,
    SessionKey, Term, Token,
};

/// Who we are and what we sign with.
pub struct Identity {
    /// Our token.
    pub token: Token,
    /// Our registration.
    pub incarnation: Incarnation,
    /// The contract's term when we registered: only a leader of this term or a later one may unmute us.
    pub registered_term: Term,
    /// There had been an election before we registered: we are muted.
    pub restarted: bool,
    /// Our disk says that we were here before the first election, and that it has held no log since: an empty one is the whole truth.
    pub founder: bool,
    /// Signs ballots.
    pub session: Arc<SessionKey>,
    /// What ballots are bound to.
    pub domain: Domain,
    /// This disk held a log once, lost it, and was never up to date since.
    pub lost: bool,
    /// Random, made at this boot: JOIN_RESPONSE must repeat it.
    pub nonce: [u8; 16],
    /// Where our API listens.
    pub http: String,
    /// What our disk held at this boot.
    pub held: LogPosition,
}

impl Identity {
    /// A ballot that names this node as the candidate.
    pub(crate) fn ballot(&self, term: Term, term_mark: Anchor, deadline: u64) -> Ballot {
        Ballot {
            term,
            candidate: self.token,
            incarnation: self.incarnation,
            anchor: term_mark,
            deadline,
        }
    }
}

/// What the engine of the log says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EngineFacts {
    /// Last durable log id.
    pub position: LogPosition,
    /// Index of the last entry, durable here or not: others may have it.
    pub appended: u64,
    /// Committed index.
    pub committed: u64,
    /// Applied index.
    pub applied: u64,
    /// The log has been initialised here.
    pub born: bool,
    /// The engine made us its leader, and a quorum has acknowledged us within the fail time.
    pub leading: bool,
    /// The engine made us its leader, and no quorum has acknowledged us within the fail time: our links may be stalled.
    pub stalled: bool,
    /// The engine takes nothing, for now (a full disk) or for good: we have no vote to give in the log, so we neither stand nor sign.
    pub stopped: bool,
    /// Milliseconds since the gate admitted an append; none = never.
    pub append_age_ms: Option<u64>,
    /// Who votes in the log, by the newest entry here that says so; two sets while it changes, and each needs its majority.
    pub voters: Vec<BTreeSet<Token>>,
    /// The last TermStart that was applied: term and its leader.
    pub log_term: Option<(Term, Token)>,
    /// Its index and its term mark.
    pub begun: Option<(u64, Anchor)>,
    /// The contract's term mark, if it is in our log.
    pub held_anchor: Option<Anchor>,
}

/// What happened.
pub enum Event {
    /// Time passed. At least once per heartbeat interval.
    Tick(EngineFacts),
    /// Somebody said something, and lives.
    Frame(Authentic<Message>),
    /// Somebody said something, and it may be long ago: whoever is on the path can have kept it back. It counts, and refutes no suspicion.
    Undated(Authentic<Message>),
    /// The contract was read.
    Chain(ChainView),
    /// The contract cannot be read now. Until the next [`Event::Chain`] we neither stand nor sign: no election could
    /// end, and every ballot's promise would keep a living leader's appends out.
    ChainSilent,
    /// The chain was reorganised: what it shows next counts, however low its number.
    ChainTurned,
    /// A member's machine answers and says that nobody listens at its port: that process is gone.
    Refused(Token, Incarnation),
    /// A person at this node wants an election.
    CallElection,
    /// Our `elect` transaction is mined, or failed.
    Elected {
        /// The term it was for.
        term: Term,
        /// Mined without a revert.
        mined: bool,
    },
    /// It was not sent: our wallet cannot pay, or may not spend more today.
    CannotPay(Term),
}

/// What to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "carried out at once, never stored"
)]
pub enum Effect {
    /// Say this to one member, or to all.
    Send {
        /// None = all.
        to: Option<Token>,
        /// What to say.
        message: Message,
    },
    /// Send this certificate to the contract.
    Elect(Certificate),
    /// We won the first election: initialise the log with these members.
    Birth(Vec<Token>),
    /// Make the engine elect us (repeated until it has).
    Seek,
    /// The engine follows us: write TermStart.
    StartTerm {
        /// Our term.
        term: Term,
        /// Who signed while muted.
        voted_muted: Vec<Token>,
        /// Those of them whose owners accept that something is lost.
        recovered: Vec<Token>,
    },
    /// The leader in office answered our JOIN: what it has delivered of everybody is where the ledger starts. Once per
    /// answer until we have caught up.
    Baseline {
        /// Who answered.
        leader: Token,
        /// Its clock.
        clock: Clock,
    },
    /// Somebody knows more of the contract than we: read it now.
    LookAtChain,
    /// For people.
    Notice(Notice),
}

/// What the parts ask of the driver.
pub(crate) struct Outbox {
    pub effects: VecDeque<Effect>,
    /// When transfers and elections take their next step. A part sets it to the present to skip the wait.
    pub act_due: u64,
}

impl Outbox {
    pub fn push(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    pub fn send(&mut self, to: Token, message: Message) {
        let to = Some(to);
        self.push(Effect::Send { to, message });
    }

    pub fn broadcast(&mut self, message: Message) {
        self.push(Effect::Send { to: None, message });
    }

    pub fn notify(&mut self, notice: Notice) {
        self.push(Effect::Notice(notice));
    }

    pub fn read_chain_if(&mut self, is_due: bool) {
        self.effects.extend(is_due.then_some(Effect::LookAtChain));
    }
}

/// Lines that people watch for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// No heartbeat for the suspicion time.
    Suspected(Token),
    /// No heartbeat for the fail time.
    Failed(Token),
    /// Heard again.
    Alive(Token),
    /// Said LEAVE.
    Left(Token),
    /// It restarted with less on its disk than it had.
    OlderDisk {
        /// Whose.
        token: Token,
        /// What its boot before had.
        expected: LogPosition,
        /// What it has.
        found: LogPosition,
    },
    /// The leader is gone; an election for this term begins.
    LeaderGone(Term),
    /// Nobody ranks higher: asking for ballots. Once per term, and again when a voter came or went.
    Candidate(Term),
    /// We cannot pay for our election: whoever can hands it in.
    CannotPay(Term),
    /// We pay for somebody else's.
    Pays {
        /// Of this term.
        term: Term,
        /// Whose.
        candidate: Token,
    },
    /// The contract and the log name us.
    Leading(Term),
    /// Caught up with the leader in office: we vote, sign and answer again.
    Unmuted(Term),
    /// We hold what the leader in office held when it answered our JOIN; said once per boot.
    Synchronized {
        /// Who answered.
        leader: Token,
        /// The voters it named, and we; ascending.
        members: Vec<Token>,
    },
    /// A person's wish for an election is on its way.
    ElectionCalled(Term),
    /// It is not, or it led nowhere.
    CallRefused(CallRefusal),
    /// The leader in office hands over; the same node: it wants to be confirmed.
    HandsOver {
        /// The term that would begin.
        term: Term,
        /// Who shall stand.
        to: Token,
    },
    /// No unmuted majority: voting by our disks.
    ColdStart(Term),
    /// A cold start that waits for a member with its disk, or for owners.
    Lost(Loss),
    /// Elected after a restart with an empty disk: the log is lost, or was never born. Only a deliberate
    /// recovery may begin another one.
    NoLog(Term),
}

/// Why an election that a person called is not held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallRefusal {
    /// We restarted and have not caught up yet.
    Muted,
    /// We are not seated, or our registration has expired: only the electorate calls.
    NotAVoter,
    /// An election was forced, or won, a moment ago; or this call is on its way already.
    TooSoon,
    /// The contract cannot be read, so no election could end.
    ChainSilent,
    /// The leader did not hand over within the time: it lost the call, or has its reasons to refuse.
    NoAnswer,
}

pub(crate) fn require<Refusal>(holds: bool, refusal: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(refusal) }
}

/// Why a cold start needs an owner's consent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// This disk lost its log, and has not got all of it back.
    NoLog,
    /// No node that is present has a log with the term mark.
    Short {
        /// The length of the longest log present.
        found: u64,
    },
}

/// A ballot's promise: no append of a leader of an earlier term passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The term that was signed for.
    pub term: Term,
    /// Our monotonic clock, milliseconds.
    pub until_ms: u64,
}
