//! The reasons for refusing a request from a peer.

use super::{CLOCK_AHEAD_MAX_MS, MemberListAt, Peer, RequestKind};
use crate::format::rpc::Response;
use synod_wire::{Hash, Incarnation, Term, Token};

/// Characters of a refusal that are sent to the peer.
const WHY_LEN_MAX: usize = 300;

/// Why a request does not reach Raft.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The request cannot be decoded, or no honest node would send it.
    #[error("malformed request, or another protocol version: {0}")]
    Malformed(String),
    /// The link belongs to an older (or unknown) registration.
    #[error("token {} sent incarnation {}, but the current one is {known:?}; the older session is fenced", .peer.token, .peer.incarnation)]
    StaleIncarnation {
        /// The sender.
        peer: Peer,
        /// The current incarnation of its token.
        known: Option<Incarnation>,
    },
    /// The sender has a different log.
    #[error(
        "token {from} has a log from another bootstrap of the cluster: expected log {own}, found {found}"
    )]
    ForeignLog {
        /// This node's log id.
        own: Hash,
        /// The sender's log id.
        found: Hash,
        /// The sender.
        from: Token,
    },
    /// This node knows a later term.
    #[error(
        "deposed: the request is for term {found}, but term {term} has begun (seen up to block {block})"
    )]
    Deposed {
        /// This node's term.
        term: Term,
        /// The newest block that this node has seen.
        block: u64,
        /// The request's term.
        found: Term,
    },
    /// The sender knows a later term. This node polls the chain at once.
    #[error(
        "the request is for term {found}, but this node has seen only term {known}; it is reading the chain, so retry"
    )]
    Behind {
        /// This node's term.
        known: Term,
        /// The request's term.
        found: Term,
    },
    /// The sender is not the leader of the term.
    #[error("the leader of term {term} is {leader:?}, not token {from}")]
    NotElected {
        /// The term.
        term: Term,
        /// Its leader, if it has one.
        leader: Option<Token>,
        /// The sender.
        from: Token,
    },
    /// This node's ballot for a later term still binds it.
    #[error(
        "this node signed a ballot for term {promised}, and rejects term {found} until that election is decided"
    )]
    Resting {
        /// The ballot's term.
        promised: Term,
        /// The request's term.
        found: Term,
    },
    /// This node has restarted and may not vote yet.
    #[error("this node is recovering after a restart; it accepts entries but cannot vote yet")]
    Muted,
    /// This node has not seen the membership on the chain.
    #[error("this node cannot confirm membership {} at block {}; it is reading the chain, so retry", .0.member_list, .0.block)]
    Unconfirmed(MemberListAt),
    /// This node's view of the chain does not confirm a Raft voter set.
    #[error("the voter set in entry {index} {} token {token}, {}; this node is reading the chain, so retry",
        if *.named { "names" } else { "leaves out" },
        if *.named { "which is a member neither on the chain nor in the log" } else { "which is a voter on the chain" })]
    UnconfirmedVoters {
        /// The index of the entry.
        index: u64,
        /// The token that the set adds or leaves out.
        token: Token,
        /// `true` if the set names a non-member, `false` if it leaves out a voter.
        named: bool,
    },
    /// An entry's time is too far in the future.
    #[error(
        "an entry is {ahead_ms} ms ahead of this node's clock, and the limit is {CLOCK_AHEAD_MAX_MS} ms; check both clocks"
    )]
    ClockAhead {
        /// How far it is ahead of this node's clock.
        ahead_ms: u64,
    },
    /// Always refused: only the contract changes the leader.
    #[error("{0:?} is not supported: the contract decides which node leads")]
    Unsupported(RequestKind),
    /// An entry has the id of a stored entry but different content, so one of the two logs has forked.
    #[error(
        "entry {index} from token {from} has the same id as this node's but different content: one disk was rolled back or forged"
    )]
    Diverged {
        /// The index of the entry.
        index: u64,
        /// The sender.
        from: Token,
    },
    /// Too few members have confirmed a snapshot.
    #[error(
        "the snapshot at entry {index} is confirmed by {same} of {others} other members, and needs more than half. Start the missing members, or remove one that is gone for good with synod contract deactivate. If all are up to date, run etcdctl defrag. If most disks are lost, restart the leader and see synod recover"
    )]
    Unvouched {
        /// Its last entry.
        index: u64,
        /// The number of voters that confirmed it, including the sender.
        same: usize,
        /// The number of voters other than this node.
        others: usize,
    },
    /// The request would truncate committed entries.
    #[error("token {from} tried to truncate entry {index}, but entry {committed} is committed")]
    BelowCommit {
        /// The first entry that it would truncate.
        index: u64,
        /// This node's commit index.
        committed: u64,
        /// The sender.
        from: Token,
    },
    /// A client's request reached the wrong node, or came at the wrong time. Nothing was done.
    #[error("nothing was done: {0}")]
    NotDone(String),
    /// The outcome of a client's request is unknown.
    #[error("{0}")]
    Unknown(String),
    /// Raft has stopped on this node.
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
