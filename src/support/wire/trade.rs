//! Signed trades: the proposer signs an offer, and the counterparty signs an answer. Amounts are in `amount.rs`, and
//! the optional terms in `terms.rs`.

pub(crate) mod batch;

use crate::bytes::{BadBytes, Reader, Writer};
use crate::ids::{ClusterId, Incarnation, Token};
use crate::key::{SessionKey, SessionPublic};
use crate::terms::{LINE_LEN_MAX, Terms};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;

pub use crate::amount::{BadAmount, WH_PER_CREDIT, Wh};

/// The unique id of a trade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TradeId {
    /// The member that made the offer.
    pub proposer: Token,
    /// The proposer's incarnation.
    pub incarnation: Incarnation,
    /// The number of its TRADE_REQUEST. In a batch it is that number or a higher one.
    pub sequence: u64,
}

/// `proposer-incarnation-sequence`.
impl fmt::Display for TradeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            proposer,
            incarnation,
            sequence,
        } = self;
        write!(f, "{proposer}-{incarnation}-{sequence}")
    }
}

/// The text is not a trade id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found:?} is not a trade id; a trade id looks like 1-1-3")]
pub struct BadTradeId {
    /// The first 40 characters of the input.
    pub found: String,
}

impl FromStr for TradeId {
    type Err = BadTradeId;

    /// Parses the displayed form. The numbers may contain only digits.
    fn from_str(text: &str) -> Result<Self, BadTradeId> {
        let number = |part: &str| {
            let digits = part.bytes().all(|b| b.is_ascii_digit());
            part.parse::<u64>().ok().filter(|_| digits)
        };
        let numbers: Option<Vec<u64>> = text.split('-').map(number).collect();
        match numbers.as_deref() {
            Some([proposer, incarnation, sequence]) => Ok(Self {
                proposer: Token(*proposer),
                incarnation: Incarnation(*incarnation),
                sequence: *sequence,
            }),
            _ => Err(BadTradeId {
                found: text.chars().take(40).collect(),
            }),
        }
    }
}

/// The direction of a trade, from the proposer's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Side {
    /// Credits move from the proposer to the counterparty.
    Sell = 0,
    /// Credits move from the counterparty to the proposer.
    Buy = 1,
}

impl Side {
    /// `SELL` or `BUY`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sell => "SELL",
            Self::Buy => "BUY",
        }
    }
}

/// What the proposer signs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Its id.
    pub id: TradeId,
    /// The direction of the trade.
    pub side: Side,
    /// The counterparty.
    pub with: Token,
    /// The energy to transfer.
    pub amount: Wh,
    /// Log time in Unix milliseconds. The offer expires with the first entry that has a later log time.
    pub expires_ms: u64,
    /// The incarnation and sequence of the request's first offer, if this one repeats it under a new id. The log
    /// decides a request only once, however often an old disk brings it back.
    pub first: Option<(Incarnation, u64)>,
    /// The price, note and idempotency key.
    pub terms: Terms,
}

/// Why an offer is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadOffer {
    /// The proposer is also the counterparty.
    #[error("Cannot trade with yourself")]
    SelfTrade,
    /// The amount is zero.
    #[error("the amount must be positive")]
    Zero,
    /// `first` does not name an earlier incarnation.
    #[error("only a later incarnation can repeat a trade request")]
    First,
}

impl Offer {
    /// The size of the longest offer as it is signed. An offer without a note has 82 bytes.
    pub const LEN_MAX: usize = 89 + LINE_LEN_MAX;

    /// The member that gives the credits.
    pub fn payer(&self) -> Token {
        match self.side {
            Side::Sell => self.id.proposer,
            Side::Buy => self.with,
        }
    }

    /// The member that receives the credits.
    pub fn payee(&self) -> Token {
        match self.side {
            Side::Sell => self.with,
            Side::Buy => self.id.proposer,
        }
    }

