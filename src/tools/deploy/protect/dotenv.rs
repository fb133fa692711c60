//! Reads `.env` and the files of `env_file` as Docker Compose does, but without the shell's variables. No error quotes a
//! value.

use super::interpolation::Interpolation;
use anyhow::{Context, Result, anyhow, bail, ensure};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;

const FILE_BYTES_MAX: u64 = 1 << 20;
/// Linux limits a variable to this size.
const VALUE_BYTES_MAX: usize = 128 << 10;

/// Each variable's value, or why it has none. That is an error only if the application uses the variable.
#[derive(Clone, Default)]
pub(crate) struct Values(BTreeMap<String, Result<String, String>>);

/// How the values of a file are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// With quotes, comments and variables.
    Dotenv,
    /// Each is the rest of its line.
    Raw,
}

impl Values {
    pub(crate) fn get(&self, name: &str) -> Result<Option<String>> {
        self.0
            .get(name)
            .cloned()
            .transpose()
            .map_err(|why| anyhow!(why))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Adds the variables of a file. Its values can refer to those of `outer`, and otherwise to earlier ones.
    pub(super) fn read(&mut self, path: &Path, format: Format, outer: &Self) -> Result<()> {
        let place = path.display().to_string();
        let mut read = || {
            let text = synod_input::text(&synod_command::owner::read(path, FILE_BYTES_MAX)?)?;
            self.parse(&text, &place, format, outer)
        };
        read().context(place.clone())
    }

    fn parse(&mut self, text: &str, place: &str, format: Format, outer: &Self) -> Result<()> {
        // A comment at the start would hide all variables.
        ensure!(
            !text.contains('\r'),
            "a line ends in a lone carriage return. Save the file with LF or CRLF"
        );
        let (mut rest, mut line) = (text, 1);
        while !rest.is_empty() {
            let (assignment, next) =
                statement(rest, format).with_context(|| format!("line {line}"))?;
            match assignment {
                Some((name, Some(template))) => {
                    let value = self
                        .expand(&template, outer)
                        .map_err(|why| format!("{place}: line {line}: {name}: {why}"));
                    self.0.insert(name.to_owned(), value);
                }
                Some((name, None)) => self
                    .0
                    .extend(outer.0.get(name).map(|it| (name.to_owned(), it.clone()))),
                None => {}
            }
            line += rest[..rest.len() - next.len()].matches('\n').count();
            rest = next;
        }
        Ok(())
    }

    fn expand(&self, template: &str, outer: &Self) -> Result<String> {
        let (is_broken, bytes) = (Cell::new(false), Cell::new(template.len()));
        let lookup = |name: &str| {
            let value = outer.0.get(name).or(self.0.get(name))?.as_ref();
            is_broken.set(is_broken.get() || value.is_err());
            bytes.set(bytes.get() + value.map_or(0, String::len));
            value
                .ok()
                .filter(|_| bytes.get() <= VALUE_BYTES_MAX)
                .cloned()
        };
        let mut interpolation = Interpolation::new(&lookup);
        let value = interpolation.expand(template)?;
        ensure!(
            bytes.get() <= VALUE_BYTES_MAX && !value.contains('\0'),
            "a variable has at most 128 KiB, and no NUL. Mount a file instead"
        );
        ensure!(
            interpolation.unset.is_empty() && !is_broken.get(),
            "its $ names a variable that has no value here. Set that above, or put the value in single quotes"
        );
        Ok(value)
    }
}

/// A name, and the value in Docker Compose's syntax for variables. A name alone takes its value from outside.
type Assignment<'a> = (&'a str, Option<String>);

