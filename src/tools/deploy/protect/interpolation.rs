//! Substitutes variables as Docker Compose does.

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeSet;

const DEPTH_MAX: usize = 32;

pub(super) struct Interpolation<'a> {
    lookup: &'a dyn Fn(&str) -> Option<String>,
    /// The variables that had neither a value nor a default. They have become empty.
    pub unset: BTreeSet<String>,
}

impl<'a> Interpolation<'a> {
    pub(super) fn new(lookup: &'a dyn Fn(&str) -> Option<String>) -> Self {
        Self {
            lookup,
            unset: BTreeSet::new(),
        }
    }

    /// Returns the literal text. No error quotes it.
    pub(super) fn expand(&mut self, mut text: &str) -> Result<String> {
        let mut literal = String::new();
        while let Some((before, after)) = text.split_once('$') {
            literal += before;
            let (name, rule, rest) = match after.strip_prefix('{') {
                Some(braced) => {
                    let end = closing_brace(braced)?;
                    let (name, rule) = split_name(&braced[..end]);
                    ensure!(
                        !name.is_empty(),
                        "a ${{ has no name. Write $$ for a dollar sign"
                    );
                    (name, rule, &braced[end + 1..])
                }
                None => {
                    let (name, rest) = split_name(after);
                    (name, "", rest)
                }
            };
            if name.is_empty() {
                literal.push('$');
                text = rest.strip_prefix('$').unwrap_or(rest);
            } else {
                literal += &self.value(name, rule)?;
                text = rest;
            }
        }
        Ok(literal + text)
    }

    /// `rule` is what follows the name within the braces, such as `:-default`.
    fn value(&mut self, name: &str, rule: &str) -> Result<String> {
        let value = (self.lookup)(name).filter(|it| !(it.is_empty() && rule.starts_with(':')));
        let mut operand = rule.strip_prefix(':').unwrap_or(rule).chars();
        match (operand.next(), value) {
            (None | Some('?' | '-'), Some(value)) => Ok(value),
            (Some('-'), None) | (Some('+'), Some(_)) => self.expand(operand.as_str()),
            (Some('+'), None) => Ok(String::new()),
            (None | Some('?'), None) => {
                self.unset.insert(name.to_owned());
                Ok(String::new())
            }
            (Some(_), _) => bail!("a ${{…}} has an unknown form. Write $$ for a dollar sign"),
        }
    }
}

fn split_name(text: &str) -> (&str, &str) {
    let end = text
        .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .unwrap_or(text.len());
    text.split_at(if text.starts_with(|c: char| c.is_ascii_digit()) {
        0
    } else {
        end
    })
}

fn closing_brace(text: &str) -> Result<usize> {
    let mut depth = 1;
    let end = text.find(|c| {
        depth = depth + usize::from(c == '{') - usize::from(c == '}');
        depth == 0 || depth > DEPTH_MAX
    });
    end.filter(|_| depth == 0)
        .context("a ${ is not closed. Write $$ for a dollar sign")
}

#[test]
fn each_form_has_the_value_that_docker_compose_gives_it() {
    let lookup = |name: &str| {
        [("A", "a"), ("E", "")]
            .into_iter()
            .find(|it| it.0 == name)
            .map(|it| it.1.to_owned())
    };
    for (text, expected, unset) in [
        ("$A${A}$$A $ 1$1$", Some("aa$A $ 1$1$"), ""),
        ("${E:-1}${E-2}${U-${V:-3}}}", Some("13}"), ""),
        ("${A:+1}${E:+2}${E+3}${U+$V}${A:-$V}", Some("13a"), ""),
        ("${E?}${E:?why}$U", Some(""), "EU"),
        ("${A", None, ""),
        ("${A/b}", None, ""),
    ] {
        let mut interpolation = Interpolation::new(&lookup);
        assert_eq!(
            interpolation.expand(text).ok().as_deref(),
            expected,
            "{text}"
        );
        assert_eq!(String::from_iter(interpolation.unset), unset, "{text}");
    }
}
