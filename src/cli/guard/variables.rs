//! The option with which `synod guard` and `synod sidecar` authenticate their variables.

use crate::args::flag;
use anyhow::anyhow;
use clap::{Arg, ArgMatches};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use synod_attest::variables::{HASHES_OPTION, Hashes, REMEDY, SECRET_VARIABLE};

pub(crate) fn option() -> Arg {
    let help =
        "Start only if SYNOD_VARIABLES_SECRET has one of these hashes. See docs/variables.md";
    flag(HASHES_OPTION, "HASHES", help).value_parser(str::parse::<Hashes>)
}

/// Checks the secret, if the command line asks for that. Call it before anything uses a variable.
pub(crate) fn authenticate(args: &ArgMatches) -> anyhow::Result<()> {
    let Some(hashes) = args.get_one::<Hashes>(HASHES_OPTION) else {
        return Ok(());
    };
    // A program of the same user could otherwise read the secret in /proc.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    let secret = synod_command::variable(SECRET_VARIABLE);
    hashes
        .check(secret.as_deref())
        .map_err(|why| anyhow!("{why}, so {REMEDY}"))
}
