//! The options with which the contract's owner signs a decision.

use crate::args::{flag, switch};
use crate::owner::{options, signer};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches};
use synod_command::output;
use synod_command::parse::typed_hex;
use synod_wire::ballot::Domain;
use synod_wire::key::message_digest;

pub(in crate::owner) fn options() -> impl Iterator<Item = Arg> {
    let print = switch(
        "print",
        "Print the line for a cold wallet to sign (EIP-191), and send nothing",
    );
    let signature = flag("signature", "HEX", "The signature of that line")
        .value_parser(typed_hex)
        .conflicts_with_all(["print", "keystore"]);
    let shared = options::contract_options().into_iter();
    shared
        .chain(options::key_options())
        .chain([print, signature])
}

/// The owner's signature of a line, or `None` if `--print` has printed the line.
pub(in crate::owner) fn sign(
    args: &ArgMatches,
    message: impl FnOnce(Domain) -> String,
) -> anyhow::Result<Option<Vec<u8>>> {
    let (chain_id, contract) = (
        *args.get_one("chain-id").context("--chain-id")?,
        options::contract(args)?,
    );
    let message = message(Domain { chain_id, contract });
    if args.get_flag("print") {
        output::write(&format!("{message}\n"))?;
        return Ok(None);
    }
    if let Some(signature) = args.get_one::<Vec<u8>>("signature") {
        return Ok(Some(signature.clone()));
    }
    let (wallet, digest) = (
        signer::open(args, chain_id)?,
        message_digest(message.as_bytes()),
    );
    Ok(Some(synod_chain::operator::sign(&wallet, digest)))
}

/// A bare number is in MiB, like the node's quotas.
pub(super) fn size_bytes(text: &str) -> anyhow::Result<u64> {
    let mib = synod_input::size(text, synod_input::SizeUnit::MiB)?;
    ensure!(mib > 0, "the smallest quota is 1MiB");
    mib.checked_mul(1 << 20).context("the size is too large")
}
