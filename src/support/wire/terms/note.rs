//! A trade's note. At feature level 2 it is any one line of up to 256 bytes. Level 1 carries only a subset.
//!
//! Every node must accept the same entries, so the rules use fixed lists of characters and no Unicode tables.

use crate::bytes::{BadBytes, Reader, Writer};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use std::fmt::{self, Write as _};
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The longest note at feature level 1, in bytes.
pub const NOTE_LEN_MAX: usize = 32;
/// The longest note at feature level 2, in bytes.
pub const LINE_LEN_MAX: usize = 256;
/// Stands in place of the length byte of a note that level 1 cannot carry. A 16-bit length follows.
const LEVEL_2_MARKER: u8 = 0xff;

/// Level 1 refuses these: invisible characters, and everything outside the Basic Multilingual Plane.
const LEVEL_1_REFUSED: [RangeInclusive<char>; 8] = [
    '\u{ad}'..='\u{ad}',
    '\u{61c}'..='\u{61c}',
    '\u{180e}'..='\u{180e}',
    '\u{200b}'..='\u{200f}',
    '\u{2028}'..='\u{202e}',
    '\u{2060}'..='\u{206f}',
    '\u{fe00}'..='\u{feff}',
    '\u{fff0}'..='\u{10_ffff}',
];
/// Level 1 refuses these as the first character, because they start a formula or a command-line option.
const LEVEL_1_REFUSED_FIRST: &str = "=+-@ ＝＋－＠";
/// Unicode's mandatory line breaks (UAX #14): LF, VT, FF, CR, NEL, and the line and paragraph separators.
const LINE_BREAKS: &str = "\n\u{b}\u{c}\r\u{85}\u{2028}\u{2029}";
/// [`quoted`] escapes these, because they are invisible or reorder the text around them. Joiners and variation
/// selectors are not listed: emoji and several scripts need them.
const INVISIBLE: [RangeInclusive<char>; 10] = [
    '\u{ad}'..='\u{ad}',
    '\u{61c}'..='\u{61c}',
    '\u{180e}'..='\u{180e}',
    '\u{200b}'..='\u{200b}',
    '\u{200e}'..='\u{200f}',
    '\u{2028}'..='\u{202e}',
    '\u{2060}'..='\u{206f}',
    '\u{feff}'..='\u{feff}',
    '\u{fff0}'..='\u{fffb}',
    '\u{e_0000}'..='\u{e_007f}',
];

/// One line of text, which may be empty. Escape it for the place where it is written.
///
/// [`Note::from_line`] and deserialization apply the rule of feature level 2, and `parse` applies that of level 1.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Note {
    len: u16,
    bytes: [u8; LINE_LEN_MAX],
}

impl Default for Note {
    fn default() -> Self {
        Self {
            len: 0,
            bytes: [0; LINE_LEN_MAX],
        }
    }
}

impl Note {
    /// Accepts up to [`LINE_LEN_MAX`] bytes without a line break, and without any control character except tab.
    pub fn from_line(text: &str) -> Result<Self, BadLine> {
        let mut note = Self::default();
        let (Some(bytes), Ok(len)) = (note.bytes.get_mut(..text.len()), text.len().try_into())
        else {
            return Err(BadLine::TooLong {
                characters: text.chars().count(),
                bytes: text.len(),
            });
        };
        for (found, position) in text.chars().zip(1..) {
            if LINE_BREAKS.contains(found) {
                return Err(BadLine::LineBreak { found, position });
            }
            if found.is_control() && found != '\t' {
                return Err(BadLine::Control { found, position });
            }
        }
        bytes.copy_from_slice(text.as_bytes());
        note.len = len;
        Ok(note)
    }

    /// The text, exactly as it was given.
    pub fn as_str(&self) -> &str {
        let bytes = self.bytes.get(..self.len.into()).unwrap_or_default();
        std::str::from_utf8(bytes).unwrap_or_default()
    }

    /// Whether the messages, entries and snapshots of feature level 1 can carry this note.
    pub fn fits_level_1(&self) -> bool {
        fits_level_1(self.as_str())
    }

    /// The bytes that are signed: level 1's if the note fits it, and otherwise a form that level 1 rejects.
    pub(crate) fn write(&self, w: Writer) -> Writer {
        let text = self.as_str();
        match fits_level_1(text) {
            true => w.text(text),
            false => w.u8(LEVEL_2_MARKER).u16(self.len).fixed(text.as_bytes()),
        }
    }

    /// Reads a note that fits level 1.
    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let note = r.text("note")?.parse();
        note.map_err(|_| BadBytes::Text { field: "note" })
    }
}

fn fits_level_1(text: &str) -> bool {
    let is_refused =
        |c: char| c.is_control() || c == '"' || LEVEL_1_REFUSED.iter().any(|r| r.contains(&c));
    text.len() <= NOTE_LEN_MAX
        && !text.contains(is_refused)
        && !text.starts_with(|c| LEVEL_1_REFUSED_FIRST.contains(c))
}

