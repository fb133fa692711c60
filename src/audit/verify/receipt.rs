//! `synod verify` for a receipt. It contacts nothing, unless `--collateral` names a server.

mod describe;
mod members;
mod report;
mod requirements;

use super::options::Options;
use super::{EXIT_REFUSED, EXIT_SIMULATED, EXIT_VERIFIED, ask};
use crate::args::{flag, switch};
use crate::output::plain;
use anyhow::{anyhow, bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use requirements::Requirements;
use synod_attest::quote;
use synod_proof::{ProvenOperation, SignedRead};
use synod_receipt::{Class, RECEIPT_MAX, Receipt, Verifier};
use synod_wire::Address;

/// The options that describe one node's evidence. A receipt has several nodes' evidence, of any age.
const EVIDENCE_ONLY: [&str; 6] = [
    "token",
    "wallet",
    "instance",
    "evidence-hash",
    "report-data",
    "compose",
];
/// Only this much of an oversized file is decoded.
const SNIFF_LEN: usize = 4_096;

fn own_options() -> impl Iterator<Item = Arg> {
    let members = "Require signatures of a majority of the voters in this output of synod contract members --json";
    let details = switch(
        "details",
        "List every check, also those of each signer's evidence",
    );
    requirements::options()
        .into_iter()
        .chain([flag("members", "FILE", members), details])
}

pub(super) fn arguments(command: Command) -> Command {
    let command = command.next_help_heading("Receipts").args(own_options());
    command.next_help_heading(None)
}

/// The file's text, if the file is meant to be a receipt.
pub(super) fn recognise(bytes: &[u8]) -> anyhow::Result<Option<String>> {
    let fits = bytes.len() <= RECEIPT_MAX;
    let text = synod_input::text(if fits { bytes } else { &bytes[..SNIFF_LEN] });
    let text = text.ok().filter(|text| Receipt::is_receipt(text));
    ensure!(fits || text.is_none(), synod_receipt::ParseError::TooLong);
    Ok(text)
}

/// Fails if an option for receipts was given with other evidence.
pub(super) fn reject_options(args: &ArgMatches) -> anyhow::Result<()> {
    let mut names = own_options().map(|option| option.get_id().to_string());
    let is_given = |name: &str| args.value_source(name) == Some(ValueSource::CommandLine);
    // Other evidence always gets the details.
    match names.find(|name| name != "details" && is_given(name)) {
        Some(name) => bail!(
            "--{name} needs a receipt, but this is not one. Pass the JSON file that synod receipt wrote, with no text around it"
        ),
        None => Ok(()),
    }
}

/// Returns the output and the exit code.
pub(super) fn run(
    args: &ArgMatches,
    options: &Options,
    origin: &str,
    text: &str,
    now: u64,
) -> anyhow::Result<(String, u8)> {
    if let Some(name) = EVIDENCE_ONLY.iter().find(|name| args.contains_id(name)) {
        bail!("--{name} does not apply to a receipt. Remove it");
    }
    let receipt = parse(origin, text)?;
    let mut verifier = Verifier::new(options.policy.clone());
    verifier.signer_quorum = options.signer_quorum;
    verifier.chain_id = options.expected.chain_id;
    verifier.contract = options.expected.contract.map(Address);
    if let Some(path) = args.get_one::<String>("members") {
        members::read(path, &mut verifier)?;
    }
    verifier.at = options.at.or(options.collateral.as_ref().map(|_| now));
    let requirements = Requirements::read(args)?;
    let collateral = crate::runtime::block_on(add_collateral(options, &receipt, &mut verifier))??;
    let mut verdict = verifier.verify(&receipt);
    requirements.check(
        &receipt.proof,
        receipt.kvs.as_deref().unwrap_or_default(),
        &mut verdict,
    );
    let report = report::Report {
        options,
        origin,
        collateral: &collateral,
        receipt: &receipt,
        verdict: &verdict,
        details: args.get_flag("details"),
        has_history: !verifier.voter_history.is_empty(),
    };
    let code = match verdict.class() {
        Class::Verified => EXIT_VERIFIED,
        Class::Simulated => EXIT_SIMULATED,
        Class::Refused => EXIT_REFUSED,
    };
    match options.json {
        true => Ok((report.json()?, code)),
        false => Ok((report.text(), code)),
    }
}

fn parse(origin: &str, text: &str) -> anyhow::Result<Receipt> {
    Receipt::parse(text).map_err(|why| match serde_json::from_str::<ProvenOperation>(text) {
        Ok(ProvenOperation { inclusion, .. }) => anyhow!(
            "{origin} is a counter's answer, which lacks the signers' evidence. Fetch its receipt with: \
             synod receipt operation {} {} --output FILE",
            inclusion.index,
            inclusion.position
        ),
        Err(_) if !text.contains("receipt_version") && serde_json::from_str::<SignedRead>(text).is_ok() => anyhow!(
            "{origin} is a signed read without the signers' evidence. Fetch a receipt with: synod kv get KEY --prove"
        ),
        Err(_) => anyhow!("cannot parse {origin}: {}", plain(&why.to_string())),
    })
}

/// Fetches `--collateral` once for each platform, and says where the collateral is from.
async fn add_collateral(
    options: &Options,
    receipt: &Receipt,
    verifier: &mut Verifier,
) -> anyhow::Result<String> {
    let mut origin = "in the receipt".to_owned();
    for bytes in receipt.evidence.iter().map(|it| &it.document.quote) {
        if let Ok(platform) = quote::platform_id(bytes)
            && !verifier.collateral.contains_key(&platform)
            && let Some((collateral, place)) = ask::collateral(options, bytes).await?
        {
            verifier.collateral.insert(platform, collateral);
            origin = place;
        }
    }
    Ok(origin)
}
