//! A trade's price. It has two decimals, and up to nine from feature level 3 on.
//!
//! A price in whole hundredths is serialized as their number, which is never 0. Any other is a string in JSON, and in
//! postcard a 0 and then its two parts. So earlier releases reject it, and never read another price.

use crate::amount::{decimal, wide_decimal};
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// An amount has three decimals, so its product with a tariff of six is exact.
const DECIMALS_MAX: u32 = 9;
const BILLIONTHS_PER_HUNDREDTH: u32 = 10_000_000;

/// A sum above 0, in a currency that both parties agree on. Synod records it, and moves no money.
///
/// [`Price::from_decimal`] reads up to nine decimals. `parse` reads two, which every feature level can carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Price {
    hundredths: u64,
    /// In billionths, and less than a hundredth.
    remainder: u32,
}

impl Price {
    pub(super) fn new(hundredths: u64, remainder: u32) -> Option<Self> {
        let is_valid = (hundredths, remainder) != (0, 0) && remainder < BILLIONTHS_PER_HUNDREDTH;
        is_valid.then_some(Self {
            hundredths,
            remainder,
        })
    }

    /// Reads a number above 0 with up to nine decimals, such as `0.0275`. It never rounds.
    pub fn from_decimal(text: &str) -> Option<Self> {
        let billionths = wide_decimal(text, DECIMALS_MAX)?;
        let hundredth = u128::from(BILLIONTHS_PER_HUNDREDTH);
        Self::new(
            (billionths / hundredth).try_into().ok()?,
            (billionths % hundredth).try_into().ok()?,
        )
    }

    /// 420 for the price 4.20. Further decimals are dropped; `to_string` has them all.
    pub fn hundredths(self) -> u64 {
        self.hundredths
    }

    pub(super) fn remainder(self) -> u32 {
        self.remainder
    }
}

/// At least two decimals: `4.20`, `0.0275`.
impl fmt::Display for Price {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:02}", self.hundredths / 100, self.hundredths % 100)?;
        f.write_str(format!("{:07}", self.remainder).trim_end_matches('0'))
    }
}

/// The text is not a price.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found:?} is not a price; write a number above 0 with at most two decimals, such as 4.20")]
pub struct BadPrice {
    /// The first 40 characters of the input.
    pub found: String,
}

impl FromStr for Price {
    type Err = BadPrice;

    fn from_str(text: &str) -> Result<Self, BadPrice> {
        let price = decimal(text, 2).and_then(|hundredths| Self::new(hundredths, 0));
        price.ok_or_else(|| BadPrice {
            found: text.chars().take(40).collect(),
        })
    }
}

impl Serialize for Price {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self.remainder, serializer.is_human_readable()) {
            (0, true) => serializer.serialize_u64(self.hundredths),
            (_, true) => serializer.collect_str(self),
            (0, false) => (self.hundredths,).serialize(serializer),
            (_, false) => (0_u64, (self.hundredths, self.remainder)).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Price {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let price = match deserializer.is_human_readable() {
            true => deserializer.deserialize_any(PriceVisitor)?,
            false => deserializer.deserialize_tuple(2, PriceVisitor)?,
        };
        price.ok_or_else(|| D::Error::custom("invalid price"))
    }
}

struct PriceVisitor;

impl<'de> Visitor<'de> for PriceVisitor {
    type Value = Option<Price>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a price")
    }

    fn visit_u64<E: Error>(self, hundredths: u64) -> Result<Self::Value, E> {
        Ok(Price::new(hundredths, 0))
    }

    fn visit_i64<E: Error>(self, hundredths: i64) -> Result<Self::Value, E> {
        self.visit_u64(hundredths.try_into().map_err(E::custom)?)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Price::from_decimal(text).filter(|price| price.remainder != 0))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        if let Some(hundredths @ 1..) = seq.next_element::<u64>()? {
            return self.visit_u64(hundredths);
        }
        // Whole hundredths in the long form would pass for level 2, although its nodes cannot decode them.
        Ok(match seq.next_element::<(u64, u32)>()? {
            Some((hundredths, remainder @ 1..)) => Price::new(hundredths, remainder),
            Some(_) | None => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::num::NonZeroU64;

    #[test]
    fn parsed_price_is_positive_with_at_most_two_decimals() {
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
    fn nine_decimals_survive_text_json_and_postcard() {
        for text in [
            "4.20",
            "0.0275",
            "1.375",
            "0.000000001",
            "184467440737095516.159999999",
        ] {
            let price = Price::from_decimal(text).expect(text);
            assert_eq!(price.to_string(), text);
            let followed = (price, 7_u8);
            let json = serde_json::to_string(&followed).unwrap();
            assert_eq!(serde_json::from_str(&json).ok(), Some(followed));
            let bytes = postcard::to_extend(&followed, Vec::new()).unwrap();
            assert_eq!(postcard::from_bytes(&bytes), Ok(followed));
            // Release 0.2.0 reads this type.
            let old = NonZeroU64::new(420)
                .filter(|_| text == "4.20")
                .map(|it| (it, 7_u8));
            assert_eq!(postcard::from_bytes(&bytes).ok(), old);
            assert_eq!(serde_json::from_str(&json).ok(), old);
        }
        for bad in [
            "0.000",
            "0.0000000001",
            "0.30000000000000004",
            "184467440737095516.16",
        ] {
            assert_eq!(Price::from_decimal(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_price_has_one_encoding() {
        for parts in [[0, 420, 0], [0, 0, 0], [0, 1, BILLIONTHS_PER_HUNDREDTH]] {
            let bytes = postcard::to_extend(&parts, Vec::new()).unwrap();
            assert!(postcard::from_bytes::<Price>(&bytes).is_err(), "{parts:?}");
        }
    }
}
