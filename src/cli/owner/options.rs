//! The options that the owner's commands share.

use crate::args::{switch, value};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
pub(super) use synod_chain::operator::account as address;
use synod_chain::{Chain, ChainSettings, Pace, Roots};
use synod_command::output::warn_once;
use synod_command::owner;
use synod_command::parse::with_scheme;
use synod_wire::Address;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The global options of `synod contract`.
pub(super) fn arguments(command: Command) -> Command {
    let rpc = value("rpc", "URL")
        .env("SYNOD_RPC")
        .hide_env_values(true)
        .default_value("http://127.0.0.1:8545")
        .help("JSON-RPC endpoint. With a comma-separated list, a majority must agree");
    let rpc_ca = value("rpc-ca", "FILE")
        .env("SYNOD_RPC_CA")
        .help("Root certificates (PEM) for an https:// endpoint [default: the public roots]");
    let unsigned = switch(
        "unsigned",
        "Print the unsigned transaction for a cold wallet instead of sending it",
    );
    let nonce = value("nonce", "NUMBER")
        .value_parser(synod_input::integer)
        .conflicts_with("unsigned")
        .help("Nonce to use, to repeat a command safely or replace a stuck transaction [default: the next one]");
    let chain = [rpc, rpc_ca].into_iter().chain(contract_options());
    let signing = key_options()
        .into_iter()
        .chain([unsigned, nonce, yes_flag()]);
    command
        .args(chain.map(|arg| arg.global(true).help_heading("Chain")))
        .args(signing.map(|arg| arg.global(true).help_heading("Signing")))
}

pub(super) const DISCARD_NEWER: &str = "discard-newer-writes";

/// For the commands that refuse to discard writes which may still exist.
pub(super) fn discard_flag() -> Arg {
    switch(
        DISCARD_NEWER,
        "Go on although a newer backup exists or may be hidden, and lose its writes",
    )
}

/// `--contract` and `--chain-id`.
pub(super) fn contract_options() -> [Arg; 2] {
    [
        value("contract", "ADDRESS")
            .env("SYNOD_CONTRACT")
            .value_parser(address)
            .help("Address of the membership contract"),
        value("chain-id", "NUMBER")
            .env("SYNOD_CHAIN_ID")
            .default_value("31337")
            .value_parser(synod_input::integer)
            .help("Chain id of the contract. The command stops if it finds another chain"),
    ]
}

/// `--keystore` and `--password-file`.
pub(crate) fn key_options() -> [Arg; 2] {
    [
        value("keystore", "FILE").help("Encrypted key to sign with, from geth, cast or ethers"),
        value("password-file", "FILE").help(
            "File whose first line is the keystore's password [default: ask on the terminal]",
        ),
    ]
}

/// Parses whole seconds, and warns if the unit of `option` seems to be missing.
pub(super) fn seconds(option: &str, text: &str) -> anyhow::Result<u64> {
    if let Some(why) = synod_input::missing_unit(option, text) {
        warn_once(format!("warning: {option}: {why}"));
    }
    owner::seconds(text)
}

pub(super) fn yes_flag() -> Arg {
    switch("yes", "Do not ask for confirmation").short('y')
}

pub(super) fn text<'a>(args: &'a ArgMatches, name: &str) -> &'a str {
    args.get_one::<String>(name).map_or("", String::as_str)
}

pub(super) fn path(args: &ArgMatches, name: &str) -> anyhow::Result<Option<PathBuf>> {
    owner::path(name, text(args, name))
}

pub(super) fn roots(args: &ArgMatches) -> anyhow::Result<Roots> {
    owner::roots(args.get_one::<String>("rpc-ca").map(String::as_str))
}

/// The endpoints of `--rpc`, joined with commas as `synod_chain` takes them.
pub(super) fn rpc(args: &ArgMatches) -> anyhow::Result<String> {
    endpoints(text(args, "rpc"))
}

fn endpoints(text: &str) -> anyhow::Result<String> {
    let urls = synod_input::list(text).into_iter();
    let urls: Vec<String> = urls.map(|url| with_scheme(url, "http")).collect();
    ensure!(
        !urls.is_empty(),
        "no RPC endpoint. Pass --rpc URL or set SYNOD_RPC"
    );
    ensure!(
        urls.iter().collect::<BTreeSet<_>>().len() == urls.len(),
        "--rpc lists an endpoint twice, so it would count twice towards the majority. List each endpoint once"
    );
    Ok(urls.join(","))
}

pub(super) fn contract(args: &ArgMatches) -> anyhow::Result<Address> {
    let contract = args.get_one::<Address>("contract").copied();
    contract.context(
        "no contract address. Pass --deployment DIR or --contract ADDRESS, or set SYNOD_CONTRACT",
    )
}

/// Connects to the contract, and checks the chain id.
pub(super) async fn chain(args: &ArgMatches) -> anyhow::Result<Chain> {
    let settings = ChainSettings {
        rpc: rpc(args)?,
        agree: None,
        roots: roots(args)?,
        contract: contract(args)?,
        chain_id: *args.get_one::<u64>("chain-id").context("--chain-id")?,
        timeout: TIMEOUT,
        pace: Pace::default(),
    };
    let chain = Chain::connect(&settings).await;
    chain.context(
        "cannot read the contract given by --rpc (SYNOD_RPC) and --contract (SYNOD_CONTRACT)",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mixed_case_address_needs_its_checksum() {
        let checked = "0x7E5F4552091A69125d5DfCb7b8C2659029395Bdf";
        let expected = address(checked).unwrap();
        for text in [
            checked.to_lowercase(),
            checked.to_uppercase(),
            format!(" '{checked}'\r\n"),
        ] {
            assert_eq!(address(&text), Ok(expected), "{text}");
        }
        let mistyped = checked.replacen('E', "e", 1);
        for text in [
            mistyped.replace("0x", "0X"),
            format!("'{mistyped}'"),
            mistyped,
        ] {
            assert!(
                address(&text).unwrap_err().to_string().contains("checksum"),
                "{text}"
            );
        }
    }

    #[test]
    fn an_endpoint_counts_once_however_it_is_written() {
        let list = endpoints(" localhost:8545, 'https://a.example/Key' ").unwrap();
        assert_eq!(list, "http://localhost:8545,https://a.example/Key");
        assert!(endpoints("localhost:8545, http://localhost:8545").is_err());
        assert!(endpoints(" , ").is_err());
    }
}
