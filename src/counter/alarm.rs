//! Alarms: records of committed entries that were invalid. They are part of the replicated state.

use serde::{Deserialize, Serialize};
use std::fmt;
use synod_ledger::WrongTrade;
use synod_log::{Entry, Violation};

/// The name of each entry tag.
const ENTRY_NAMES: [&str; 6] = [
    "Genesis",
    "TermStart",
    "Members",
    "Increment",
    "Settle",
    "Close",
];

/// Why an entry was a no-op, wholly or in part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmKind {
    /// An entry precedes Genesis.
    BeforeGenesis,
    /// The log already has a Genesis.
    SecondGenesis,
    /// A TermStart of a term below the log's.
    TermWentBack,
    /// A TermStart names another leader than the first of its term.
    SecondLeader,
    /// An increment before any TermStart.
    NoTerm,
    /// An increment by another wallet than the term's.
    ForeignAuthor,
    /// An entry has no increments or too many, or one of them adds zero or too much.
    BadIncrement,
    /// A membership is from an older block than the current one.
    MemberListWentBack,
    /// A membership is empty, is not sorted, or does not match its hash.
    BadMembers,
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
    /// `None` for a violation that is newer than this enum, which is part of the snapshot format.
    pub(crate) fn of(violation: Violation) -> Option<Self> {
        match violation {
            Violation::BeforeGenesis => Some(Self::BeforeGenesis),
            Violation::SecondGenesis => Some(Self::SecondGenesis),
            Violation::TermWentBack => Some(Self::TermWentBack),
            Violation::SecondLeader => Some(Self::SecondLeader),
            Violation::MemberListWentBack => Some(Self::MemberListWentBack),
            Violation::BadMembers => Some(Self::BadMembers),
            _ => None,
        }
    }

    /// A short name, for metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::BeforeGenesis => "before_genesis",
            Self::SecondGenesis => "second_genesis",
            Self::TermWentBack => "term_went_back",
            Self::SecondLeader => "second_leader",
            Self::NoTerm => "no_term",
            Self::ForeignAuthor => "foreign_author",
            Self::BadIncrement => "bad_increment",
            Self::MemberListWentBack => "roster_went_back",
            Self::BadMembers => "bad_roster",
            Self::CounterFull => "counter_full",
            Self::WrongTrade(_) => "wrong_trade",
            Self::ForeignClose => "foreign_close",
            Self::CreditFull => "credit_full",
        }
    }
}

/// An invalid entry. At feature level 1, its index and its bytes make its Merkle leaf.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// Its log index.
    pub index: u64,
    /// The kind of entry.
    pub entry: String,
    /// Why it was invalid.
    pub kind: AlarmKind,
    /// The encoded entry. It is empty if the entry has more than 1,024 bytes.
    pub bytes: Vec<u8>,
}

/// Longest entry that an alarm keeps. A single trade is shorter, but a batch may not be.
const PROOF_LEN_MAX: usize = 1_024;

impl Alarm {
    pub(crate) fn new(index: u64, entry: &Entry, kind: AlarmKind) -> Self {
        // After an overflow the rest of the entry takes effect, so its bytes prove no fault.
        let is_overflow = matches!(kind, AlarmKind::CounterFull | AlarmKind::CreditFull);
        let proof =
            Some(entry.as_bytes()).filter(|bytes| !is_overflow && bytes.len() <= PROOF_LEN_MAX);
        let name = ENTRY_NAMES.get(usize::from(entry.tag()));
        Self {
            index,
            entry: (*name.unwrap_or(&"Batch")).to_owned(),
            kind,
            bytes: proof.unwrap_or_default().to_vec(),
        }
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} ({}) ", self.index, self.entry)?;
        match self.kind {
            AlarmKind::CreditFull => {
                f.write_str("adds a member whose initial credit would overflow; it received none")
            }
            AlarmKind::CounterFull => {
                f.write_str("has an increment that would overflow the counter; it was not applied")
            }
            kind => write!(f, "is a no-op: {}", kind.name()),
        }
    }
}
