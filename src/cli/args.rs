//! Builders and parsers for command-line options that several commands share.

use anyhow::{Context, ensure};
use clap::{Arg, ArgAction, ArgMatches};
use synod_command::files::read_file;
use synod_command::progress::Progress;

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

/// `--json`, of every command that prints what programs may want.
pub(crate) fn json_flag() -> Arg {
    switch(
        "json",
        "Print JSON. Later releases may add fields, but never rename or remove one",
    )
}

/// The progress line of a command, which `--json` and `--quiet` hide.
pub(crate) fn progress(args: &ArgMatches) -> Progress {
    // Most commands have only one of the flags, or neither.
    let is_set = |name: &str| matches!(args.try_get_one::<bool>(name), Ok(Some(true)));
    match is_set("json") || is_set("quiet") {
        true => Progress::hidden(),
        false => Progress::start(),
    }
}

/// The values of an option that can be repeated.
#[cfg(any(feature = "operator", feature = "tls"))]
pub(crate) fn all<T: Clone + Send + Sync + 'static>(args: &ArgMatches, name: &str) -> Vec<T> {
    args.get_many::<T>(name)
        .into_iter()
        .flatten()
        .cloned()
        .collect()
}

pub(crate) fn secret(text: &str) -> anyhow::Result<String> {
    const TOKEN_LEN_MAX: u64 = 1_024;
    let expand = |path| synod_input::path(path, synod_command::variable("HOME").as_deref());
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
        Ok(synod_input::secret(&bytes)?.trim().to_owned())
    };
    read().with_context(|| format!("cannot read --http-token file:{path}"))
}
