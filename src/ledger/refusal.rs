//! The reasons for refusing a member's message, and the broadcast's counters.

use std::collections::BTreeMap;
use synod_wire::{Tick, Token};

/// Why a member's message or its content is refused.
///
/// The first three reasons apply before a message is ordered. The others concern its content, which is ignored. The
/// message is still delivered, so that later ones need not wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Refusal {
    /// Its clock names a message that is not known to exist.
    #[error(
        "its vector clock names message {} of token {about} in incarnation {}, but this node is at message {} of incarnation {}",
        .found.sequence, .found.incarnation, .known.sequence, .known.incarnation
    )]
    Implausible {
        /// The member whose entry is implausible.
        about: Token,
        /// What this node has delivered.
        known: Tick,
        /// The entry in the message's clock.
        found: Tick,
    },
    /// A second, different frame or offer under one number.
    #[error("two different messages have the number {0}")]
    Equivocation(u64),
    /// The clock of this node is full.
    #[error("this node's vector clock is full")]
    NoRoom,
    /// An offer's id does not match its message, or an answer is in another member's name.
    #[error("the message claims to be from token {0}")]
    NotItsOwn(Token),
    /// The offer is addressed to its proposer, has no amount, or outlives [`crate::OFFER_TTL_MAX_MS`].
    #[error("invalid offer: it is addressed to its proposer, has no amount, or expires too late")]
    Offer,
    /// The other side never was a member.
    #[error("an offer to token {0}, which never was a member")]
    Unknown(Token),
    /// The offer's signature is not the proposer's.
    #[error("an offer that its proposer did not sign")]
    OfferSignature,
    /// The answer's signature is not the counterparty's.
    #[error("an answer that the counterparty did not sign")]
    AnswerSignature,
    /// The same incarnation gave another answer before.
    #[error("a second, different answer to one offer")]
    SecondAnswer,
    /// Its author has more undecided trades than are kept here.
    #[error("too many undecided trades of token {0}")]
    TooMany(Token),
    /// A retransmission request is empty, too long, or names messages that cannot exist.
    #[error("an invalid request for messages {first} to {last} of token {author}")]
    Range {
        /// The author of the messages.
        author: Token,
        /// The first requested number.
        first: u64,
        /// The last requested number.
        last: u64,
    },
}

impl Refusal {
    /// A short name, for metrics.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Implausible { .. } => "implausible clock",
            Self::Equivocation(_) => "equivocation",
            Self::NoRoom => "clock full",
            Self::NotItsOwn(_) => "not its own",
            Self::Offer => "offer",
            Self::Unknown(_) => "unknown party",
            Self::OfferSignature => "offer signature",
            Self::AnswerSignature => "answer signature",
            Self::SecondAnswer => "second answer",
            Self::TooMany(_) => "too many open trades",
            Self::Range { .. } => "nonsense question",
        }
    }
}

/// The broadcast's counters since this boot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CausalStats {
    /// Messages of others that were delivered, in causal order.
    pub delivered: u64,
    /// Frames that were delivered or held already.
    pub duplicates: u64,
    /// Messages that had to wait.
    pub held: u64,
    /// Messages that were dropped because the hold-back queue was full. The highest numbers go first.
    pub dropped: u64,
    /// Retransmission requests sent.
    pub asked: u64,
    /// Frames retransmitted.
    pub relayed: u64,
    /// Messages of an incarnation that has ended, or beyond its closing.
    pub void: u64,
    /// Gaps that were skipped because no member could fill them.
    pub skipped: u64,
    /// By [`Refusal::label`].
    pub refused: BTreeMap<&'static str, u64>,
}
