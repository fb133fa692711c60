//! The options that choose the signing key, and their help.

use super::options::text;
use clap::ArgMatches;
use synod_chain::Wallet;
use synod_command::signer::KeySource;

const KEY_HELP: &str = "\
Sign with --keystore FILE. On the development chain (id 31337) only, SYNOD_KEY may hold the private key instead, as
64 hex digits.";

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
    }
}

pub(crate) fn open(args: &ArgMatches, chain_id: u64) -> anyhow::Result<Wallet> {
    synod_command::signer::open(source(args), chain_id)
}