    /// The member that may give this reply: the proposer for a cancellation, and otherwise the counterparty.
    pub fn speaker(&self, reply: Reply) -> Token {
        match reply {
            Reply::Refused(TradeRefusal::Cancelled) => self.id.proposer,
            Reply::Accepted | Reply::Refused(_) => self.with,
        }
    }

    /// Checks the rules that do not depend on balances.
    pub fn check(&self) -> Result<(), BadOffer> {
        if self.id.proposer == self.with {
            return Err(BadOffer::SelfTrade);
        }
        if self.amount == Wh(0) {
            return Err(BadOffer::Zero);
        }
        if self
            .first
            .is_some_and(|(incarnation, _)| incarnation >= self.id.incarnation)
        {
            return Err(BadOffer::First);
        }
        Ok(())
    }

    /// The id under which this trade request was first offered.
    pub fn order(&self) -> TradeId {
        self.first
            .map_or(self.id, |(incarnation, sequence)| TradeId {
                incarnation,
                sequence,
                ..self.id
            })
    }

    /// Whether both offers come from the same trade request: they share a proposer, and a first id or idempotency key.
    pub fn is_order_of(&self, other: &Self) -> bool {
        let named = self.terms.name.is_some() && self.terms.name == other.terms.name;
        self.id.proposer == other.id.proposer && (named || self.order() == other.order())
    }

    /// Signs the offer with the proposer's session key.
    pub fn sign(&self, cluster: ClusterId, key: &SessionKey) -> Signature {
        Signature(key.sign(&self.digest(cluster)))
    }

    /// Whether this key signed the offer for this cluster.
    pub fn verify(&self, cluster: ClusterId, key: &SessionPublic, signature: &Signature) -> bool {
        key.verify(&self.digest(cluster), &signature.0)
    }

    /// The digest that the proposer signs.
    pub fn digest(&self, cluster: ClusterId) -> [u8; 32] {
        let text = self.write(Writer::new().fixed(&cluster.0.0)).done();
        Sha256::new()
            .chain_update(b"synod/offer/v2\0")
            .chain_update(text)
            .finalize()
            .into()
    }

    pub(crate) fn write(&self, w: Writer) -> Writer {
        // Sequences start at 1, so zeros can stand for `None`.
        let (incarnation, sequence) = self.first.unwrap_or_default();
        let w = w
            .u64(self.id.proposer.0)
            .u64(self.id.incarnation.0)
            .u64(self.id.sequence)
            .u8(self.side as u8)
            .u64(self.with.0)
            .u64(self.amount.0)
            .u64(self.expires_ms)
            .u64(incarnation.0)
            .u64(sequence);
        self.terms.write(w)
    }

    /// Reads an offer whose terms fit feature level 1.
    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let id = TradeId {
            proposer: Token(r.u64("proposer")?),
            incarnation: Incarnation(r.u64("proposer's incarnation")?),
            sequence: r.u64("trade sequence")?,
        };
        let side = match r.u8("side")? {
            0 => Side::Sell,
            1 => Side::Buy,
            found => {
                return Err(BadBytes::Value {
                    field: "side",
                    found: found.into(),
                });
            }
        };
        Ok(Self {
            id,
            side,
            with: Token(r.u64("with")?),
            amount: Wh(r.u64("amount")?),
            expires_ms: r.u64("expiry")?,
            first: match (r.u64("first incarnation")?, r.u64("first sequence")?) {
                (0, 0) => None,
                (found, 0) => {
                    return Err(BadBytes::Value {
                        field: "first sequence",
                        found,
                    });
                }
                (incarnation, sequence) => Some((Incarnation(incarnation), sequence)),
            },
            terms: Terms::read(r)?,
        })
    }
}

/// Why an offer was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TradeRefusal {
    /// The payer's balance, less what it has reserved, does not cover it.
    InsufficientCredits = 0,
    /// The payee's balance would overflow.
    TooMuch = 1,
    /// The counterparty has too many open trades.
    Busy = 2,
    /// The log has already decided this trade request under another id.
    Again = 3,
    /// The counterparty's owner declined.
    Declined = 4,
    /// The proposer withdrew the offer. The proposer signs this reply, not the counterparty.
    Cancelled = 5,
}