/// Reads one assignment, comment or empty line, and returns the remaining text.
fn statement(text: &str, format: Format) -> Result<(Option<Assignment<'_>>, &str)> {
    let text = text.trim_start_matches(|c: char| c.is_whitespace() && c != '\n');
    let (line, next) = text.split_once('\n').unwrap_or((text, ""));
    if line.is_empty() || line.starts_with('#') {
        return Ok((None, next));
    }
    let (name, value) = line
        .split_once(['=', ':'])
        .map_or((line, None), |it| (it.0, Some(it.1)));
    let name = name
        .strip_prefix("export")
        .filter(|it| it.starts_with([' ', '\t']))
        .unwrap_or(name)
        .trim();
    ensure!(
        !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_alphanumeric() || "_.-[]".contains(c)),
        "write NAME=VALUE, with a name of letters, digits and underscores"
    );
    let Some(value) = value else {
        return Ok((Some((name, None)), next));
    };
    let start = line.len() - value.trim_start().len();
    let (template, next) = match (format, line[start..].chars().next()) {
        (Format::Raw, _) => (value.replace('$', "$$"), next),
        (Format::Dotenv, Some(quote @ ('"' | '\''))) => {
            let (template, rest) = quoted(&text[start + 1..], quote)?;
            let (tail, next) = rest.split_once('\n').unwrap_or((rest, ""));
            ensure!(
                tail.trim().is_empty() || tail.trim().starts_with('#'),
                "text follows the closing quote. Write a quote within the value as \\{quote}"
            );
            (template, next)
        }
        (Format::Dotenv, _) => (
            line[start..]
                .split(" #")
                .next()
                .unwrap_or_default()
                .trim_end()
                .to_owned(),
            next,
        ),
    };
    Ok((Some((name, Some(template))), next))
}

/// Reads a value up to its closing quote, and returns the remaining text.
fn quoted(text: &str, quote: char) -> Result<(String, &str)> {
    let (mut template, mut chars) = (String::new(), text.chars());
    while let Some(c) = chars.next() {
        let escaped = if c == '\\' { chars.next() } else { None };
        match (c, escaped, quote) {
            (_, None, '\'') if c == quote => {
                return Ok((template.replace('$', "$$"), chars.as_str()));
            }
            (_, None, _) if c == quote => return Ok((template, chars.as_str())),
            (_, None, _) => template.push(c),
            (_, Some(it), _) if it == quote => template.push(it),
            (_, Some('$'), '"') => template += "$$",
            (_, Some('0'), '"') => {
                bail!("\\0 would be an octal escape. Put the value in single quotes")
            }
            (_, Some(it), '"') if "abfnrtv\\".contains(it) => {
                let meanings = "abfnrtv\\".chars().zip("\x07\x08\x0c\n\r\t\x0b\\".chars());
                template.extend(meanings.filter(|pair| pair.0 == it).map(|pair| pair.1));
            }
            (_, Some(it), _) => template.extend([c, it]),
        }
    }
    bail!("a quote is not closed")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Result<Option<String>> {
        let mut values = Values::default();
        values.parse(text, "file", Format::Dotenv, &Values::default())?;
        values.get("A")
    }

    #[test]
    fn values_are_those_that_docker_compose_reads() {
        for (text, expected) in [
            ("# note\n\n export A = one two # note", "one two"),
            ("A=a#b=c\\n\"", "a#b=c\\n\""),
            ("A: b", "b"),
            ("A=\nB=1", ""),
            (r##"A='$x #"\\ \' \n'"##, r##"$x #"\\ ' \n"##),
            (r#"A=" it's \"\\\$x\n\d" # note"#, " it's \"\\$x\n\\d"),
            ("A='one\ntwo'", "one\ntwo"),
            ("B=1\nA=$B-${C:-2}$$\nB=$unset", "1-2$"),
        ] {
            assert_eq!(value(text).unwrap().as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn a_value_that_would_change_is_refused_without_being_shown() {
        for text in [
            "A=pa$secret",
            "B=$secret\nA=${B:-1}",
            "A=\"secret",
            "A='secret'x",
            "A B=secret",
            "A=${secret",
            "# note\rA=secret",
        ] {
            assert!(
                !format!("{:#}", value(text).unwrap_err()).contains("secret"),
                "{text}"
            );
        }
    }
}
