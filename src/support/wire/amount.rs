//! Amounts of energy. They are signed, stored and summed as whole watt-hours, and displayed as credits (1 kWh).

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Watt-hours. Displayed and parsed as credits with at most three decimals.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Wh(pub u64);

/// Watt-hours in one credit.
pub const WH_PER_CREDIT: u64 = 1_000;

impl Wh {
    /// Returns `None` on overflow.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        self.0.checked_add(other.0).map(Self)
    }

    /// Returns `None` if the result would be negative.
    pub fn checked_sub(self, other: Self) -> Option<Self> {
        self.0.checked_sub(other.0).map(Self)
    }

    /// The amount in credits, for JSON. A double keeps 15 digits, so it matches the text of [`Self`] up to 10^15 Wh.
    /// Larger amounts may be rounded, so JSON carries the integer too.
    pub fn credits(self) -> f64 {
        self.0 as f64 / WH_PER_CREDIT as f64
    }

    /// For messages: `1 credit` or `2.5 credits`.
    pub fn with_unit(self) -> String {
        match self.0 {
            WH_PER_CREDIT => "1 credit".to_owned(),
            _ => format!("{self} credits"),
        }
    }
}

/// Credits: `30`, `2.5`, `0.001`.
impl fmt::Display for Wh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, rest) = (self.0 / WH_PER_CREDIT, self.0 % WH_PER_CREDIT);
        if rest == 0 {
            return write!(f, "{whole}");
        }
        let decimals = format!("{rest:03}");
        write!(f, "{whole}.{}", decimals.trim_end_matches('0'))
    }
}

/// The text is not an amount of credits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{found:?} is not an amount of credits; write a number with at most three decimals, such as 2.5"
)]
pub struct BadAmount {
    /// The first 40 characters of the input.
    pub found: String,
}

impl FromStr for Wh {
    type Err = BadAmount;

    /// Accepts no sign, exponent or spaces. Zero is a valid amount, although an offer refuses it.
    fn from_str(text: &str) -> Result<Self, BadAmount> {
        decimal(text, 3).map(Self).ok_or_else(|| BadAmount {
            found: text.chars().take(40).collect(),
        })
    }
}

/// Reads ASCII digits with up to `places` decimals, in units of the last place. Extra trailing zeros are allowed,
/// except where they make three decimals: the price `4.200` could mean 4200. As in JSON, `.5` and `1.` are not numbers.
pub(crate) fn decimal(text: &str, places: u32) -> Option<u64> {
    wide_decimal(text, places)?.try_into().ok()
}

/// [`decimal`] in 128 bits.
pub(crate) fn wide_decimal(text: &str, places: u32) -> Option<u128> {
    let (whole, decimals) = match text.split_once('.') {
        Some((_, "")) => return None,
        Some((whole, decimals)) if decimals.len() > 3 => (whole, decimals.trim_end_matches('0')),
        Some(parts) => parts,
        None => (text, ""),
    };
    let digits = |part: &str| part.bytes().all(|b| b.is_ascii_digit());
    let missing = places.checked_sub(u32::try_from(decimals.len()).ok()?)?;
    if whole.is_empty() || !digits(whole) || !digits(decimals) {
        return None;
    }
    let rest = match decimals {
        "" => 0,
        some => some
            .parse::<u128>()
            .ok()?
            .checked_mul(10_u128.pow(missing))?,
    };
    let whole: u128 = whole.parse().ok()?;
    whole.checked_mul(10_u128.pow(places))?.checked_add(rest)
}
