//! The options that the owner's commands share, and the parsers for addresses, amounts, durations and paths.

use crate::api::with_scheme;
use crate::args::{switch, typed_path, value};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;
pub(super) use synod_chain::operator::account as address;
use synod_chain::{Chain, ChainSettings, Pace, Roots};
use synod_wire::Address;
use zeroize::Zeroizing;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Longest file of root certificates.
const ROOTS_LEN_MAX: u64 = 1 << 20;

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

pub(super) fn yes_flag() -> Arg {
    switch("yes", "Do not ask for confirmation").short('y')
}

/// Parses an amount of ether, such as `0.01`, `.5` or `2 ETH`.
pub(super) fn wei(text: &str) -> Result<u128, &'static str> {
    let text = synod_input::word(text);
    let number = text.strip_suffix("ether").or(text.strip_suffix("eth"));
    let number = number.unwrap_or(&text).trim_end();
    if number.contains(',') {
        return Err(
            "a comma is ambiguous, since it can mark decimals or thousands. Write 1000 or 1.5",
        );
    }
    let zero = if number.starts_with('.') { "0" } else { "" };
    synod_chain::ether(&format!("{zero}{number}"))
        .ok_or("not an amount of ether. Write a number with at most 18 decimals, such as 0.01")
}

/// Parses a whole number of at least 1.
pub(super) fn positive(text: &str) -> anyhow::Result<u64> {
    let number = synod_input::integer(text)?;
    ensure!(number > 0, "the number must be at least 1");
    Ok(number)
}

/// Parses a duration in whole seconds.
pub(super) fn seconds(text: &str) -> anyhow::Result<u64> {
    let duration = match synod_input::integer(text) {
        Ok(seconds) => return Ok(seconds),
        Err(why @ synod_input::Error::Separator) => return Err(why.into()),
        Err(_) => synod_input::duration(text)?,
    };
    ensure!(
        duration.subsec_nanos() == 0,
        "the duration must be a whole number of seconds"
    );
    Ok(duration.as_secs())
}

pub(super) fn text<'a>(args: &'a ArgMatches, name: &str) -> &'a str {
    args.get_one::<String>(name).map_or("", String::as_str)
}

/// The path in option `name`, with `~` expanded. A path that exists exactly as written is taken as it is.
pub(super) fn path(args: &ArgMatches, name: &str) -> anyhow::Result<Option<PathBuf>> {
    let text = text(args, name);
    if text.is_empty() {
        return Ok(None);
    }
    let path = typed_path(text);
    path.map(Some).with_context(|| format!("--{name} {text}"))
}

/// Reads a small file. The bytes are wiped on drop, since they may be a password.
pub(super) fn read(path: &Path, len_max: u64) -> anyhow::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    File::open(path)
        .and_then(|file| file.take(len_max + 1).read_to_end(&mut bytes))
        .context("cannot read the file")?;
    ensure!(
        bytes.len() as u64 <= len_max,
        "the file is larger than {len_max} bytes"
    );
    Ok(bytes)
}

pub(super) fn roots(args: &ArgMatches) -> anyhow::Result<Roots> {
    let Some(file) = path(args, "rpc-ca")? else {
        ensure!(
            !args.contains_id("rpc-ca"),
            "--rpc-ca or SYNOD_RPC_CA is empty. Name a PEM file, or remove it to use the public roots"
        );
        return Ok(Roots::default());
    };
    let load = || {
        let pem = synod_input::text(&read(&file, ROOTS_LEN_MAX)?)?;
        Roots::from_pem(&pem).map_err(anyhow::Error::msg)
    };
    load().with_context(|| format!("--rpc-ca {}", file.display()))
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
    contract.context("no contract address. Pass --contract ADDRESS or set SYNOD_CONTRACT")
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
    fn amounts_are_exact_and_never_guessed() {
        for text in ["0.5", ".5", " \"0.50\" ", "0.5 ETH", "0.5ether"] {
            assert_eq!(wei(text), Ok(500_000_000_000_000_000), "{text}");
        }
        assert_eq!(wei("1.000"), wei("1"));
        for text in ["1,000", "0,5", "1,000.5 eth"] {
            assert!(wei(text).unwrap_err().contains("ambiguous"), "{text}");
        }
        for text in ["", ".", "eth", "-1", "1 000", "1e3", "5 gwei", "0x10"] {
            assert!(wei(text).is_err(), "{text}");
        }
    }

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
            assert!(address(&text).unwrap_err().contains("checksum"), "{text}");
        }
    }

    #[test]
    fn a_lifetime_takes_units_and_is_not_rounded() {
        for text in ["86400", "24h", "1 day"] {
            assert_eq!(seconds(text).unwrap(), 86_400, "{text}");
        }
        for text in ["1.5", "500ms", "86,400", "1.000", "-1"] {
            assert!(seconds(text).is_err(), "{text}");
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
