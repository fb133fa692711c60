//! Writes text, tables and JSON. Untrusted text is escaped, so that it cannot control a terminal. Only a terminal gets
//! colour, and `NO_COLOR` (no-color.org) turns it off.

use serde::Serialize;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};
use synod_api::client::escape;

/// The most characters of untrusted text that are shown. Advice with a whole command line fits.
const TEXT_LEN_MAX: usize = 2_000;
/// The same for a line of an error, which may list every check of a verdict before its advice.
const ERROR_LEN_MAX: usize = 16_000;

/// One JSON value in ASCII, and a newline.
pub fn json(value: &impl Serialize) -> anyhow::Result<String> {
    let text = serde_json::to_string_pretty(value)?;
    Ok(ascii(&text) + "\n")
}

/// Escapes everything but ASCII in JSON, because terminals also obey control characters above ASCII.
pub fn ascii(json: &str) -> String {
    let mut plain = String::with_capacity(json.len());
    for letter in json.chars() {
        if letter.is_ascii() && letter != '\u{7f}' {
            plain.push(letter);
            continue;
        }
        for unit in letter.encode_utf16(&mut [0; 2]) {
            // a String takes everything
            let _ = write!(plain, "\\u{unit:04x}");
        }
    }
    plain
}

/// Writes to stdout. A closed stdout is an error, which ends the command.
pub fn write(text: &str) -> io::Result<()> {
    io::stdout().write_all(text.as_bytes())
}

/// Prints a line on stderr. A closed stderr does not fail the command.
pub fn warn(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Like [`warn`], for a parser of an option. A command line with a deployment is parsed twice.
pub fn warn_once(line: String) {
    static SHOWN: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());
    if let Ok(mut shown) = SHOWN.lock()
        && !shown.contains(&line)
    {
        warn(&line);
        shown.push(line);
    }
}

/// Untrusted text on one line, with control and invisible characters as escapes.
pub fn plain(text: &str) -> String {
    escape(text, TEXT_LEN_MAX)
}

/// As [`plain`], without a limit on the length.
pub fn plain_whole(text: &str) -> String {
    escape(text, usize::MAX)
}

/// Aligns rows in columns. Each cell goes through [`plain`].
pub fn table<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    let plain_row = |row: &[String; N]| row.each_ref().map(|cell| plain(cell));
    let mut lines = vec![header.map(str::to_owned)];
    lines.extend(rows.iter().map(plain_row));
    let widths: [usize; N] = std::array::from_fn(|column| {
        let widths = lines.iter().map(|line| line[column].chars().count());
        widths.max().unwrap_or_default()
    });
    let mut text = String::new();
    for line in &lines {
        let cells = line.iter().zip(widths);
        let cells: Vec<_> = cells
            .map(|(cell, width)| format!("{cell:<width$}"))
            .collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// One line of text, with control characters and invalid UTF-8 as escapes.
#[cfg(feature = "operator")]
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(&escape(chunk.valid(), usize::MAX));
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// An error with its causes. Line breaks are kept, and other control characters are escaped.
pub fn told(why: &anyhow::Error) -> String {
    let text = format!("{why:#}");
    let line = |line| escape(line, ERROR_LEN_MAX);
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

/// Whether this stream gets colour.
pub fn is_coloured(there: &impl IsTerminal) -> bool {
    may_colour(there.is_terminal(), &crate::variable)
}

fn may_colour(terminal: bool, variable: &dyn Fn(&str) -> Option<String>) -> bool {
    let reported = variable("NO_COLOR").is_some_and(|text| !text.is_empty());
    terminal && !reported && !is_dumb(variable)
}

/// A terminal that shows escape sequences instead of following them.
pub fn is_dumb(variable: &dyn Fn(&str) -> Option<String>) -> bool {
    variable("TERM").as_deref() == Some("dumb")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colour_needs_a_terminal_and_can_be_disabled() {
        let with = |terminal, set: &[(&str, &str)]| {
            may_colour(terminal, &|name| {
                let found = set.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| (*value).to_owned())
            })
        };
        assert!(with(true, &[]));
        assert!(with(true, &[("NO_COLOR", ""), ("TERM", "xterm")]));
        assert!(!with(true, &[("NO_COLOR", "1")]));
        assert!(!with(true, &[("NO_COLOR", "0")]), "whatever its value");
        assert!(!with(true, &[("TERM", "dumb")]));
        assert!(!with(false, &[]), "a pipe");
    }

    #[test]
    fn untrusted_text_is_escaped() {
        let evil = "a\u{1b}[2J\r\nb\u{202e}\u{9b}\t\"c\"";
        assert_eq!(plain(evil), "a\\u{1b}[2J\\r\\nb\\u{202e}\\u{9b}\\t\"c\"");
        assert_eq!(plain("Jürgen – 5 €"), "Jürgen – 5 €");
        let long = "x".repeat(TEXT_LEN_MAX + 1);
        assert_eq!(plain(&long).chars().count(), TEXT_LEN_MAX + 1, "with the …");
        assert!(plain(&long).ends_with('…'));
    }

    /// serde repeats an unknown word as it stands, and JSON keeps the control characters above ASCII.
    #[test]
    fn errors_cannot_control_a_terminal_and_keep_their_line_breaks() {
        let answer = serde_json::json!({
            "value": 1, "instance_id": "", "is_leader": true, "applied_index": 1, "consistency": "\u{1b}]0;evil\u{7}\u{9b}2J",
        });
        let why = serde_json::from_value::<synod_api::types::Counter>(answer);
        let why = anyhow::Error::new(why.expect_err("no such consistency"));
        let text = told(&why.context("first\nsecond"));
        assert!(text.starts_with("first\nsecond: "), "{text:?}");
        assert!(text.contains("\\u{1b}]0;evil\\u{7}\\u{9b}2J"), "{text:?}");
        let steers = |c: char| c.is_control() && c != '\n';
        assert!(!text.contains(steers), "{text:?}");
    }

    #[test]
    fn ascii_json_parses_to_the_same_value() {
        let value = serde_json::json!({"a": "ü\u{9b}\u{7f}\u{1b}😀\n"});
        let text = ascii(&serde_json::to_string_pretty(&value).unwrap());
        assert!(
            text.bytes()
                .all(|byte| byte == b'\n' || (b' '..=b'~').contains(&byte)),
            "{text}"
        );
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&text).unwrap(),
            value
        );
    }

    #[test]
    fn ordinary_text_is_not_escaped() {
        for text in [
            "Dach ☀\u{fe0f}",
            "❤\u{fe0f}\u{200d}🔥",
            "1\u{fe0f}\u{20e3}",
            "नमस्ते",
            "שָׁלוֹם",
            "น้ำ",
            "می\u{200c}خواهم",
            "Ju\u{308}rgen",
            "5\u{a0}€",
        ] {
            assert_eq!(plain(text), text);
        }
        for hidden in "\u{fe0f}\u{200d}\u{200b}\u{34f}\u{2067}\u{2028}\u{e0041}".chars() {
            assert!(plain(&format!("key{hidden}")).is_ascii(), "{hidden:?}");
        }
        assert_eq!(plain("☀\u{fe0f}\u{fe01}"), "☀\u{fe0f}\\u{fe01}");
    }
}
