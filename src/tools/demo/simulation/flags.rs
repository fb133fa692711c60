//! Readers for the option values that `up`, `devnet` and `bench` share.

use anyhow::Context;
use std::path::PathBuf;
use synod_command::files::typed_path;
use tempfile::TempDir;

/// Separates the messages of one error, so that they line up after `synod: `.
pub(crate) const NEXT_FAULT: &str = "\n       ";

/// Reads a whole number from 1 to `max`.
pub fn up_to(max: u64, text: &str) -> Result<u64, String> {
    match synod_input::integer(text) {
        Ok(number) if (1..=max).contains(&number) => Ok(number),
        _ => Err(format!("must be a whole number from 1 to {max}")),
    }
}

pub fn port(text: &str) -> Result<u16, String> {
    let number = up_to(u16::MAX.into(), text)?;
    u16::try_from(number).map_err(|why| why.to_string())
}

/// Reads the number of option `name`. If it is invalid, adds a message to `faults` and returns 1.
pub(crate) fn number(name: &str, text: &str, max: u64, faults: &mut Vec<String>) -> u64 {
    up_to(max, text).unwrap_or_else(|why| {
        faults.push(format!("Invalid --{name} {text:?}: {why}."));
        1
    })
}

pub(crate) fn port_number(name: &str, text: &str, faults: &mut Vec<String>) -> u16 {
    u16::try_from(number(name, text, u16::MAX.into(), faults)).unwrap_or(u16::MAX)
}

/// Reads a path flag, and expands `~` unless the path exists exactly as written.
pub(crate) fn path(name: &str, text: Option<&str>) -> anyhow::Result<Option<PathBuf>> {
    let path = text.map(typed_path);
    path.transpose().with_context(|| format!("--{name}"))
}

/// Creates the directory of `--data-dir`, or else a temporary one, which is deleted when its guard is dropped.
pub(crate) fn data_dir(text: Option<&str>) -> anyhow::Result<(PathBuf, Option<TempDir>)> {
    let (dir, temporary) = match path("data-dir", text)? {
        Some(dir) => (dir, None),
        None => {
            let temporary = tempfile::Builder::new().prefix("synod-").tempdir()?;
            (temporary.path().to_owned(), Some(temporary))
        }
    };
    super::datadir::private_dir(&dir)?;
    Ok((dir, temporary))
}
