//! Builders and parsers for command-line options that several commands share.

use anyhow::{Context, ensure};
use clap::{Arg, ArgAction};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

pub(crate) fn switch(name: &'static str, help: &'static str) -> Arg {
    let arg = Arg::new(name).long(name);
    arg.action(ArgAction::SetTrue).help(help)
}

pub(crate) fn flag(name: &'static str, value_name: &'static str, help: &'static str) -> Arg {
    value(name, value_name).help(help)
}

pub(crate) fn value(name: &'static str, value_name: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value_name)
}

/// Removes quotes and expands `~`, unless a file has exactly the typed name.
pub(crate) fn typed_path(text: &str) -> Result<PathBuf, synod_input::Error> {
    match Path::new(text).exists() {
        true => Ok(text.into()),
        false => synod_input::path(text, crate::variable("HOME").as_deref()),
    }
}

/// Hex in either case, with or without `0x`.
pub(crate) fn typed_hex(text: &str) -> Result<Vec<u8>, String> {
    let text = synod_input::word(text);
    hex::decode(text.strip_prefix("0x").unwrap_or(&text)).map_err(|why| format!("not hex: {why}"))
}

pub(crate) fn fixed<const N: usize>(text: &str) -> Result<[u8; N], String> {
    let bytes = typed_hex(text)?;
    let found = bytes.len();
    <[u8; N]>::try_from(bytes).map_err(|_| {
        format!(
            "expected {N} bytes ({} hex digits), found {found} bytes",
            2 * N
        )
    })
}

/// An address that a command only compares. Earlier releases accepted a wrong checksum, also in measured command lines.
pub(crate) fn address_or_warn(text: &str) -> Result<[u8; 20], String> {
    fixed(text).inspect(|_| warn_of_checksums(text))
}

pub(crate) fn warn_of_checksums(text: &str) {
    for why in synod_input::wrong_checksums(text) {
        writeln!(io::stderr(), "warning: {why}").ok();
    }
}

/// Reads a file, but at most one byte more than `len_max`, so that the caller can tell a file that is too long.
pub(crate) fn read_file(path: &Path, len_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path)?;
    file.take(len_max + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(crate) fn secret(text: &str) -> anyhow::Result<String> {
    const TOKEN_LEN_MAX: u64 = 1_024;
    let expand = |path| synod_input::path(path, crate::variable("HOME").as_deref());
    let Some(path) = text.strip_prefix("file:") else {
        ensure!(
            !expand(text).is_ok_and(|path| path.is_file()),
            "the value of --http-token is the path of a file. Write file:PATH to read the token from it"
        );
        return Ok(text.to_owned());
    };
    let read = || {
        let bytes = read_file(&expand(path)?, TOKEN_LEN_MAX)?;
        ensure!(
            bytes.len() as u64 <= TOKEN_LEN_MAX,
            "the file is larger than {TOKEN_LEN_MAX} bytes"
        );
        // a token contains no spaces
        Ok(synod_input::secret(&bytes)?.trim_end().to_owned())
    };
    read().with_context(|| format!("cannot read --http-token file:{path}"))
}
