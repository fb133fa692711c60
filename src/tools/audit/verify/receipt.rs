//! `synod verify` for a receipt. It contacts nothing, unless `--collateral` names a server.

mod describe;
mod members;
mod report;
mod requirements;

use super::options::{Options, ReceiptOptions};
use super::{Conclusion, ask};
use anyhow::{anyhow, bail, ensure};
use requirements::Requirements;
use synod_attest::quote;
use synod_attest::report_data::Nonce;
use synod_command::output::plain;
use synod_proof::{ProvenOperation, SignedRead};
use synod_receipt::{Class, RECEIPT_MAX, Receipt, Verifier};
use synod_wire::{Address, Hash};

/// Only this much of an oversized file is decoded.
const SNIFF_LEN: usize = 4_096;

/// The file's text, if the file is meant to be a receipt.
pub(super) fn recognise(bytes: &[u8]) -> anyhow::Result<Option<String>> {
    let fits = bytes.len() <= RECEIPT_MAX;
    let text = synod_input::text(if fits { bytes } else { &bytes[..SNIFF_LEN] });
    let text = text.ok().filter(|text| Receipt::is_receipt(text));
    ensure!(fits || text.is_none(), synod_receipt::ParseError::TooLong);
    Ok(text)
}

/// Fails if an option for receipts was given with other evidence.
pub(super) fn reject_options(options: &ReceiptOptions) -> anyhow::Result<()> {
    // `--details` is allowed, because other evidence always gets the details. `--absent` and `--prefix` need `--key`.
    let given = [
        ("app", options.app.is_some()),
        ("key", options.key.is_some()),
        ("value", options.value.is_some()),
        ("max-cold-starts", options.max_cold_starts.is_some()),
        ("members", options.members.is_some()),
        ("any-members", options.any_members),
    ];
    match given.iter().find(|(_, is_given)| *is_given) {
        Some((name, _)) => bail!(
            "--{name} needs a receipt, but this is not one. Pass the JSON file that synod receipt wrote, with no text around it"
        ),
        None => Ok(()),
    }
}

/// Returns the output and the conclusion.
pub(super) fn run(
    options: &Options,
    origin: &str,
    text: &str,
    now: u64,
) -> anyhow::Result<(String, Conclusion)> {
    // These describe one node's evidence. A receipt has several nodes' evidence, of any age.
    let given = [
        ("token", options.expected.token.is_some()),
        ("wallet", options.expected.wallet.is_some()),
        ("instance", options.expected.instance_id.is_some()),
        ("evidence-hash", options.evidence_hash.is_some()),
        ("report-data", options.expected.report_data.is_some()),
        ("compose", options.compose.is_some()),
    ];
    if let Some((name, _)) = given.iter().find(|(_, is_given)| *is_given) {
        bail!("--{name} does not apply to a receipt. Remove it");
    }
    let receipt = parse(origin, text)?;
    let mut verifier = Verifier::new(options.policy.clone());
    verifier.releases.clone_from(&options.releases);
    // With --nonce-time, the checkpoint must be later than that time, and its time selects the release.
    if let Some(releases) = &mut verifier.releases
        && options.expected.nonce.is_some()
        && options.expected.nonce_time.is_none()
    {
        releases.require_current(now);
    }
    verifier.signer_quorum = options.signer_quorum;
    verifier.chain_id = options.expected.chain_id;
    verifier.contract = options.expected.contract.map(Address);
    verifier.app = options.receipt.app.and_then(|it| it.0);
    if let Some(Nonce::Challenge(nonce)) = options.expected.nonce {
        verifier.nonce = Some(Hash(nonce));
    }
    verifier.any_age = options.policy.any_age;
    verifier.any_members = options.receipt.any_members;
    if let Some(path) = &options.receipt.members {
        members::read(path, &mut verifier)?;
    }
    verifier.at = options.at.or(options.collateral.as_ref().map(|_| now));
    let requirements = Requirements::read(options)?;
    let collateral =
        synod_command::runtime::block_on(add_collateral(options, &receipt, &mut verifier))??;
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
        details: options.receipt.details,
        omissions: &verifier.omissions(&receipt.proof.operation),
        has_history: !verifier.voter_history.is_empty(),
    };
    let conclusion = match verdict.class() {
        Class::Verified => Conclusion::Verified,
        Class::Simulated => Conclusion::Simulated,
        Class::Refused => Conclusion::Refused,
    };
    match options.json {
        true => Ok((report.json()?, conclusion)),
        false => Ok((report.text(), conclusion)),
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
