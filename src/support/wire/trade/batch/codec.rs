//! The bytes of a batch. Decoding checks every rule that needs no key and no account, and computes the Merkle roots.
//!
//! ```text
//! offers     proposer, incarnation, first sequence, counterparty, expiry (u64 each), length (u16), postcard items
//! answers    incarnation (u64), then one byte for each offer: 0 for no reply, or 1 + the number of the reply
//! signature  the hash of the frame (32), the signature (64)
//! batch      offers, signature, 0   or   offers, signature, 1, answers, signature
//! ```

use super::{Answers, BATCH_BYTES_MAX, BATCH_LEN_MAX, Batch, Offers, RootSignature, offer_leaf};
use crate::bytes::{BadBytes, Reader, Writer};
use crate::clock::SEQUENCE_MAX;
use crate::ids::{Incarnation, Token};
use crate::merkle;
use crate::terms::Terms;
use crate::trade::{Offer, Reply, Side, Signature, TradeId, Wh, read_reply, reply_number};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use std::sync::Arc;

/// The fields in which the offers of a batch differ.
type Item<T> = (Side, Wh, Option<(Incarnation, u64)>, T);

fn item(offer: &Offer) -> Item<&Terms> {
    (offer.side, offer.amount, offer.first, &offer.terms)
}

/// The bytes that an offer adds to a batch.
pub fn encoded_len(offer: &Offer) -> usize {
    let size = postcard::ser_flavors::Size::default();
    postcard::serialize_with_flavor(&item(offer), size).expect("counting does not fail")
}

fn invalid(field: &'static str, found: usize) -> BadBytes {
    let found = found as u64;
    BadBytes::Value { field, found }
}

impl Offers {
    /// Fails unless these very offers are what a receiver decodes.
    pub(crate) fn new(offers: &[Offer]) -> Result<Self, BadBytes> {
        let first = offers.first().ok_or(invalid("number of offers", 0))?;
        let items = offers.iter().fold(Vec::new(), |bytes, offer| {
            postcard::to_extend(&item(offer), bytes).expect("writing to memory does not fail")
        });
        let len = u16::try_from(items.len()).map_err(|_| invalid("size of offers", items.len()))?;
        let encoded = Writer::new()
            .u64(first.id.proposer.0)
            .u64(first.id.incarnation.0)
            .u64(first.id.sequence)
            .u64(first.with.0)
            .u64(first.expires_ms)
            .u16(len)
            .fixed(&items)
            .done();
        let decoded = Self::read(&mut Reader::new(&encoded))?;
        match decoded.list.iter().zip(offers).position(|(a, b)| a != b) {
            Some(place) => Err(invalid("offer", place)),
            None => Ok(decoded),
        }
    }

    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let head = r.take("offers", 42)?;
        let mut fields = Reader::new(head);
        let mut id = TradeId {
            proposer: Token(fields.u64("proposer")?),
            incarnation: Incarnation(fields.u64("proposer's incarnation")?),
            sequence: fields.u64("first trade sequence")?,
        };
        let (with, expires_ms) = (Token(fields.u64("with")?), fields.u64("expiry")?);
        let len = usize::from(fields.u16("size of offers")?);
        if !(1..=BATCH_BYTES_MAX).contains(&len) {
            return Err(invalid("size of offers", len));
        }
        let items = r.take("offers", len)?;
        let (mut rest, mut list) = (items, Vec::new());
        while !rest.is_empty() {
            if list.len() == BATCH_LEN_MAX {
                return Err(invalid("number of offers", BATCH_LEN_MAX + 1));
            }
            let decoded = postcard::take_from_bytes::<Item<Terms>>(rest);
            let ((side, amount, first, terms), more) =
                decoded.map_err(|_| invalid("offer", list.len()))?;
            let offer = Offer {
                id,
                side,
                with,
                amount,
                expires_ms,
                first,
                terms,
            };
            // A leaf writes a missing first id as zeros, so no first id may have the sequence 0.
            let is_numbered = |id: TradeId| (1..=SEQUENCE_MAX).contains(&id.sequence);
            let is_canonical = rest.len() - more.len() == encoded_len(&offer);
            if offer.check().is_err()
                || !is_canonical
                || !is_numbered(id)
                || !is_numbered(offer.order())
            {
                return Err(invalid("offer", list.len()));
            }
            list.push(offer);
            (rest, id.sequence) = (more, id.sequence + 1);
        }
        list.shrink_to_fit();
        let leaves: Vec<_> = list.iter().map(offer_leaf).collect();
        Ok(Self {
            root: merkle::root(&leaves),
            leaves,
            list,
            encoded: [head, items].concat(),
        })
    }
}

impl Answers {
    pub(crate) fn new(
        offers: &Offers,
        incarnation: Incarnation,
        replies: Vec<Option<Reply>>,
    ) -> Result<Self, BadBytes> {
        let first = offers.first();
        let mut speakers = replies.iter().flatten().map(|reply| first.speaker(*reply));
        let speaker = speakers.next().ok_or(invalid("number of replies", 0))?;
        if speakers.any(|other| other != speaker) {
            return Err(invalid("number of speakers", 2));
        }
        if replies.len() != offers.list.len() {
            return Err(invalid("number of replies", replies.len()));
        }
        let leaves = offers.answer_leaves(&replies);
        Ok(Self {
            speaker,
            incarnation,
            replies,
            count: leaves.len(),
            root: merkle::root(&leaves),
        })
    }

    pub(crate) fn write(&self, w: Writer) -> Writer {
        let number = |reply: &Option<Reply>| reply.map_or(0, |reply| 1 + reply_number(reply));
        let numbers = self.replies.iter().map(number);
        numbers.fold(w.u64(self.incarnation.0), Writer::u8)
    }

    pub(crate) fn read(r: &mut Reader<'_>, offers: &Offers) -> Result<Self, BadBytes> {
        let incarnation = Incarnation(r.u64("answering incarnation")?);
        let numbers = r.take("replies", offers.list.len())?.iter();
        let replies = numbers.map(|number| number.checked_sub(1).map(read_reply).transpose());
        Self::new(offers, incarnation, replies.collect::<Result<_, _>>()?)
    }
}

impl RootSignature {
    pub(crate) fn write(&self, w: Writer) -> Writer {
        w.fixed(&self.frame.0).fixed(&self.signature.0)
    }

    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, BadBytes> {
        Ok(Self {
            frame: r.hash("frame hash")?,
            signature: Signature(r.fixed("batch signature")?),
        })
    }
}

impl Batch {
    /// The batch as a log entry holds it.
    pub fn encode(&self) -> Vec<u8> {
        let w = Writer::new().fixed(&self.offers.encoded);
        let w = self.offered.write(w);
        match &self.answers {
            None => w.u8(0),
            Some((answers, signed)) => signed.write(answers.write(w.u8(1))),
        }
        .done()
    }

    /// The reverse of [`Self::encode`], for untrusted bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadBytes> {
        let mut r = Reader::new(bytes);
        let offers = Arc::new(Offers::read(&mut r)?);
        let offered = RootSignature::read(&mut r)?;
        let mut answers = None;
        if r.flag("has answers")? {
            let unsigned = Arc::new(Answers::read(&mut r, &offers)?);
            answers = Some((unsigned, RootSignature::read(&mut r)?));
        }
        r.end()?;
        Ok(Self {
            offers,
            offered,
            answers,
        })
    }
}

impl Serialize for Batch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encode())
    }
}

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::decode(&Vec::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}
