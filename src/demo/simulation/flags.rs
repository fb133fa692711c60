//! Flags and value readers that `up`, `devnet` and `bench` share.

pub(crate) use crate::args::flag;
use crate::args::typed_path;
use anyhow::Context;
use clap::{Arg, ArgMatches};
use dstack_simulator::HostVersion;
use std::path::PathBuf;
use tempfile::TempDir;

/// Separates the messages of one error, so that they line up after `synod: `.
pub(crate) const NEXT_FAULT: &str = "\n       ";

pub(crate) fn other_chain() -> Arg {
    let help = "Use the development chain on this port of 127.0.0.1 instead of the embedded one. It needs chain id \
                31337 and anvil's ten default accounts";
    flag("dev-chain", "PORT", help).value_parser(port)
}

pub(crate) fn dstack_version() -> Arg {
    let help =
        "dstack release to simulate [default: that of the data directory, or 0.6 for a new one]";
    flag("dstack-version", "0.5|0.6", help)
        .value_parser(|text: &str| synod_input::value(text).parse::<HostVersion>())
}

/// Reads a whole number from 1 to `max`.
pub(crate) fn up_to(max: u64, text: &str) -> Result<u64, String> {
    match synod_input::integer(text) {
        Ok(number) if (1..=max).contains(&number) => Ok(number),
        Err(why @ synod_input::Error::Separator) => Err(why.to_string()),
        _ => Err(format!("must be a whole number from 1 to {max}")),
    }
}

fn port(text: &str) -> Result<u16, String> {
    let number = up_to(u16::MAX.into(), text)?;
    u16::try_from(number).map_err(|why| why.to_string())
}

/// Reads a number flag that has a default. If it is invalid, adds a message to `faults` and returns 1.
pub(crate) fn number(args: &ArgMatches, name: &str, max: u64, faults: &mut Vec<String>) -> u64 {
    let text = args.get_one::<String>(name).map_or("", String::as_str);
    up_to(max, text).unwrap_or_else(|why| {
        faults.push(format!("Invalid --{name} {text:?}: {why}."));
        1
    })
}

pub(crate) fn port_number(args: &ArgMatches, name: &str, faults: &mut Vec<String>) -> u16 {
    u16::try_from(number(args, name, u16::MAX.into(), faults)).unwrap_or(u16::MAX)
}

/// Reads a path flag, and expands `~` unless the path exists exactly as written.
pub(crate) fn path(args: &ArgMatches, name: &str) -> anyhow::Result<Option<PathBuf>> {
    let path = args.get_one::<String>(name).map(|text| typed_path(text));
    path.transpose().with_context(|| format!("--{name}"))
}

/// Creates the directory of `--data-dir`, or else a temporary one, which is deleted when its guard is dropped.
pub(crate) fn data_dir(args: &ArgMatches) -> anyhow::Result<(PathBuf, Option<TempDir>)> {
    let (dir, temporary) = match path(args, "data-dir")? {
        Some(dir) => (dir, None),
        None => {
            let temporary = tempfile::Builder::new().prefix("synod-").tempdir()?;
            (temporary.path().to_owned(), Some(temporary))
        }
    };
    super::datadir::private_dir(&dir)?;
    Ok((dir, temporary))
}