impl TradeRefusal {
    /// The reason as shown to users.
    pub fn reason(self) -> &'static str {
        match self {
            Self::InsufficientCredits => "Insufficient credits",
            Self::TooMuch => "Balance too large",
            Self::Busy => "Too many open trades",
            Self::Again => "Decided before",
            Self::Declined => "Declined",
            Self::Cancelled => "Cancelled",
        }
    }
}

/// The decision on an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The counterparty accepts.
    Accepted,
    /// The offer is refused or cancelled.
    Refused(TradeRefusal),
}

/// A signed reply to an offer, from the counterparty or, for a cancellation, from the proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The signer's incarnation.
    pub incarnation: Incarnation,
    /// The decision.
    pub reply: Reply,
    /// Covers the offer, the incarnation and the reply.
    pub signature: Signature,
}

impl Answer {
    /// Signs a reply with the session key of [`Offer::speaker`].
    pub fn sign(
        cluster: ClusterId,
        key: &SessionKey,
        offer: &Offer,
        incarnation: Incarnation,
        reply: Reply,
    ) -> Self {
        let digest = answer_digest(cluster, offer, incarnation, reply);
        Self {
            incarnation,
            reply,
            signature: Signature(key.sign(&digest)),
        }
    }

    /// Whether this key signed this answer to the offer.
    pub fn verify(&self, cluster: ClusterId, key: &SessionPublic, offer: &Offer) -> bool {
        key.verify(&self.digest(cluster, offer), &self.signature.0)
    }

    /// The digest that [`Offer::speaker`] signs.
    pub fn digest(&self, cluster: ClusterId, offer: &Offer) -> [u8; 32] {
        answer_digest(cluster, offer, self.incarnation, self.reply)
    }

    pub(crate) fn write(&self, w: Writer) -> Writer {
        w.u64(self.incarnation.0)
            .u8(reply_number(self.reply))
            .fixed(&self.signature.0)
    }

    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, BadBytes> {
        Ok(Self {
            incarnation: Incarnation(r.u64("answering incarnation")?),
            reply: read_reply(r.u8("reply")?)?,
            signature: Signature(r.fixed("answer signature")?),
        })
    }
}

pub(crate) fn read_reply(number: u8) -> Result<Reply, BadBytes> {
    match number {
        0 => Ok(Reply::Accepted),
        1 => Ok(Reply::Refused(TradeRefusal::InsufficientCredits)),
        2 => Ok(Reply::Refused(TradeRefusal::TooMuch)),
        3 => Ok(Reply::Refused(TradeRefusal::Busy)),
        4 => Ok(Reply::Refused(TradeRefusal::Again)),
        5 => Ok(Reply::Refused(TradeRefusal::Declined)),
        6 => Ok(Reply::Refused(TradeRefusal::Cancelled)),
        found => Err(BadBytes::Value {
            field: "reply",
            found: found.into(),
        }),
    }
}

pub(crate) fn reply_number(reply: Reply) -> u8 {
    match reply {
        Reply::Accepted => 0,
        Reply::Refused(why) => 1 + why as u8,
    }
}

fn answer_digest(
    cluster: ClusterId,
    offer: &Offer,
    incarnation: Incarnation,
    reply: Reply,
) -> [u8; 32] {
    let text = offer
        .write(Writer::new().fixed(&cluster.0.0))
        .u64(incarnation.0)
        .u8(reply_number(reply))
        .done();
    Sha256::new()
        .chain_update(b"synod/answer/v2\0")
        .chain_update(text)
        .finalize()
        .into()
}

/// ECDSA by a session key: r ‖ s, low s.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Signature(pub [u8; 64]);

impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl Serialize for Signature {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Signature {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = <Vec<u8>>::deserialize(deserializer)?;
        bytes
            .try_into()
            .map(Self)
            .map_err(|_| D::Error::custom("a signature has 64 bytes"))
    }
}
