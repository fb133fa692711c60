//! Reads words, keys, lists and paths, and suggests a correction for a misspelt name.

use crate::Error;
use std::path::{Path, PathBuf};

const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];
/// Longer input is not a misspelt name, and comparing it would take quadratic time.
const NAME_LEN_MAX: usize = 64;

/// Removes surrounding spaces, a byte order mark, and one pair of quotes that encloses the whole value.
pub fn value(text: &str) -> &str {
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let unquoted = QUOTES.iter().find_map(|(open, close)| {
        let inner = text.strip_prefix(*open)?.strip_suffix(*close)?;
        (!inner.contains(*close)).then_some(inner)
    });
    unquoted.map_or(text, str::trim)
}

/// The [`value`] in lower case, to compare with a fixed set of words.
pub fn word(text: &str) -> String {
    value(text).to_ascii_lowercase()
}

/// The [`word`] with dashes in place of underscores, to compare with the name of an option or field.
pub fn key(text: &str) -> String {
    word(text).replace('_', "-")
}

/// Reads `true`, `yes`, `on` or `1`, and `false`, `no`, `off` or `0`.
pub fn boolean(text: &str) -> Result<bool, Error> {
    match word(text).as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(Error::Boolean),
    }
}

/// Splits `a, b`, `["a", "b"]` or one item a line into [`value`]s. Empty items, as after a final comma, are dropped.
pub fn list(text: &str) -> Vec<&str> {
    let text = value(text);
    let inner = text.strip_prefix('[').and_then(|t| t.strip_suffix(']'));
    let items = inner.unwrap_or(text).split([',', '\n']).map(value);
    items.filter(|item| !item.is_empty()).collect()
}

/// Reads a path, and replaces a leading `~` with `home`.
pub fn path(text: &str, home: Option<&str>) -> Result<PathBuf, Error> {
    let text = value(text);
    let Some(rest) = text.strip_prefix('~') else {
        return Ok(PathBuf::from(text));
    };
    if !rest.is_empty() && !rest.starts_with('/') {
        return Err(Error::OtherHome);
    }
    let home = home.filter(|home| !home.is_empty()).ok_or(Error::NoHome)?;
    Ok(Path::new(home).join(rest.trim_start_matches('/')))
}

/// The known name that `typed` most likely means: one that is a few edits away, or else one that it extends or
/// abbreviates. Names are compared as [`key`]s.
pub fn suggest<'a>(typed: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if typed.len() > NAME_LEN_MAX {
        return None;
    }
    let typed = key(typed);
    let edits_max = if typed.len() < 6 { 1 } else { 2 };
    let scored = known.into_iter().filter_map(|name| {
        let known = key(name);
        let edits = strsim::osa_distance(&typed, &known);
        let shares_start = typed.len().min(known.len()) >= 3
            && (typed.starts_with(&known) || known.starts_with(&typed));
        (edits <= edits_max || shares_start).then_some((edits, name))
    });
    scored.min_by_key(|(edits, _)| *edits).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quotes_around_the_whole_value_are_removed() {
        for text in ["Ab", " Ab\r\n", "\u{feff}Ab", "\"Ab\"", " ' Ab ' ", "“Ab”"] {
            assert_eq!(value(text), "Ab", "{text:?}");
        }
        for text in ["\"", "\"a", "'a\"", "\"a\",\"b\""] {
            assert_eq!(value(text), text);
        }
        assert_eq!(key(" Data_Dir "), "data-dir");
    }

    #[test]
    fn booleans_are_read_in_any_case() {
        assert_eq!(
            ["TRUE", "1", "'yes'"].map(boolean),
            [Ok(true), Ok(true), Ok(true)]
        );
        assert_eq!(
            ["False", "0", "off"].map(boolean),
            [Ok(false), Ok(false), Ok(false)]
        );
        assert_eq!(boolean("2"), Err(Error::Boolean));
    }

    #[test]
    fn lists_are_read_with_commas_lines_or_brackets() {
        for text in [
            "a,b",
            " a , b, ",
            "[\"a\", 'b']",
            "\"a,b\"",
            "\"a\",\"b\"",
            "a\r\nb\n",
        ] {
            assert_eq!(list(text), ["a", "b"], "{text:?}");
        }
        assert!(list("[]").is_empty());
        assert_eq!(list("[::1]:80"), ["[::1]:80"]);
    }

    #[test]
    fn a_leading_tilde_is_the_home_directory() {
        let home = Some("/h");
        assert_eq!(path("'~/a b'", home), Ok("/h/a b".into()));
        assert_eq!(path("~//a", home), Ok("/h/a".into()));
        assert_eq!(path("~", home), Ok("/h".into()));
        assert_eq!(path("a/~", None), Ok("a/~".into()));
        assert_eq!(path("~/a", Some("")), Err(Error::NoHome));
        assert_eq!(path("~other/a", home), Err(Error::OtherHome));
    }

    #[test]
    fn a_close_name_is_suggested_and_a_distant_one_is_not() {
        let known = ["rpc", "rpc-hosts", "host", "data-dir"];
        assert_eq!(suggest("hots", known), Some("host"));
        assert_eq!(suggest("DATADIR", known), Some("data-dir"));
        assert_eq!(suggest("rpc_url", known), Some("rpc"));
        assert_eq!(suggest("colour", known), None);
        assert_eq!(suggest(&"host".repeat(100), known), None);
    }
}
