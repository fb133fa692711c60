//! The events that the state machine takes, and the effects and notices that it returns.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use synod_wire::ballot::{Ballot, Domain};
use synod_wire::{
    Anchor, Authentic, Certificate, ChainView, Clock, Incarnation, LogPosition, Message,
    SessionKey, Term, Token,
};

/// This node's identity, its signing key, and the state of its disk at boot.
pub struct Identity {
    /// This node's token.
    pub token: Token,
    /// This node's registration.
    pub incarnation: Incarnation,
    /// The contract's term at the registration. Only a leader of this term or a later one can end this node's recovery.
    pub registered_term: Term,
    /// There was an election before this registration, so the node starts as recovering.
    pub restarted: bool,
    /// The disk shows that this node predates the first election and has never held a log, so it has lost nothing.
    pub founder: bool,
    /// Signs ballots.
    pub session: Arc<SessionKey>,
    /// The signing domain of ballots.
    pub domain: Domain,
    /// This disk has lost its log, and the node has not caught up since.
    pub lost: bool,
    /// A random value for this boot, which JOIN_RESPONSE must repeat.
    pub nonce: [u8; 16],
    /// The address of this node's API.
    pub http: String,
    /// The end of the log on disk at this boot.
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

/// The status of this node's Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// Last durable log id.
    pub position: LogPosition,
    /// The index of the last entry. Other nodes may have it even if it is not durable here.
    pub appended: u64,
    /// Committed index.
    pub committed: u64,
    /// Applied index.
    pub applied: u64,
    /// The log has been initialised here.
    pub bootstrapped: bool,
    /// This node is Raft's leader, and a quorum has acknowledged it within the fail time.
    pub leading: bool,
    /// This node is Raft's leader, but no quorum has acknowledged it within the fail time. Its links may be stalled.
    pub stalled: bool,
    /// Raft has stopped, permanently or for a full disk. The node cannot vote in Raft, so it neither stands nor signs.
    pub stopped: bool,
    /// Raft waits for the disk to save its vote.
    pub is_saving_vote: bool,
    /// Milliseconds since the fence admitted an append, or `None` if it never has.
    pub append_age_ms: Option<u64>,
    /// Raft's newest voter set, or two in joint consensus. Each needs its own majority.
    pub voters: Vec<BTreeSet<Token>>,
    /// The last TermStart that was applied: term and its leader.
    pub log_term: Option<(Term, Token)>,
    /// Its index and its term mark.
    pub begun: Option<(u64, Anchor)>,
    /// The contract's term mark, if this log contains it.
    pub held_anchor: Option<Anchor>,
}

/// An input of the state machine.
pub enum Event {
    /// Time has passed. The driver sends this at least once per heartbeat interval.
    Tick(RaftStatus),
    /// A recent message from a peer, which shows that the peer is alive.
    Frame(Authentic<Message>),
    /// A message that the network may have delayed. It is handled, but does not show that its sender is alive.
    Undated(Authentic<Message>),
    /// The contract was read.
    Chain(ChainView),
    /// The contract cannot be read. Until the next [`Event::Chain`] this node neither stands nor signs, because no
    /// election could finish and each ballot's promise would block a live leader's appends.
    ChainSilent,
    /// The chain was reorganised. The next view counts even if its block number is lower.
    ChainTurned,
    /// A member's host has refused a connection, so that process is gone.
    Refused(Token, Incarnation),
    /// This node's operator asks for an election.
    CallElection,
    /// This node's `elect` transaction was mined, or has failed.
    Elected {
        /// The term it was for.
        term: Term,
        /// Mined without a revert.
        mined: bool,
    },
    /// The `elect` transaction was not sent, because the wallet lacks funds or has reached its daily budget.
    CannotPay(Term),
}

