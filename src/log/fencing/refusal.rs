//! The reasons for refusing a request from a peer.

use super::{CLOCK_AHEAD_MAX_MS, Peer, RequestKind, RosterAt};
use crate::format::rpc::Response;
use synod_wire::{Hash, Incarnation, Term, Token};

/// Characters of a refusal that are sent to the peer.
const WHY_LEN_MAX: usize = 300;

/// Why a request does not reach Raft.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Not the bytes of a request, or one that no honest node sends.
    #[error("malformed request, or another protocol version: {0}")]
    Malformed(String),
    /// The link belongs to an older (or unknown) registration.
    #[error("token {} sent incarnation {}, but the current one is {known:?}; the older session is fenced", .peer.token, .peer.incarnation)]
    StaleIncarnation {
        /// Who.
        peer: Peer,
        /// What we know.
        known: Option<Incarnation>,
    },
    /// Another log.
    #[error(
        "token {from} has a log from another bootstrap of the cluster: expected log {own}, found {found}"
    )]
    ForeignLog {
        /// Ours.
        own: Hash,
        /// Theirs.
        found: Hash,
        /// Who.
        from: Token,
    },
    /// We know a later term.
    #[error(
        "deposed: the request is for term {found}, but term {term} has begun (seen up to block {block})"
    )]
    Deposed {
        /// The term we know.
        term: Term,
        /// The newest block we saw.
        block: u64,
        /// The term they named.
        found: Term,
    },
    /// They know a later term; we look at once.
    #[error(
        "the request is for term {found}, but this node has seen only term {known}; it is reading the chain, so retry"
    )]
    Behind {
        /// The term we know.
        known: Term,
        /// The term they named.
        found: Term,
    },
    /// The term names somebody else, or nobody.
    #[error("the leader of term {term} is {leader:?}, not token {from}")]
    NotElected {
        /// The term.
        term: Term,
        /// Whom it names.
        leader: Option<Token>,
        /// Who asked.
        from: Token,
    },
    /// Our ballot for a later term still binds us.
    #[error(
        "this node signed a ballot for term {promised}, and rejects term {found} until that election is decided"
    )]
    Resting {
        /// The term we signed for.
        promised: Term,
        /// The term they named.
        found: Term,
    },
    /// We restarted and may not vote yet.
    #[error("this node is recovering after a restart; it accepts entries but cannot vote yet")]
    Muted,
    /// A roster that our own view of the chain has not shown.
    #[error("this node cannot confirm membership {} at block {}; it is reading the chain, so retry", .0.roster, .0.block)]
    Unconfirmed(RosterAt),
    /// A voter set of Raft that our own view of the chain does not bear out.
    #[error("the voter set in entry {index} {} token {token}, {}; this node is reading the chain, so retry",
        if *.named { "names" } else { "leaves out" },
        if *.named { "which is a member neither on the chain nor in the log" } else { "which is a voter on the chain" })]
    UnconfirmedVoters {
        /// Where it stands.
        index: u64,
        /// Whom it names or leaves out.
        token: Token,
        /// True: it names somebody unknown; false: it leaves out somebody who counts.
        named: bool,
    },
    /// Entries from the future.
    #[error(
        "an entry is {ahead_ms} ms ahead of this node's clock, and the limit is {CLOCK_AHEAD_MAX_MS} ms; check both clocks"
    )]
    ClockAhead {
        /// How far.
        ahead_ms: u64,
    },
    /// Always refused: only the contract changes the leader.
    #[error("{0:?} is not supported: the contract decides which node leads")]
    Unsupported(RequestKind),
    /// Other content under an id that we hold: one of the two logs is not the log.
    #[error(
        "entry {index} from token {from} has the same id as this node's but different content: one disk was rolled back or forged"
    )]
    Diverged {
        /// Where.
        index: u64,
        /// Who sent it.
        from: Token,
    },
    /// A snapshot that too few members know.
    #[error(
        "the snapshot at entry {index} is confirmed by {same} of {others} other members, and needs more than half. Start the missing members, or remove one that is gone for good with synod contract deactivate. If most disks are lost, restart the leader and see synod recover"
    )]
    Unvouched {
        /// Its last entry.
        index: u64,
        /// Who said the same, the sender included.
        same: usize,
        /// Seated members but us.
        others: usize,
    },
    /// It would cut what is committed.
    #[error("token {from} tried to truncate entry {index}, but entry {committed} is committed")]
    BelowCommit {
        /// Where.
        index: u64,
        /// What is committed.
        committed: u64,
        /// Who asked.
        from: Token,
    },
    /// A client's request reached the wrong node, or came at the wrong time. Nothing was done.
    #[error("nothing was done: {0}")]
    NotDone(String),
    /// The outcome of a client's request is unknown.
    #[error("{0}")]
    Unknown(String),
    /// We stopped.
    #[error("Raft has stopped on this node: {0}")]
    Stopped(String),
}

impl Refusal {
    /// A short name, for metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Malformed(_) => "malformed",
            Self::StaleIncarnation { .. } => "stale_incarnation",
            Self::ForeignLog { .. } => "foreign_log",
            Self::Deposed { .. } => "deposed",
            Self::Behind { .. } => "behind",
            Self::NotElected { .. } => "not_elected",
            Self::Resting { .. } => "resting",
            Self::Muted => "muted",
            Self::Unconfirmed(_) => "unconfirmed",
            Self::UnconfirmedVoters { .. } => "unconfirmed_voters",
            Self::ClockAhead { .. } => "clock_ahead",
            Self::Unsupported(_) => "unsupported",
            Self::Diverged { .. } => "diverged",
            Self::Unvouched { .. } => "unvouched",
            Self::BelowCommit { .. } => "below_commit",
            Self::NotDone(_) => "not_done",
            Self::Unknown(_) => "unknown",
            Self::Stopped(_) => "stopped",
        }
    }
}

impl From<&Refusal> for Response {
    fn from(refusal: &Refusal) -> Self {
        let deposed = match refusal {
            Refusal::Deposed { term, block, .. } => Some((*term, *block)),
            _ => None,
        };
        let reason = refusal.reason().to_owned();
        let why = refusal.to_string().chars().take(WHY_LEN_MAX).collect();
        Self::Refused {
            reason,
            why,
            deposed,
        }
    }
}
