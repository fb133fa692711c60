//! Reads `.env` and the files of `env_file` as Docker Compose does, but without the shell's variables. No error quotes a
//! value.

use super::interpolation::Interpolation;
use anyhow::{Context, Result, anyhow, bail, ensure};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};

const FILE_BYTES_MAX: u64 = 1 << 20;
/// Linux limits a variable to this size.
const VALUE_BYTES_MAX: usize = 128 << 10;
/// Bounds all copies of the values together, because a short file can refer to a long value many times.
const COPIED_BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(super) struct Values {
    /// Each variable's value, or why it has none. That is an error only if the application uses the variable.
    all: BTreeMap<String, Result<Rc<str>, String>>,
    /// The names that anything has asked for.
    used: RefCell<BTreeSet<String>>,
    copied_bytes: Cell<usize>,
}

/// Reads a file of variables. Secret managers provide one as a named pipe, which may deliver its text only once.
fn read_text(path: &Path) -> Result<String> {
    static PIPES: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());
    let read = || {
        anyhow::Ok(synod_input::text(&synod_command::owner::read(
            path,
            FILE_BYTES_MAX,
        )?)?)
    };
    let (false, Ok(pipe)) = (path.is_file(), path.canonicalize()) else {
        return read();
    };
    let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    if !pipes.contains_key(&pipe) {
        pipes.insert(pipe.clone(), read()?);
    }
    Ok(pipes[&pipe].clone())
}

/// How the values of a file are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// With quotes, comments and variables.
    Dotenv,
    /// Each is the rest of its line.
    Raw,
}

impl Values {
    pub(super) fn get(&self, name: &str) -> Result<Option<String>> {
        let Some(value) = self.all.get(name) else {
            return Ok(None);
        };
        self.mark_used(name);
        let value = value.as_ref().map_err(|why| anyhow!("{why}"))?;
        self.copied_bytes
            .update(|it| it.saturating_add(value.len()));
        ensure!(
            self.copied_bytes.get() <= COPIED_BYTES_MAX,
            "the variables refer to more than {} MiB of values. Mount large values as files",
            COPIED_BYTES_MAX >> 20
        );
        Ok(Some(value.to_string()))
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.all.insert(name.to_owned(), Ok(value.into()));
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.all.keys().map(String::as_str)
    }

    pub(super) fn mark_used(&self, name: &str) {
        self.used.borrow_mut().insert(name.to_owned());
    }

    /// The names that nothing has asked for.
    pub(super) fn unused(&self) -> Vec<String> {
        let used = self.used.borrow();
        self.all
            .keys()
            .filter(|it| !used.contains(*it))
            .cloned()
            .collect()
    }

    /// Adds the variables of a file. Its values can refer to those of `outer`, and otherwise to earlier ones.
    pub(super) fn read(&mut self, path: &Path, format: Format, outer: &Self) -> Result<()> {
        let place = path.display().to_string();
        let read = read_text(path).and_then(|text| self.parse(&text, &place, format, outer));
        read.context(place)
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
                    self.all.insert(name.to_owned(), value.map(Rc::from));
                }
                Some((name, None)) => self
                    .all
                    .extend(outer.all.get(name).map(|it| (name.to_owned(), it.clone()))),
                None => {}
            }
            line += rest[..rest.len() - next.len()].matches('\n').count();
            rest = next;
        }
        Ok(())
    }

    fn expand(&self, template: &str, outer: &Self) -> Result<String> {
        let failure = RefCell::new(None);
        let lookup = |name: &str| {
            let holder = if outer.all.contains_key(name) {
                outer
            } else {
                self
            };
            holder.get(name).unwrap_or_else(|why| {
                // The error of a broken value would grow with each reference to it.
                failure.replace(Some(holder.all[name].is_ok().then_some(why)));
                None
            })
        };
        let mut interpolation = Interpolation::new(&lookup);
        let value = interpolation.expand(template)?;
        let failure = failure.take();
        let is_broken = failure.is_some();
        failure.flatten().map_or(Ok(()), Err)?;
        check_value(&value)?;
        ensure!(
            interpolation.unset.is_empty() && !is_broken,
            "its $ names a variable that has no value here. Set that above, or put the value in single quotes"
        );
        Ok(value)
    }
}

/// Fails unless Linux can pass the value to a program.
pub(super) fn check_value(value: &str) -> Result<()> {
    ensure!(
        value.len() <= VALUE_BYTES_MAX && !value.contains('\0'),
        "a variable has at most 128 KiB, and no NUL. Mount a file instead"
    );
    Ok(())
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
