//! The options that choose the signing key, and their help.

use super::options::text;
use clap::ArgMatches;
use synod_chain::Wallet;
use synod_command::signer::KeySource;

const KEY_HELP: &str = "\
Sign with --keystore FILE. On the development chain (id 31337) only, SYNOD_KEY may hold the private key instead, as
64 hex digits. A --deployment on the simulator needs neither.";

/// The end of `--help` for a command that signs.
pub(super) fn help(examples: &str) -> String {
    format!(
        "{KEY_HELP}\n\nExamples:\n  {}",
        examples.replace('\n', "\n  ")
    )
}

pub(super) fn source(args: &ArgMatches) -> KeySource<'_> {
    KeySource {
        keystore: args.get_one::<String>("keystore").map(String::as_str),
        password_file: text(args, "password-file"),
        // A switch always has a value, so this finds those that the command has.
        cold_flag: ["print", "unsigned"]
            .into_iter()
            .find(|id| args.try_contains_id(id).is_ok_and(|it| it)),
    }
}

pub(crate) fn open(args: &ArgMatches, chain_id: u64) -> anyhow::Result<Wallet> {
    #[cfg(feature = "demo")]
    if let Some(wallet) = simulated_owner(args, chain_id) {
        return Ok(wallet);
    }
    synod_command::signer::open(source(args), chain_id)
}

/// The owner of a deployment on the simulator, unless the user has named a key.
#[cfg(feature = "demo")]
fn simulated_owner(args: &ArgMatches, chain_id: u64) -> Option<Wallet> {
    let has_key = source(args).keystore.is_some() || synod_command::variable("SYNOD_KEY").is_some();
    if has_key || chain_id != synod_receipt::DEVELOPMENT_CHAIN {
        return None;
    }
    // Commands that name an application look in the default folder.
    let default = args
        .try_contains_id(crate::deployment::APPLICATION)
        .is_ok_and(|it| it)
        .then_some("deploy");
    let dir = args
        .try_get_one::<String>("deployment")
        .ok()?
        .map(String::as_str)
        .or(default)?;
    let dir = synod_command::files::typed_path(dir).ok()?;
    synod_deploy::Published::open(&dir).ok()?.simulated_owner()
}
