//! A trade as two members sign it: the proposer signs the offer, the other side countersigns its answer.
//! Its amount is in `amount.rs`, what both may add to it in `terms.rs`.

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

/// Identifies a trade for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TradeId {
    /// Who offered it.
    pub proposer: Token,
    /// In which incarnation.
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

/// Not a trade's id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found:?} is not a trade id; a trade id looks like 1-1-3")]
pub struct BadTradeId {
    /// What stood there (cut after 40 characters).
    pub found: String,
}

impl FromStr for TradeId {
    type Err = BadTradeId;

    /// As it is shown; digits alone.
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

/// Which way the credits go, seen from the proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Side {
    /// From the proposer to the other.
    Sell = 0,
    /// From the other to the proposer.
    Buy = 1,
}

impl Side {
    /// As at the prompt: `SELL`, `BUY`.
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
    /// Which way.
    pub side: Side,
    /// The other side.
    pub with: Token,
    /// How much.
    pub amount: Wh,
    /// Log time, unix milliseconds; an entry of a later log time decides "expired".
    pub expires_ms: u64,
    /// Incarnation and sequence under which the same wish was offered first, if that was another id: the log decides a wish once, however often an old disk
    /// brings it back.
    pub first: Option<(Incarnation, u64)>,
    /// Price, note, and the name under which its owner may ask again.
    pub terms: Terms,
}

/// An offer that nobody may make.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadOffer {
    /// With oneself.
    #[error("Cannot trade with yourself")]
    SelfTrade,
    /// Of nothing.
    #[error("the amount must be positive")]
    Zero,
    /// It names a first id that is not of an earlier incarnation.
    #[error("only a later incarnation can repeat a trade request")]
    First,
}

impl Offer {
    /// The size of the longest offer as it is signed. An offer without a note has 82 bytes.
    pub const LEN_MAX: usize = 89 + LINE_LEN_MAX;

    /// Who gives.
    pub fn payer(&self) -> Token {
        match self.side {
            Side::Sell => self.id.proposer,
            Side::Buy => self.with,
        }
    }

    /// Who gets.
    pub fn payee(&self) -> Token {
        match self.side {
            Side::Sell => self.with,
            Side::Buy => self.id.proposer,
        }
    }

    /// Who may say this of the offer.
    pub fn speaker(&self, reply: Reply) -> Token {
        match reply {
            Reply::Refused(TradeRefusal::Cancelled) => self.id.proposer,
            Reply::Accepted | Reply::Refused(_) => self.with,
        }
    }

    /// Rules that need no account.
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

    /// The first id of this wish.
    pub fn wish(&self) -> TradeId {
        self.first
            .map_or(self.id, |(incarnation, sequence)| TradeId {
                incarnation,
                sequence,
                ..self.id
            })
    }

    /// Do both come of one wish? Offered anew they share the first id, asked for again the name that the owner gave it.
    pub fn is_wish_of(&self, other: &Self) -> bool {
        let named = self.terms.name.is_some() && self.terms.name == other.terms.name;
        self.id.proposer == other.id.proposer && (named || self.wish() == other.wish())
    }

    /// By the proposer's session key.
    pub fn sign(&self, cluster: ClusterId, key: &SessionKey) -> Signature {
        Signature(key.sign(&self.digest(cluster)))
    }

    /// Did this key sign this offer in this cluster?
    pub fn verify(&self, cluster: ClusterId, key: &SessionPublic, signature: &Signature) -> bool {
        key.verify(&self.digest(cluster), &signature.0)
    }

    /// What the proposer signs.
    pub fn digest(&self, cluster: ClusterId) -> [u8; 32] {
        let text = self.write(Writer::new().fixed(&cluster.0.0)).done();
        Sha256::new()
            .chain_update(b"synod/offer/v2\0")
            .chain_update(text)
            .finalize()
            .into()
    }

    pub(crate) fn write(&self, w: Writer) -> Writer {
        // sequences begin with 1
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

/// Why the other side does not want, or cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TradeRefusal {
    /// The payer's balance, less what it has reserved, does not cover it.
    InsufficientCredits = 0,
    /// The payee's balance would not fit.
    TooMuch = 1,
    /// Too many trades are open at the other side.
    Busy = 2,
    /// The log has decided this wish, under another id.
    Again = 3,
    /// The other side's owner does not want.
    Declined = 4,
    /// The proposer takes it back: this is his own word, not the other side's.
    Cancelled = 5,
}

impl TradeRefusal {
    /// The prototype's words where it had some.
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

/// What the other side says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Agreed.
    Accepted,
    /// Not agreed.
    Refused(TradeRefusal),
}

/// The countersigned answer to one offer: the other side's, or the proposer's who takes it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// Its incarnation when it answered.
    pub incarnation: Incarnation,
    /// Yes or no.
    pub reply: Reply,
    /// Over offer, incarnation and reply.
    pub signature: Signature,
}

impl Answer {
    /// By the session key of [`Offer::speaker`].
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

    /// Did this key answer this offer so?
    pub fn verify(&self, cluster: ClusterId, key: &SessionPublic, offer: &Offer) -> bool {
        key.verify(&self.digest(cluster, offer), &self.signature.0)
    }

    /// What [`Offer::speaker`] signs.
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
