//! The messages that members exchange in frames. Their encoding is in `codec.rs`.

use crate::ballot::{Anchor, Ballot, SignedBallot};
use crate::clock::Clock;
use crate::ids::{Incarnation, LogPosition, Term, Token};
use crate::trade::{Answer, Offer, Signature};

/// The most members that a message lists, so that a frame stays under 1,200 bytes.
pub const MEMBERS_MAX: usize = 24;

/// The most signatures that fit in one CERTIFICATE. A longer certificate is sent in parts.
pub const SIGNATURES_MAX: usize = 12;

/// One frame's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Reports that the sender is alive, and its progress in the log.
    Heartbeat(Heartbeat),
    /// Announces a new session, and asks for the leader and the log position to catch up to.
    Join(Join),
    /// Answers a JOIN. Members other than the leader only report their vector clock.
    JoinResponse(JoinResponse),
    /// Announces that the sender is leaving on purpose.
    Leave,
    /// Asks the members of higher rank whether they are alive (Bully algorithm).
    Election {
        /// The proposed term.
        term: Term,
        /// The sender's rank is (position, id).
        position: LogPosition,
    },
    /// Answers an ELECTION: the sender is alive and ranks higher, so the receiver should wait.
    Ok {
        /// The proposed term.
        term: Term,
        /// The sender's rank is (position, id).
        position: LogPosition,
    },
    /// Announces that the sender is the leader, according to both the contract and the log.
    Coordinator {
        /// The term in which the sender was elected.
        term: Term,
        /// The election's block.
        block: u64,
    },
    /// Asks the receiver to sign a ballot.
    BallotRequest {
        /// The ballot to sign. The sender is the candidate.
        ballot: Ballot,
        /// The candidate's position.
        position: LogPosition,
        /// Whether the sender believes that this is a cold start.
        cold_start: Cold,
    },
    /// Grants a vote.
    Ballot {
        /// The signed ballot.
        ballot: Ballot,
        /// EIP-2098 compact.
        signature: [u8; 64],
        /// The capacity in which the signer votes.
        voice: Voice,
    },
    /// Refuses a vote.
    BallotRefused {
        /// The term asked for.
        term: Term,
        /// The reason for the refusal.
        reason: BallotRefusal,
        /// The sender's log position.
        position: LogPosition,
    },
    /// Broadcasts an offer in causal order. The counterparty answers it.
    TradeRequest(TradeRequest),
    /// Broadcasts the answer to an offer in causal order. The leader settles the trade.
    TradeConfirm(TradeConfirm),
    /// Requests missing causal messages. The receiver sends the original frames over the link.
    CausalAsk(CausalRange),
    /// Sent by an author that has discarded the requested messages, so that the receiver stops waiting for them.
    CausalBase {
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The sequence of the first message that the sender still has.
        first: u64,
    },
    /// Asks the current leader to hold an election, at a user's request.
    CallElection {
        /// The proposed term.
        term: Term,
    },
    /// Broadcast by a leader that transfers leadership. Members may vote for the successor although the leader is
    /// alive.
    HandOver {
        /// The proposed term.
        term: Term,
        /// The successor, or the sender itself if it seeks re-election.
        to: Token,
    },
    /// Asks a member with funds to submit the sender's election, because the sender cannot pay for the gas. Receivers
    /// merge the parts of one certificate.
    Certificate {
        /// The signed ballot. The sender is the candidate.
        ballot: Ballot,
        /// 1 to [`SIGNATURES_MAX`] signatures.
        signatures: Vec<SignedBallot>,
    },
}

/// See [`Message::TradeRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TradeRequest {
    /// The sender's vector clock, including this message.
    pub clock: Clock,
    /// The offer. Its id is the sender, incarnation and sequence of this message.
    pub offer: Offer,
    /// The proposer's signature of the offer.
    pub signature: Signature,
}