/// Shows `text` in double quotes, for a terminal or a log line. Quotes, backslashes, control characters and invisible
/// characters are escaped as in Rust. Unlike `Debug` for `str`, it keeps combining marks and joined emoji readable.
pub fn quoted(text: &str) -> impl fmt::Display {
    struct Quoted<'a>(&'a str);

    impl fmt::Display for Quoted<'_> {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_char('"')?;
            for c in self.0.chars() {
                let is_invisible = c.is_control() || INVISIBLE.iter().any(|r| r.contains(&c));
                match is_invisible || c == '"' || c == '\\' {
                    true => write!(f, "{}", c.escape_default())?,
                    false => f.write_char(c)?,
                }
            }
            f.write_char('"')
        }
    }

    Quoted(text)
}

impl fmt::Debug for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", quoted(self.as_str()))
    }
}

/// The text is not a note at any feature level.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BadLine {
    /// It is longer than [`LINE_LEN_MAX`].
    #[error(
        "the note has {characters} characters ({bytes} bytes in UTF-8), and the limit is {LINE_LEN_MAX} bytes; \
         shorten it"
    )]
    TooLong {
        /// Its length in characters.
        characters: usize,
        /// Its length in UTF-8.
        bytes: usize,
    },
    /// It has more than one line.
    #[error("character {position} of the note is a line break (U+{:04X}); write the note on one line", u32::from(*.found))]
    LineBreak {
        /// The first line break.
        found: char,
        /// Counted in characters, from 1.
        position: usize,
    },
    /// It has a control character other than tab.
    #[error("character {position} of the note is a control character (U+{:04X}); remove it", u32::from(*.found))]
    Control {
        /// The first such character.
        found: char,
        /// Counted in characters, from 1.
        position: usize,
    },
}

/// The text is not a note at feature level 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", note_problem(found))]
pub struct BadNote {
    /// The first 40 characters of the input.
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

/// Accepts only a note that [fits level 1](Note::fits_level_1).
impl FromStr for Note {
    type Err = BadNote;

    fn from_str(text: &str) -> Result<Self, BadNote> {
        let note = Self::from_line(text).ok().filter(Self::fits_level_1);
        note.ok_or_else(|| BadNote {
            found: text.chars().take(40).collect(),
        })
    }
}

impl Serialize for Note {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Note {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_line(&String::deserialize(deserializer)?).map_err(D::Error::custom)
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
    fn level_1_note_refuses_formulas_and_special_characters() {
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

    fn level_2_notes() -> Vec<String> {
        let short = [
            "say \"hi\"",
            "-5 degrees",
            "=1+1",
            " x",
            "a\tb",
            "👩\u{200d}🔧",
            "\u{202b}שלום\u{202c}",
        ];
        let long = [33, 255, 256].map(|len| "x".repeat(len));
        short.map(str::to_owned).into_iter().chain(long).collect()
    }

    #[test]
    fn a_wide_note_is_signed_whole_and_level_1_rejects_it() {
        for text in level_2_notes() {
            let note = Note::from_line(&text).expect(&text);
            assert_eq!((note.as_str(), note.fits_level_1()), (&*text, false));
            assert!(text.parse::<Note>().is_err(), "{text:?}");
            let bytes = note.write(Writer::new()).done();
            assert!(bytes.ends_with(text.as_bytes()), "{text:?}");
            // Other fields follow a note in a message.
            let padded = [bytes, vec![b'x'; 300]].concat();
            assert!(Note::read(&mut Reader::new(&padded)).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_note_has_one_encoding() {
        let encoded = |text| Note::from_line(text).unwrap().write(Writer::new()).done();
        assert_eq!(encoded("hi"), b"\x02hi");
        assert_eq!(encoded("-5"), b"\xff\x00\x02-5");
    }

    #[test]
    fn line_breaks_and_control_characters_are_refused_with_their_position() {
        let (refused, position) = (|c| Note::from_line(&format!("ж{c}x")).unwrap_err(), 2);
        for found in [
            '\n', '\r', '\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}',
        ] {
            assert_eq!(refused(found), BadLine::LineBreak { found, position });
        }
        for found in ['\0', '\u{8}', '\u{1b}', '\u{7f}', '\u{9b}'] {
            assert_eq!(refused(found), BadLine::Control { found, position });
        }
        assert!(refused('\u{1b}').to_string().contains("U+001B"));
        let (characters, bytes) = (129, 257);
        assert_eq!(
            Note::from_line(&("ж".repeat(128) + "x")),
            Err(BadLine::TooLong { characters, bytes })
        );
    }

    #[test]
    fn quoting_escapes_what_could_mislead_and_keeps_scripts_readable() {
        let hostile = "\"\\\t\u{1b}\u{9b}\u{202e}\u{2067}\u{200f}";
        let escaped = r#""\"\\\t\u{1b}\u{9b}\u{202e}\u{2067}\u{200f}""#;
        assert_eq!(quoted(hostile).to_string(), escaped);
        for text in ["it's", "नमस्ते", "❤\u{fe0f}", "👩\u{200d}🔧", "שָׁלוֹם"]
        {
            assert_eq!(quoted(text).to_string(), format!("\"{text}\""));
        }
    }
}
