//! Authenticates the variables of `synod guard` and `synod sidecar`.

use anyhow::anyhow;
use clap::ArgMatches;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use synod_attest::variables::{HASHES_OPTION, Hashes, REMEDY, SECRET_VARIABLE};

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
