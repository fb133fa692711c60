//! The optional terms of an offer: a price, a note and an idempotency key. Both parties sign them, and the log stores
//! them. They do not affect balances, except that one key results in at most one trade.

mod note;
mod price;

pub use note::{BadLine, BadNote, LINE_LEN_MAX, NOTE_LEN_MAX, Note, quoted};
pub use price::{BadPrice, Price};

use crate::bytes::{BadBytes, Reader, Writer};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::num::NonZeroU64;

/// Precedes the part of a price that is below a hundredth. No note starts with this byte.
const REMAINDER_MARKER: u8 = 0xfe;

/// The terms of an offer. Each is optional.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The total price.
    pub price: Option<Price>,
    /// Free text.
    pub note: Note,
    /// The hashed idempotency key.
    pub name: Option<OrderKey>,
}

impl Terms {
    /// Whether the formats of feature level 1 can carry these terms.
    pub fn fits_level_1(&self) -> bool {
        self.fits_level_2() && self.note.fits_level_1()
    }

    /// Whether the formats of feature level 2 can carry these terms, which needs a price in whole hundredths.
    pub fn fits_level_2(&self) -> bool {
        self.price.is_none_or(|price| price.remainder() == 0)
    }

    /// The bytes that are signed.
    pub(crate) fn write(&self, w: Writer) -> Writer {
        let name = self.name.map_or(0, |name| name.0.get());
        let w = w.u64(self.price.map_or(0, Price::hundredths)).u64(name);
        self.note
            .write(match self.price.map_or(0, Price::remainder) {
                0 => w,
                remainder => w.u8(REMAINDER_MARKER).fixed(&remainder.to_be_bytes()),
            })
    }

    /// Reads terms that fit level 1.
    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let (price, name) = (r.u64("price")?, r.u64("name of the wish")?);
        Ok(Self {
            price: Price::new(price, 0),
            name: NonZeroU64::new(name).map(OrderKey),
            note: Note::read(r)?,
        })
    }
}

/// The hashed idempotency key of a trade request: the first eight bytes of SHA-256("synod/wish/v1" ‖ 0 ‖ key). Keys are
/// scoped to the proposer, so only one node's keys can collide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderKey(NonZeroU64);

impl OrderKey {
    /// Hashes the value of an `Idempotency-Key` header.
    pub fn of(text: &str) -> Self {
        let digest = Sha256::new()
            .chain_update(b"synod/wish/v1\0")
            .chain_update(text);
        let digest: [u8; 32] = digest.finalize().into();
        let (head, _) = digest.split_first_chunk().expect("32 is more than 8");
        Self(NonZeroU64::new(u64::from_be_bytes(*head)).unwrap_or(NonZeroU64::MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idempotency_key_hash_is_deterministic_and_distinct() {
        assert_eq!(OrderKey::of("a"), OrderKey::of("a"));
        assert_ne!(OrderKey::of("a"), OrderKey::of("b"));
    }

    #[test]
    fn every_decimal_is_signed_and_level_1_rejects_the_extra_ones() {
        let signed = |text| {
            let terms = Terms {
                price: Price::from_decimal(text),
                ..Terms::default()
            };
            terms.write(Writer::new()).done()
        };
        let start = "00000000000000020000000000000000";
        assert_eq!(hex::encode(signed("0.02")), format!("{start}00"));
        assert_eq!(
            hex::encode(signed("0.020000001")),
            format!("{start}fe0000000100")
        );
        // Other fields follow the terms in a message.
        let padded = [signed("0.020000001"), vec![b'x'; 300]].concat();
        assert!(Terms::read(&mut Reader::new(&padded)).is_err());
    }
}
