//! The log's records of terms and members, and the outcome of applying an entry.

use crate::format::entry::{Entry, MemberKey};
use serde::{Deserialize, Serialize};
use synod_wire::{Address, Anchor, BlockRef, Hash, Incarnation, Term, Token};

/// A term as the log knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermRecord {
    /// The contract's term.
    pub term: Term,
    /// The term's leader.
    pub leader: Token,
    /// The leader's registration.
    pub incarnation: Incarnation,
    /// The `elect` transaction.
    pub tx: Hash,
    /// Its block.
    pub block: u64,
    /// The index of the `TermStart`.
    pub index: u64,
    /// The term mark that the contract stores for this term at the next election.
    pub anchor: Anchor,
    /// The nodes that voted while they were recovering.
    pub voted_muted: Vec<Token>,
    /// Those of them whose owners accepted a loss of data.
    pub recovered: Vec<Token>,
    /// The term mark that its entry names as given up, if it names one.
    pub let_go: Option<Anchor>,
    /// The time of its entry, in Unix milliseconds.
    pub time_ms: u64,
    /// The leader's wallet, once a command has named it ([`crate::Context::set_author`]).
    pub author: Option<Address>,
}

/// The newest `Members` entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersRecord {
    /// The block at which the membership was read.
    pub block: BlockRef,
    /// The hash of the membership.
    pub member_list_hash: Hash,
    /// Ascending by token.
    pub members: Vec<MemberKey>,
    /// The index of the entry.
    pub index: u64,
}

/// Why the log ignored a committed entry. An honest leader writes no such entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Violation {
    /// An entry precedes Genesis.
    BeforeGenesis,
    /// The log already has a Genesis.
    SecondGenesis,
    /// A TermStart has a lower term than the log.
    TermWentBack,
    /// A TermStart names another leader than the first one of its term.
    SecondLeader,
    /// A membership is older than the current one, or restores a replaced session.
    MemberListWentBack,
    /// A membership is empty, is not sorted, or does not match its hash.
    BadMembers,
    /// An entry needs a higher feature level than the cluster has.
    AboveLevel,
}

/// What applying an entry did. `R` is the response of a state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome<R> {
    /// It was a blank entry or a change of Raft's configuration.
    Raft,
    /// The log is bootstrapped.
    Genesis,
    /// `true` if this is the first TermStart of its term. A later one changes nothing.
    TermStarted(bool),
    /// The membership has taken effect.
    Members,
    /// `false` if the cluster already had this feature level or a higher one.
    LevelRaised(bool),
    /// A state machine applied it.
    Applied(R),
    /// The log ignored this entry.
    Rejected(Violation, Entry),
}

impl<R> Outcome<R> {
    /// Converts the response of a state machine.
    pub fn map<T>(self, convert: impl FnOnce(R) -> T) -> Outcome<T> {
        match self {
            Self::Raft => Outcome::Raft,
            Self::Genesis => Outcome::Genesis,
            Self::TermStarted(first) => Outcome::TermStarted(first),
            Self::Members => Outcome::Members,
            Self::LevelRaised(rose) => Outcome::LevelRaised(rose),
            Self::Applied(response) => Outcome::Applied(convert(response)),
            Self::Rejected(violation, entry) => Outcome::Rejected(violation, entry),
        }
    }
}