/// See [`Message::TradeConfirm`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TradeConfirm {
    /// The sender's vector clock, including this message.
    pub clock: Clock,
    /// The offer it answers.
    pub offer: Offer,
    /// The proposer's signature over it.
    pub offered: Signature,
    /// The answer.
    pub answer: Answer,
}

/// A range of one author's causal messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CausalRange {
    /// The author of the messages.
    pub author: Token,
    /// The author's incarnation.
    pub incarnation: Incarnation,
    /// The first sequence requested.
    pub first: u64,
    /// The last sequence requested, inclusive.
    pub last: u64,
}

/// See [`Message::Heartbeat`]. Carries no vector clock: heartbeats take no part in causal order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender's role. It reports leader only while its quorum lease holds.
    pub role: Role,
    /// Whether the sender cannot vote, because it is catching up after a restart or its disk is full.
    pub muted: bool,
    /// Newest term the sender knows (contract or log).
    pub term: Term,
    /// Last durable log id.
    pub position: LogPosition,
    /// Committed index.
    pub committed: u64,
    /// The sender's applied index and the Merkle root at that index.
    pub applied: Anchor,
    /// Where its API listens, `host:port`.
    pub http: String,
    /// Members that should also use their link to the sender, because their datagrams do not arrive or the sender wants
    /// confirmation over the link. At most [`MEMBERS_MAX`].
    pub unheard: Vec<Token>,
}

/// A node's current role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower = 0,
    /// Collects ballots, or waits for Raft to elect it.
    Candidate,
    /// Has committed its `TermStart` entry and holds a valid lease.
    Leader,
}

/// See [`Message::Join`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// A random value that the response repeats, so that an old response cannot be replayed.
    pub nonce: [u8; 16],
    /// Where the sender's API listens.
    pub http: String,
    /// The log position on the sender's disk at boot. A member that has seen a later one reports a rollback.
    pub held: LogPosition,
}

/// See [`Message::JoinResponse`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinResponse {
    /// The nonce of the JOIN.
    pub nonce: [u8; 16],
    /// The leader's term, whose `TermStart` is committed. Other members send 0, and only their `clock` counts.
    pub term: Term,
    /// The leader's position when it saw the new incarnation. The joining node may vote once it has applied this.
    pub position: LogPosition,
    /// The log's voters.
    pub members: Vec<Token>,
    /// The sender's vector clock.
    pub clock: Clock,
}

/// Whether a ballot request is for a cold start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cold {
    /// A normal election. Enough members have caught up, and only they vote.
    No = 0,
    /// A cold start. Recovering voters may sign too.
    Yes,
    /// A cold start in which the candidate's log may lack entries. A member signs only if its owner accepts that.
    ByOwner,
}

/// The capacity in which a member votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Voice {
    /// A full member.
    Full = 0,
    /// A recovering member in a cold start, which votes using the log on its disk.
    Disk,
    /// A recovering member whose owner accepts the risk: its disk was lost, or the candidate's log may lack entries.
    Owner,
    /// As `Disk`, but damage may have cost its log entries. It is sent from feature level 6 on.
    Damaged,
}

/// Why a ballot was not signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BallotRefusal {
    /// The voter believes that the leader is alive.
    LeaderLives,
    /// The voter is recovering and this is not a cold start, or it cannot write to its disk.
    Muted,
    /// The voter's log is ahead of the candidate's.
    Behind,
    /// The ballot is not for the next term.
    Term,
    /// The deadline has passed or is too far ahead of the voter's newest block, or the voter cannot read the chain.
    Deadline,
    /// The candidate is not eligible, the voter does not know the ballot's term mark, or the voter may not vote.
    NotACandidate,
}

