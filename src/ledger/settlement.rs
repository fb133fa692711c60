//! Settlement: the replicated accounts, and the log entries that change them. Only this part moves credits.

mod accounts;
mod history;
mod search;
mod signatures;
mod signed;

pub use accounts::Accounts;
pub use history::{Archived, Window};
pub use search::{Query, Search};
pub(crate) use signed::Signed;

use crate::OFFER_TTL_MAX_MS;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use synod_wire::trade::{Answer, Offer, Signature, TradeRefusal};
use synod_wire::{Hash, Incarnation, SessionPublic, Wh};

/// The content of a `Settle` entry: an offer and, unless it expired without one, its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    /// The offer.
    #[serde(deserialize_with = "level_1_offer")]
    pub offer: Offer,
    /// The proposer's signature.
    pub offered: Signature,
    /// The counterparty's answer, or `None` if there was none in time.
    pub answer: Option<Answer>,
}

/// The offer of a `Settle` entry. Release 0.1.0 cannot decode one with a wider note or price, so no node may.
fn level_1_offer<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Offer, D::Error> {
    let offer = Offer::deserialize(deserializer)?;
    match offer.terms.fits_level_1() {
        true => Ok(offer),
        false => Err(D::Error::custom(
            "the note or the price needs a later feature level",
        )),
    }
}

/// The tolerated clock skew, which followers also allow the log's clock. If a proposer is ahead by less, its longest
/// offers wait until they may be answered.
const CLOCKS_APART_MAX_MS: u64 = 60_000;

impl Settlement {
    /// Whether an honest leader may write it at `now_ms`, in Unix milliseconds. An answered offer must not outlive
    /// [`OFFER_TTL_MAX_MS`]. An unanswered one must have expired, or expire so late that its proposer's clock is wrong.
    /// That still holds a moment later, when the entry gets its timestamp.
    pub fn is_due(&self, now_ms: u64) -> bool {
        is_due(self.offer.expires_ms, self.answer.is_some(), now_ms)
    }
}

/// [`Settlement::is_due`] for either format.
pub(crate) fn is_due(expires_ms: u64, is_answered: bool, now_ms: u64) -> bool {
    let longest = now_ms.saturating_add(OFFER_TTL_MAX_MS);
    match is_answered {
        true => expires_ms <= longest,
        false => now_ms > expires_ms || expires_ms > longest.saturating_add(CLOCKS_APART_MAX_MS),
    }
}

/// How a trade ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Decision {
    /// The credits moved.
    Settled,
    /// The other side refused, or the balance did not cover it here.
    Refused(TradeRefusal),
    /// Its entry came after its expiry, or the expiry was too far ahead for the offer to be answered.
    Expired,
}

impl Decision {
    /// `settled`, `refused`, `expired`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Settled => "settled",
            Self::Refused(_) => "refused",
            Self::Expired => "expired",
        }
    }
}

/// A trade that the log has decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TradeRecord {
    /// What was offered.
    pub offer: Offer,
    /// How it ended.
    pub decision: Decision,
    /// The log index of its entry.
    pub index: u64,
    /// The Merkle root at that index, against which the entry can be proven.
    pub root: Hash,
    /// Log time of the entry, unix milliseconds.
    pub time_ms: u64,
    /// The payer's balance after it.
    pub payer_after: Wh,
    /// The payee's balance after it.
    pub payee_after: Wh,
}

/// What applying a settlement would do, or did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judgement {
    /// Decided, now or by an earlier entry.
    Decided(Decision),
    /// Nothing happened. A signature is of an incarnation that has ended or of a member that has left, or the trade was
    /// decided so long ago that its record has left the memory.
    Void,
    /// No honest leader writes this; nothing happened.
    Wrong(WrongTrade),
}

/// Why a settlement is a fault of its author.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WrongTrade {
    /// It is addressed to its proposer, has no amount, or was answered although it outlives [`OFFER_TTL_MAX_MS`].
    Offer,
    /// A side never was a member, or is of an incarnation that the log does not know yet.
    Party,
    /// The offer's signature is not the proposer's.
    OfferSignature,
    /// The answer's signature is not the counterparty's.
    AnswerSignature,
    /// No answer, and the offer has not expired.
    Unanswered,
}

/// One member's session as the log knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The member's registration.
    pub incarnation: Incarnation,
    /// The key that signs for the member.
    pub key: SessionPublic,
}