/// An action for the driver to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "carried out at once, never stored"
)]
pub enum Effect {
    /// Send a message to one member, or to all.
    Send {
        /// The recipient, or `None` for all members.
        to: Option<Token>,
        /// The message.
        message: Message,
    },
    /// Send this certificate to the contract.
    Elect(Certificate),
    /// This node has won the first election. Bootstrap the log with these members.
    Bootstrap(Vec<Token>),
    /// Campaign in Raft. This is repeated until the node is Raft's leader.
    Seek,
    /// This node is Raft's leader. Write `TermStart`.
    StartTerm {
        /// The term that this node has won.
        term: Term,
        /// The nodes that signed while they were recovering.
        voted_muted: Vec<Token>,
        /// Those of them whose owners accept a loss of data.
        recovered: Vec<Token>,
    },
    /// The leader has answered this node's JOIN with the vector clock from which the ledger starts. This is emitted for
    /// each answer until the node has caught up.
    Baseline {
        /// The leader that answered.
        leader: Token,
        /// Its clock.
        clock: Clock,
    },
    /// A peer has seen a later state of the contract. Read it now.
    LookAtChain,
    /// Report an event to the operator.
    Notice(Notice),
}

/// What the parts ask of the driver.
pub(crate) struct Outbox {
    pub effects: VecDeque<Effect>,
    /// When transfers and elections take their next step. A part sets it to the present to skip the wait.
    pub act_due: u64,
}

impl Outbox {
    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    pub(crate) fn send(&mut self, to: Token, message: Message) {
        let to = Some(to);
        self.push(Effect::Send { to, message });
    }

    pub(crate) fn broadcast(&mut self, message: Message) {
        self.push(Effect::Send { to: None, message });
    }

    pub(crate) fn notify(&mut self, notice: Notice) {
        self.push(Effect::Notice(notice));
    }

    pub(crate) fn read_chain_if(&mut self, is_due: bool) {
        self.effects.extend(is_due.then_some(Effect::LookAtChain));
    }
}

/// An event that is reported to the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// No heartbeat for the suspicion time.
    Suspected(Token),
    /// No heartbeat for the fail time.
    Failed(Token),
    /// A suspected or failed peer is alive again.
    Alive(Token),
    /// A peer has sent LEAVE.
    Left(Token),
    /// A peer has restarted with a shorter log than it had.
    OlderDisk {
        /// The peer.
        token: Token,
        /// The end of its log before the restart.
        expected: LogPosition,
        /// The end of its log now.
        found: LogPosition,
    },
    /// The leader is gone; an election for this term begins.
    LeaderGone(Term),
    /// This node ranks highest and requests ballots. Reported once per term, and when a voter comes or goes.
    Candidate(Term),
    /// This node cannot pay for its election, so another member has to submit the certificate.
    CannotPay(Term),
    /// This node pays for another candidate's election.
    Pays {
        /// The election's term.
        term: Term,
        /// The candidate.
        candidate: Token,
    },
    /// The contract and the log name this node as leader.
    Leading(Term),
    /// This node has caught up with the leader, and votes, signs and serves reads again.
    Unmuted(Term),
    /// This node has the log that the leader had when it answered the JOIN. It is reported once per boot.
    Synchronized {
        /// The leader that answered.
        leader: Token,
        /// The voters that it named and this node, in ascending order.
        members: Vec<Token>,
    },
    /// An operator's request for an election was accepted.
    ElectionCalled(Term),
    /// An operator's request for an election was refused, or got no answer.
    CallRefused(CallRefusal),
    /// The leader transfers leadership. If it names itself, it asks to be re-elected.
    HandsOver {
        /// The term that would begin.
        term: Term,
        /// The successor.
        to: Token,
    },
    /// Too few voters are up to date, so this node votes using the log on its disk.
    ColdStart(Term),
    /// A cold start that waits for a member with its disk, or for owners.
    Lost(Loss),
    /// This node was elected after a restart with an empty disk. The log is lost or was never bootstrapped, and only an
    /// owner's recovery may create another.
    NoLog(Term),
}

/// Why an election that an operator requested is not held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallRefusal {
    /// This node has restarted and has not caught up yet.
    Muted,
    /// This node is not a voter, or its registration has expired.
    NotAVoter,
    /// An election was forced or won a moment ago, or an earlier request is still pending.
    TooSoon,
    /// The contract cannot be read, so no election could end.
    ChainSilent,
    /// The leader did not hand over in time. It has missed or refused the request.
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

/// A ballot's promise to reject appends from leaders of earlier terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The term that was signed for.
    pub term: Term,
    /// When the promise expires, on this node's monotonic clock.
    pub until_ms: u64,
}