/// The message type, as encoded in a frame's header and named in metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// HEARTBEAT
    Heartbeat = 1,
    /// JOIN
    Join = 2,
    /// JOIN_RESPONSE
    JoinResponse = 3,
    /// LEAVE
    Leave = 4,
    /// ELECTION
    Election = 5,
    /// OK
    Ok = 6,
    /// COORDINATOR
    Coordinator = 7,
    /// BALLOT_REQUEST
    BallotRequest = 8,
    /// BALLOT
    Ballot = 9,
    /// BALLOT_REFUSED
    BallotRefused = 10,
    /// TRADE_REQUEST
    TradeRequest = 11,
    /// TRADE_CONFIRM
    TradeConfirm = 12,
    /// CAUSAL_ASK
    CausalAsk = 13,
    /// CALL_ELECTION
    CallElection = 14,
    /// HAND_OVER
    HandOver = 15,
    /// CERTIFICATE
    Certificate = 16,
    /// CAUSAL_BASE
    CausalBase = 17,
}

impl Kind {
    /// Every kind, ascending.
    pub const ALL: [Self; 17] = [
        Self::Heartbeat,
        Self::Join,
        Self::JoinResponse,
        Self::Leave,
        Self::Election,
        Self::Ok,
        Self::Coordinator,
        Self::BallotRequest,
        Self::Ballot,
        Self::BallotRefused,
        Self::TradeRequest,
        Self::TradeConfirm,
        Self::CausalAsk,
        Self::CallElection,
        Self::HandOver,
        Self::Certificate,
        Self::CausalBase,
    ];

    /// The kind with this number on the wire.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }

    /// The name for display, such as `JOIN_RESPONSE`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Heartbeat => "HEARTBEAT",
            Self::Join => "JOIN",
            Self::JoinResponse => "JOIN_RESPONSE",
            Self::Leave => "LEAVE",
            Self::Election => "ELECTION",
            Self::Ok => "OK",
            Self::Coordinator => "COORDINATOR",
            Self::BallotRequest => "BALLOT_REQUEST",
            Self::Ballot => "BALLOT",
            Self::BallotRefused => "BALLOT_REFUSED",
            Self::TradeRequest => "TRADE_REQUEST",
            Self::TradeConfirm => "TRADE_CONFIRM",
            Self::CausalAsk => "CAUSAL_ASK",
            Self::CallElection => "CALL_ELECTION",
            Self::HandOver => "HAND_OVER",
            Self::Certificate => "CERTIFICATE",
            Self::CausalBase => "CAUSAL_BASE",
        }
    }
}

impl Message {
    /// The message type.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Heartbeat(_) => Kind::Heartbeat,
            Self::Join(_) => Kind::Join,
            Self::JoinResponse(_) => Kind::JoinResponse,
            Self::Leave => Kind::Leave,
            Self::Election { .. } => Kind::Election,
            Self::Ok { .. } => Kind::Ok,
            Self::Coordinator { .. } => Kind::Coordinator,
            Self::BallotRequest { .. } => Kind::BallotRequest,
            Self::Ballot { .. } => Kind::Ballot,
            Self::BallotRefused { .. } => Kind::BallotRefused,
            Self::TradeRequest(_) => Kind::TradeRequest,
            Self::TradeConfirm(_) => Kind::TradeConfirm,
            Self::CausalAsk(_) => Kind::CausalAsk,
            Self::CallElection { .. } => Kind::CallElection,
            Self::HandOver { .. } => Kind::HandOver,
            Self::Certificate { .. } => Kind::Certificate,
            Self::CausalBase { .. } => Kind::CausalBase,
        }
    }
}

impl Message {
    /// The clock of a causal message.
    pub fn clock(&self) -> Option<&Clock> {
        match self {
            Self::TradeRequest(t) => Some(&t.clock),
            Self::TradeConfirm(t) => Some(&t.clock),
            Self::Heartbeat(_)
            | Self::Join(_)
            | Self::JoinResponse(_)
            | Self::Leave
            | Self::Election { .. }
            | Self::Ok { .. }
            | Self::Coordinator { .. }
            | Self::BallotRequest { .. }
            | Self::Ballot { .. }
            | Self::BallotRefused { .. }
            | Self::CausalAsk(_)
            | Self::CausalBase { .. }
            | Self::CallElection { .. }
            | Self::HandOver { .. }
            | Self::Certificate { .. } => None,
        }
    }
}
