//! `synod verify` for the proof that a node has signed two histories. The signatures convict a key, and the evidence
//! shows whose key it is.

use super::options::Options;
use super::tree::{self, fact, line};
use super::{Conclusion, ask};
use anyhow::{Context, anyhow, ensure};
use serde::Deserialize;
use serde_json::json;
use synod_attest::{Class, Document, Verdict, appraise};
use synod_command::output::{self, plain};
use synod_proof::Contradiction;
use synod_receipt::DEVELOPMENT_CHAIN;
use synod_wire::{Address, ClusterId};

const VERSION: u64 = 1;

#[derive(Deserialize)]
struct File {
    contradiction_version: u64,
    proof: Contradiction,
    evidence: Option<Evidence>,
}

#[derive(Deserialize)]
struct Evidence {
    verified_at: u64,
    document: String,
}

/// Whether the file is meant to be such a proof.
pub(super) fn is_proof(bytes: &[u8]) -> bool {
    synod_input::text(bytes).is_ok_and(|text| text.contains("\"contradiction_version\""))
}

/// Returns the output and the conclusion.
pub(super) fn run(
    options: &Options,
    origin: &str,
    text: &str,
    now: u64,
) -> anyhow::Result<(String, Conclusion)> {
    let unreadable = |why: String| anyhow!("cannot parse {origin}: {}", plain(&why));
    let file: File = serde_json::from_str(text).map_err(|why| unreadable(why.to_string()))?;
    let (proof, version) = (file.proof, file.contradiction_version);
    ensure!(
        version == VERSION,
        "the proof has version {version}, but this release reads version {VERSION}. Use a newer release"
    );
    ensure!(
        options.evidence_hash.is_none(),
        "--evidence-hash does not apply to a contradiction. Remove it"
    );
    let evidence = file
        .evidence
        .context("the proof lacks the accused node's evidence. Fetch it from another node")?;
    let mut document =
        Document::parse(evidence.document.as_bytes()).map_err(|why| unreadable(why.to_string()))?;
    let mut at = options.at.unwrap_or(evidence.verified_at);
    if let Some((collateral, _)) =
        synod_command::runtime::block_on(ask::collateral(options, &document.quote))??
    {
        (document.endorsements, at) = (Some(collateral), now);
    }
    let verdict = appraise_key(options, &proof, &document, at);
    let (binding, signed) = (&document.statement.binding, proof.statements[0].checkpoint);
    let (chain_id, contract) = (binding.chain_id, Address(binding.contract));
    let is_its_own =
        binding.token == proof.token.0 && ClusterId::of(chain_id, contract) == signed.cluster;
    let flaw = proof
        .verify()
        .err()
        .or((!is_its_own).then_some("the evidence of another node"));
    let finding = finding(&proof, &verdict);
    let (class, summary) = match (flaw, verdict.class()) {
        (Some(flaw), _) => ("refused", format!("REFUSED: the proof has {flaw}")),
        (None, Class::Refused(_)) => ("refused", tree::first_line(&verdict, None)),
        (None, Class::Simulated) => (
            "simulated",
            format!("SIMULATED, no hardware: contradiction: {finding}"),
        ),
        (None, Class::Verified) => ("verified", format!("VERIFIED: contradiction: {finding}")),
    };
    let conclusion = flaw.map_or(verdict.class().into(), |_| Conclusion::Refused);
    if options.json {
        let report = json!({ "verdict": summary, "class": class, "contradiction": proof, "checks": verdict.checks() });
        return Ok((output::json(&report)?, conclusion));
    }
    let mut out = String::new();
    line(&mut out, &summary);
    fact(&mut out, "proof", origin);
    if conclusion != Conclusion::Refused {
        fact(&mut out, "session key", &proof.session.to_string());
        for statement in &proof.statements {
            fact(
                &mut out,
                "signed root",
                &statement.checkpoint.root.to_string(),
            );
        }
        line(
            &mut out,
            "\nReplace the node for which synod contract members --json lists this session key.",
        );
    }
    Ok((out, conclusion))
}

/// It accuses the processor, because a broken one can forge evidence for any token.
fn finding(proof: &Contradiction, verdict: &Verdict) -> String {
    let processor = verdict.platform().map_or("", |it| it.ppid_hash.as_str());
    let (token, size) = (proof.token, proof.statements[0].checkpoint.size);
    format!(
        "processor {processor} signed two histories of {size} entries. Its claim to be node {token} is not checked"
    )
}

/// The quote's age does not matter, because the key belongs to one boot.
fn appraise_key(options: &Options, proof: &Contradiction, document: &Document, at: u64) -> Verdict {
    let (mut expected, mut policy) = (options.expected, options.policy.clone());
    (expected.session_public, policy.any_age) = (Some(proof.session.0), true);
    if document.statement.binding.chain_id != DEVELOPMENT_CHAIN {
        policy.insecure_simulator_root = None;
    }
    appraise(
        &document.evidence(),
        document.endorsements.as_ref(),
        &expected,
        &policy,
        &policy.trust_roots(),
        at,
    )
}
