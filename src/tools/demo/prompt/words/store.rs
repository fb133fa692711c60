//! Parses `put`, `get` and `del`. Keys and values keep their letter case and their inner spaces.

use super::Misunderstood::{self, NotText, Usage};
use synod_command::keys::Keys;

const PUT: &str = "put <key> <value> (quote a key with spaces, and a value that is empty or looks like an option)";
const GET: &str = "get <key> [--prefix]";
const DEL: &str = "del <key> [--prefix]";
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];
const PREFIX: &str = "--prefix";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoreCommand {
    Put { key: String, value: String },
    Get(Keys),
    Delete(Keys),
}

/// `line` starts with the command `name`.
pub(super) fn parse(name: &str, line: &str) -> Result<StoreCommand, Misunderstood> {
    // The reader has replaced invalid bytes.
    if line.contains(char::REPLACEMENT_CHARACTER) {
        return Err(NotText);
    }
    let (_, rest) = first_word(line).unwrap_or_default();
    match name {
        "put" => put(rest).ok_or(Usage(PUT)),
        "get" => keys(rest).map(StoreCommand::Get).ok_or(Usage(GET)),
        // An empty prefix would delete every key.
        _ => keys(rest)
            .filter(|it| !it.key.is_empty())
            .map(StoreCommand::Delete)
            .ok_or(Usage(DEL)),
    }
}

fn put(text: &str) -> Option<StoreCommand> {
    let (key, rest) = first_word(text)?;
    let value = match quoted(rest) {
        Some((value, "")) => value,
        None if opens_quote(rest) => return None,
        // An option of etcdctl, such as --lease, must not become part of the value.
        _ if rest.is_empty() || text.split_whitespace().any(|word| word.starts_with("--")) => {
            return None;
        }
        _ => rest,
    };
    let (key, value) = (key.to_owned(), value.to_owned());
    (!key.is_empty()).then_some(StoreCommand::Put { key, value })
}

fn keys(text: &str) -> Option<Keys> {
    let (key, is_prefix) = match first_word(text)? {
        (key, PREFIX) => (key, true),
        (PREFIX, rest) if text.starts_with(PREFIX) => (
            first_word(rest).filter(|(_, more)| more.is_empty())?.0,
            true,
        ),
        (key, "") if !key.is_empty() => (key, false),
        _ => return None,
    };
    Some(Keys {
        key: key.into(),
        is_prefix,
    })
}

/// The first word without its quotes, and the rest. `None` if its quote is not closed.
fn first_word(text: &str) -> Option<(&str, &str)> {
    let (word, rest) = match opens_quote(text) {
        true => {
            quoted(text).filter(|(_, rest)| rest.chars().next().is_none_or(char::is_whitespace))?
        }
        false => text.split_once(char::is_whitespace).unwrap_or((text, "")),
    };
    Some((word, rest.trim_start()))
}

fn opens_quote(text: &str) -> bool {
    text.starts_with(QUOTES.map(|(open, _)| open))
}

fn quoted(text: &str) -> Option<(&str, &str)> {
    QUOTES
        .into_iter()
        .find_map(|(open, close)| text.strip_prefix(open)?.split_once(close))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Option<StoreCommand> {
        parse(&line[..3], line).ok()
    }

    #[test]
    fn keys_and_values_stay_as_typed() {
        for (line, key, value) in [
            ("put  /A  Grün  und blau", "/A", "Grün  und blau"),
            ("put 'a b' \" --x \"", "a b", " --x "),
            ("put “a b” c", "a b", "c"),
            ("put a ''", "a", ""),
            (r#"put a {"b": "it's"}"#, "a", r#"{"b": "it's"}"#),
            (r#"put a "b" or "c""#, "a", r#""b" or "c""#),
        ] {
            let (key, value) = (key.to_owned(), value.to_owned());
            assert_eq!(parsed(line), Some(StoreCommand::Put { key, value }));
        }
        for (line, key, is_prefix) in [
            ("get A", "A", false),
            ("get '--prefix'", "--prefix", false),
            ("get 'a b' --prefix", "a b", true),
            ("get --prefix /a", "/a", true),
            ("get --prefix", "", true),
        ] {
            let key = key.into();
            assert_eq!(
                parsed(line),
                Some(StoreCommand::Get(Keys { key, is_prefix }))
            );
        }
    }

    #[test]
    fn an_unclear_line_is_refused() {
        let lines = "put|put a|put '' b|put a 'b|put 'a'b c|put a b --lease=1|put a \u{fffd}|get|del a b|del --prefix";
        for line in lines.split('|') {
            assert_eq!(parsed(line), None, "{line}");
        }
    }
}
