//! What the state is made of: records of what entries did, and alarms about what they did not do.

use crate::entry::{Body, Entry, MemberKey, Recovery};
use serde::{Deserialize, Serialize};
use std::fmt;
use synod_ledger::{Decision, WrongTrade};
use synod_wire::trade::TradeRefusal;
use synod_wire::{Address, Anchor, BlockRef, Hash, Incarnation, Term, Token};

/// One increment that took effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Log time, unix milliseconds.
    pub timestamp_ms: u64,
    /// The counter after it.
    pub new_value: u64,
    /// Wallet of the leader that took it.
    pub leader: Address,
    /// Where it stands in the log.
    pub index: u64,
    /// By how much.
    pub count: u32,
}

/// An increment that took effect, as its client is told, however often it asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// By how much.
    pub count: u32,
    /// The counter after it.
    pub new_value: u64,
    /// Which operation of the log it was, from 1.
    pub operation_id: u64,
    /// Where it stands in the log.
    pub index: u64,
    /// In whose term.
    pub term: Term,
}

/// What became of one client's increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Added {
    /// It took effect, here and now.
    Now(Written),
    /// It had taken effect before, under the same key.
    Before(Written),
    /// The key was used for another increment, by so much.
    OtherCount(u32),
    /// So many keys are remembered that there is no room for another one: not added.
    NoRoom,
    /// The counter would pass its highest value: not added.
    Full,
}

/// A term as the log knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermRecord {
    /// The contract's term.
    pub term: Term,
    /// Its leader, for ever.
    pub leader: Token,
    /// Which registration.
    pub incarnation: Incarnation,
    /// The `elect` transaction.
    pub tx: Hash,
    /// Its block.
    pub block: u64,
    /// Where the TermStart stands.
    pub index: u64,
    /// As what the contract keeps that place, once there was another election.
    pub anchor: Anchor,
    /// Who voted while muted.
    pub voted_muted: Vec<Token>,
    /// Those of them whose owners accepted that something is lost.
    pub recovered: Vec<Token>,
    /// The log anchor that its entry names as given up, if it names one.
    pub let_go: Option<Anchor>,
    /// When its leader wrote it, unix milliseconds.
    pub time_ms: u64,
    /// The wallet that its first increment named; the term knows no other.
    pub author: Option<Address>,
}

impl TermRecord {
    /// The entry that began it, which may be gone from the log.
    pub fn entry(&self) -> Entry {
        let body = Body::TermStart {
            term: self.term,
            leader: self.leader,
            incarnation: self.incarnation,
            tx: self.tx,
            block: self.block,
            voted_muted: self.voted_muted.clone(),
            recovery: self.let_go.map(|let_go| Recovery {
                by: self.recovered.clone(),
                let_go,
            }),
        };
        Entry {
            time_ms: self.time_ms,
            body,
        }
    }
}

/// The newest `Members` entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersRecord {
    /// Where it was read.
    pub block: BlockRef,
    /// What it hashes to.
    pub roster_hash: Hash,
    /// Ascending by token.
    pub members: Vec<MemberKey>,
    /// Where it stands.
    pub index: u64,
}

/// Why an entry was a no-op, wholly or in part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmKind {
    /// Something stands before Genesis.
    BeforeGenesis,
    /// A log is born once.
    SecondGenesis,
    /// A TermStart of a term below the log's.
    TermWentBack,
    /// A TermStart names another leader than the first of its term.
    SecondLeader,
    /// An increment before any TermStart.
    NoTerm,
    /// An increment by another wallet than the term's.
    ForeignAuthor,
    /// An entry without increments, with too many, or with one by nothing or too much.
    BadIncrement,
    /// A roster of an older block than the one in force.
    RosterWentBack,
    /// A roster that is empty, not ascending, or not the one that its hash names.
    BadRoster,
    /// The counter is at its highest value.
    CounterFull,
    /// A settlement that no honest leader writes: invented, altered, or too early.
    WrongTrade(WrongTrade),
    /// A `Close` of a token that never was listed, or of an incarnation that the log does not know yet.
    ForeignClose,
    /// A member is listed, but its genesis credit would not fit into what was issued; it got none.
    CreditFull,
}

impl AlarmKind {
    /// For counters.
    pub fn name(self) -> &'static str {
        match self {
            Self::BeforeGenesis => "before_genesis",
            Self::SecondGenesis => "second_genesis",
            Self::TermWentBack => "term_went_back",
            Self::SecondLeader => "second_leader",
            Self::NoTerm => "no_term",
            Self::ForeignAuthor => "foreign_author",
            Self::BadIncrement => "bad_increment",
            Self::RosterWentBack => "roster_went_back",
            Self::BadRoster => "bad_roster",
            Self::CounterFull => "counter_full",
            Self::WrongTrade(_) => "wrong_trade",
            Self::ForeignClose => "foreign_close",
            Self::CreditFull => "credit_full",
        }
    }
}

/// An entry that did not fit. Its place and its bytes are the proof: they make a leaf of the tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// Where it stands.
    pub index: u64,
    /// What it wanted to be.
    pub entry: String,
    /// What did not fit.
    pub kind: AlarmKind,
    /// As it stands in the log; nothing of one that has more than 1,024.
    pub bytes: Vec<u8>,
}

/// Longest entry that an alarm keeps. Trades are shorter.
pub const PROOF_LEN_MAX: usize = 1_024;

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            index, entry, kind, ..
        } = self;
        match kind {
            AlarmKind::CreditFull => write!(
                f,
                "entry {index} ({entry}) adds a member whose initial credit would overflow; it received none"
            ),
            AlarmKind::CounterFull => write!(
                f,
                "entry {index} ({entry}) has an increment that would overflow the counter; it was not applied"
            ),
            _ => write!(f, "entry {index} ({entry}) is a no-op: {kind:?}"),
        }
    }
}

/// What applying one entry did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The engine's own entry; the state did not look at it.
    Engine,
    /// The log is born.
    Genesis,
    /// `true`: this is the first of its term and fixes the leader; `false`: a no-op.
    TermStarted(bool),
    /// A roster is in force.
    Members,
    /// What became of each increment of the entry, in its order.
    Incremented(Vec<Added>),
    /// The log has decided this trade, by this entry or an earlier one.
    Settled(Decided),
    /// A settlement that decides nothing, or a `Close` that closes nothing: it is about a session that has ended.
    Void,
    /// An incarnation's messages end here.
    Closed,
    /// A no-op with an alarm.
    Refused(Alarm),
}

/// [`Decision`] as the engine's answer carries it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decided {
    /// The credits moved.
    Settled,
    /// The other side refused, or the balance did not cover it.
    Refused(TradeRefusal),
    /// Its entry came after its expiry.
    Expired,
}

impl From<Decision> for Decided {
    fn from(decision: Decision) -> Self {
        match decision {
            Decision::Settled => Self::Settled,
            Decision::Refused(why) => Self::Refused(why),
            Decision::Expired => Self::Expired,
        }
    }
}
