//! What a proposer may add to an offer: a price, a note, and the name under which its owner asks again. Both sides sign it and the log
//! keeps it; no credit depends on it but that one name makes one trade.

use crate::amount::decimal;
use crate::bytes::{BadBytes, Reader, Writer};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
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
        w.u64(price).u64(name).text(self.note.as_str())
    }

    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let (price, name) = (r.u64("price")?, r.u64("name of the wish")?);
        let note = r.text("note")?;
        Ok(Self {
            price: NonZeroU64::new(price).map(Price),
            name: NonZeroU64::new(name).map(WishName),
            note: note.parse().map_err(|_| BadBytes::Text { field: "note" })?,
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

/// Longest note, in bytes: with it the largest answer still fits into a frame.
pub const NOTE_LEN_MAX: usize = 32;
/// Characters that are seen by what they do to others: they join, hide or turn around. A list of our own, which is the same in every build: all nodes
/// have to read the same entries.
const UNSEEN: [std::ops::RangeInclusive<char>; 8] = [
    '\u{ad}'..='\u{ad}',
    '\u{61c}'..='\u{61c}',
    '\u{180e}'..='\u{180e}',
    '\u{200b}'..='\u{200f}',
    '\u{2028}'..='\u{202e}',
    '\u{2060}'..='\u{206f}',
    '\u{fe00}'..='\u{feff}',
    '\u{fff0}'..='\u{10_ffff}',
];
/// With these a spreadsheet begins a formula, and a command an option.
const NO_BEGINNING: &str = "=+-@ ＝＋－＠";

/// A few words, or none. It holds no double quote, so that it can stand in any text between two of them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Note {
    len: u8,
    bytes: [u8; NOTE_LEN_MAX],
}

impl Note {
    /// As it was written.
    pub fn as_str(&self) -> &str {
        let bytes = self.bytes.get(..self.len.into()).unwrap_or_default();
        std::str::from_utf8(bytes).unwrap_or_default()
    }
}

impl fmt::Debug for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// Not a note.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", note_problem(found))]
pub struct BadNote {
    /// What stood there (cut after 40 characters).
    pub found: String,
}

fn note_problem(found: &str) -> String {
    let (characters, bytes) = (found.chars().count(), found.len());
    if bytes <= NOTE_LEN_MAX {
        return format!(
            "{found:?} is not a valid note; write one line without double quotes, emoji or invisible characters, and \
             do not start it with a space or one of = + - @"
        );
    }
    // `found` holds only the first 40 characters.
    let at_least = if characters < 40 { "" } else { "at least " };
    format!(
        "the note has {at_least}{characters} characters ({bytes} bytes in UTF-8), and the limit is {NOTE_LEN_MAX} \
         bytes; shorten it"
    )
}

impl FromStr for Note {
    type Err = BadNote;

    fn from_str(text: &str) -> Result<Self, BadNote> {
        let seen = |c: char| !c.is_control() && c != '"' && !UNSEEN.iter().any(|r| r.contains(&c));
        let plain = text.chars().all(seen);
        let begins = !text.starts_with(|c| NO_BEGINNING.contains(c));
        let mut bytes = [0; NOTE_LEN_MAX];
        match bytes.get_mut(..text.len()) {
            Some(place) if plain && begins => {
                place.copy_from_slice(text.as_bytes());
                let len = u8::try_from(text.len()).unwrap_or(u8::MAX);
                Ok(Self { len, bytes })
            }
            _ => Err(BadNote {
                found: text.chars().take(40).collect(),
            }),
        }
    }
}

impl Serialize for Note {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Note {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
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
    fn a_long_note_is_counted_in_characters_and_bytes() {
        let error = "ж".repeat(17).parse::<Note>().unwrap_err().to_string();
        assert!(error.contains("17 characters (34 bytes"), "{error}");
    }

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
    fn a_note_is_plain_words_and_no_formula() {
        for good in [
            "",
            "January, roof #2",
            "3 kWh für Jörg",
            "x".repeat(32).as_str(),
            "القمر",
        ] {
            assert_eq!(good.parse::<Note>().expect(good).as_str(), good);
        }
        for bad in [
            "=1+1",
            "+1",
            "-x",
            "@home",
            " x",
            "a\nb",
            "a\"b",
            "a\u{202e}b",
            "\u{1b}[31m",
            &"x".repeat(33),
            "x\u{1f600}",
            "x\u{7f}",
        ] {
            assert!(bad.parse::<Note>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn one_key_is_one_name() {
        assert_eq!(WishName::of("a"), WishName::of("a"));
        assert_ne!(WishName::of("a"), WishName::of("b"));
    }
}
