//! What a proposer may add to an offer: a price, a note, and the name under which its owner asks again. Both sides sign it and the log
//! keeps it; no credit depends on it but that one name makes one trade.

mod note;

pub use note::{BadLine, BadNote, LINE_LEN_MAX, NOTE_LEN_MAX, Note, quoted};

use crate::amount::decimal;
use crate::bytes::{BadBytes, Reader, Writer};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

/// See the head of this file. Each may be left out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// For all of it.
    pub price: Option<Price>,
    /// For people.
    pub note: Note,
    /// Of the wish.
    pub name: Option<WishName>,
}

impl Terms {
    pub(crate) fn write(&self, w: Writer) -> Writer {
        let price = self.price.map_or(0, |price| price.0.get());
        let name = self.name.map_or(0, |name| name.0.get());
        self.note.write(w.u64(price).u64(name))
    }

    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let (price, name) = (r.u64("price")?, r.u64("name of the wish")?);
        Ok(Self {
            price: NonZeroU64::new(price).map(Price),
            name: NonZeroU64::new(name).map(WishName),
            note: Note::read(r)?,
        })
    }
}

/// Hundredths of whatever money both sides mean. Synod moves none: it is what they agreed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Price(NonZeroU64);

impl Price {
    /// 420 for the price 4.20.
    pub fn hundredths(self) -> u64 {
        self.0.get()
    }
}

/// `4.20`.
impl fmt::Display for Price {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:02}", self.0.get() / 100, self.0.get() % 100)
    }
}

/// Not a price.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found:?} is not a price; write a number above 0 with at most two decimals, such as 4.20")]
pub struct BadPrice {
    /// What stood there (cut after 40 characters).
    pub found: String,
}

impl FromStr for Price {
    type Err = BadPrice;

    fn from_str(text: &str) -> Result<Self, BadPrice> {
        let price = decimal(text, 2).and_then(NonZeroU64::new);
        price.map(Self).ok_or_else(|| BadPrice {
            found: text.chars().take(40).collect(),
        })
    }
}

/// What an owner calls a wish, so that it may be asked for again: the first eight bytes of
/// SHA-256("synod/wish/v1" ‖ 0 ‖ the client's text). A node's own names alone could meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WishName(NonZeroU64);

impl WishName {
    /// Of an `Idempotency-Key`.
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
    fn a_price_has_two_decimals_and_is_never_nothing() {
        for (text, shown) in [
            ("4.2", "4.20"),
            ("4", "4.00"),
            ("0.01", "0.01"),
            ("007.50", "7.50"),
        ] {
            assert_eq!(text.parse::<Price>().expect(text).to_string(), shown);
        }
        for bad in [
            "",
            "0",
            "0.00",
            "-1",
            "1.234",
            "1e3",
            ".5",
            "1.",
            "4,20",
            "184467440737095516.16",
        ] {
            assert!(bad.parse::<Price>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn one_key_is_one_name() {
        assert_eq!(WishName::of("a"), WishName::of("a"));
        assert_ne!(WishName::of("a"), WishName::of("b"));
    }
}
