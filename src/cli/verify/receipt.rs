//! `synod verify` for a receipt. It contacts nothing, unless `--collateral` names a server.

mod report;

use super::options::{self, Options};
use super::{EXIT_REFUSED, EXIT_SIMULATED, EXIT_VERIFIED, ask, subject};
use crate::args::{fixed, value};
use crate::output::plain;
use anyhow::{Context, anyhow, bail, ensure};
use clap::{ArgMatches, Command};
use serde::Deserialize;
use synod_attest::quote;
use synod_proof::{KvChange, Operation, ProvenOperation, Voter};
use synod_receipt::{Class, RECEIPT_MAX, Receipt, Verdict, Verifier};
use synod_wire::{Address, Hash, Incarnation, SessionPublic, Token};

/// The options that describe one node's evidence. A receipt has several nodes' evidence, of any age.
const EVIDENCE_ONLY: [&str; 8] = [
    "token",
    "wallet",
    "instance",
    "evidence-hash",
    "report-data",
    "compose",
    "nonce",
    "nonce-time",
];
/// Only this much of an oversized file is decoded.
const SNIFF_LEN: usize = 4_096;
const MEMBERS_LEN_MAX: u64 = 4 << 20;
/// The limit of a put.
const VALUE_LEN_MAX: u64 = 3 << 19;

pub(super) fn arguments(command: Command) -> Command {
    command
        .next_help_heading("Receipts")
        .arg(value("members", "FILE").help(
            "Require signatures of a majority of the voters in this output of synod contract members --json",
        ))
        .arg(value("value", "FILE").help("Require a put of this file's exact bytes"))
        .next_help_heading(None)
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
    match ["members", "value"].iter().find(|it| args.contains_id(it)) {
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
    let path = |name| args.get_one::<String>(name).map(String::as_str);
    let mut verifier = Verifier::new(options.policy.clone());
    verifier.chain_id = options.expected.chain_id;
    verifier.contract = options.expected.contract.map(Address);
    verifier.members = path("members").map(members).transpose()?;
    verifier.at = options.at.or(options.collateral.as_ref().map(|_| now));
    let value = path("value").map(|path| options::file("--value", path, VALUE_LEN_MAX));
    let value = value.transpose()?;
    let collateral = crate::runtime::block_on(add_collateral(options, &receipt, &mut verifier))??;
    let mut verdict = verifier.verify(&receipt);
    check_value(&receipt.proof.operation, value.as_deref(), &mut verdict);
    let report = report::Report {
        options,
        origin,
        collateral: &collateral,
        receipt: &receipt,
        verdict: &verdict,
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

/// A row of `synod contract members --json`.
#[derive(Deserialize)]
struct MemberJson {
    token_id: u64,
    incarnation: u64,
    seated: bool,
    session_key: Option<String>,
}

/// The seated voters in that output.
fn members(path: &str) -> anyhow::Result<Vec<Voter>> {
    let bytes = options::file("--members", path, MEMBERS_LEN_MAX)?;
    let read = || -> anyhow::Result<Vec<Voter>> {
        let rows: Vec<MemberJson> = serde_json::from_str(&synod_input::text(&bytes)?)
            .map_err(|why| anyhow!(plain(&why.to_string())))?;
        let voter = |row: &MemberJson| {
            let key = fixed(row.session_key.as_deref().unwrap_or_default());
            Ok(Voter {
                token: Token(row.token_id),
                incarnation: Incarnation(row.incarnation),
                session: SessionPublic(key.map_err(|why| anyhow!("session_key: {why}"))?),
            })
        };
        rows.iter().filter(|row| row.seated).map(voter).collect()
    };
    read().with_context(|| {
        format!("--members {path} is not the output of synod contract members --json")
    })
}

/// A receipt has only the hash of a put's value.
fn check_value(operation: &Operation, value: Option<&[u8]>, verdict: &mut Verdict) {
    let changes = match operation {
        Operation::Kv(operation) => operation.changes.as_slice(),
        _ => &[],
    };
    let puts = changes.iter().filter_map(|change| match change {
        KvChange::Put {
            key, value_hash, ..
        } => Some((key, *value_hash)),
        _ => None,
    });
    let puts: Vec<_> = puts.collect();
    let describe =
        |(key, hash): &(&Vec<u8>, Hash)| format!("SHA-256 {hash} at {}", report::quoted(key));
    let Some(value) = value else {
        if let Some(first) = puts.first() {
            verdict.check("value", "nothing", describe(first), None);
        }
        return;
    };
    let hash = Hash(subject::hash(value));
    let matching = puts.iter().find(|(_, found)| *found == hash);
    let found = matching.or(puts.first()).map(describe);
    let found = found.unwrap_or_else(|| "no put".to_owned());
    verdict.check(
        "value",
        format!("SHA-256 {hash}"),
        found,
        matching.is_some(),
    );
}
