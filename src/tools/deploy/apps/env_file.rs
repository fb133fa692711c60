//! Reads an application's variables from a `.env` file, and writes them for a provider's CLI. No error quotes a value.

use crate::file::Kind;
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;

pub(super) type Variables = BTreeMap<String, String>;

/// Follows Docker Compose, but refuses what that would expand.
pub(super) fn parse(text: &str) -> Result<Variables> {
    let mut all = Variables::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            let (name, value) = assignment(line).with_context(|| format!("line {number}"))?;
            all.insert(name.to_owned(), value);
        }
    }
    Ok(all)
}

fn assignment(line: &str) -> Result<(&str, String)> {
    let (name, text) = line
        .strip_prefix("export ")
        .unwrap_or(line)
        .split_once('=')
        .context("write NAME=VALUE")?;
    let name = name.trim();
    ensure!(
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'),
        "a name has only letters, digits and underscores"
    );
    let quote = text
        .trim_start()
        .chars()
        .next()
        .filter(|it| ['"', '\''].contains(it));
    let value = match quote {
        None => text.split(" #").next().unwrap_or_default().trim(),
        Some(quote) => {
            let (value, rest) = text.trim_start()[1..]
                .split_once(quote)
                .context("the quote is not closed. Write the value on one line")?;
            ensure!(
                rest.is_empty() || rest.trim_start().starts_with('#'),
                "text follows the closing quote. Use the other kind of quotes"
            );
            value
        }
    };
    ensure!(
        quote == Some('\'') || !(value.contains('$') || quote.is_some() && value.contains('\\')),
        "Docker Compose would expand $ or \\ in {name}. Write the final value in single quotes"
    );
    Ok((name, value.to_owned()))
}

/// `vmm-cli.py` takes each value as it is, without the spaces around it. Phala's CLI reads quotes and comments.
pub(super) fn write(variables: &Variables, provider: Kind) -> Result<String> {
    let mut text = String::new();
    for (name, value) in variables {
        let is_plain = value.trim() == value
            && (provider != Kind::Phala || !value.contains(['#', '"', '\'', '`']));
        let quote = ["'", "`"]
            .into_iter()
            .find(|it| provider == Kind::Phala && !value.contains(it) && !value.ends_with('\\'));
        let quote = match (is_plain, quote) {
            (true, _) => "",
            (false, Some(quote)) => quote,
            (false, None) => bail!(
                "the provider's CLI would change the value of {name}. Remove its outer spaces or its quotes"
            ),
        };
        text += &format!("{name}={quote}{value}{quote}\n");
    }
    Ok(text)
}
