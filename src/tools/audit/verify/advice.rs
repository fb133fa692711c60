//! Advice after a refusal, as sentences and as lines for a policy file.
//!
//! Policy lines are suggested only for failed checks that a policy decides, and only from a quote with valid signatures.
//! They come with the verdict that they would lead to, in which an unknown age is ignored, because no policy can fix it.
//! They never allow an outdated platform, a development image, a root other than that of the simulator found, or unbound
//! evidence.

use super::subject::Format;
use super::{Case, tree};
use crate::images;
use std::fmt::Write;
use synod_attest::report_data::Nonce;
use synod_attest::verdict::PlatformFault;
use synod_attest::{
    Class, DocumentRefused, KeyChain, Measured, Outcome, Own, Policy, Reason, Verdict, event_log,
    keychain, quote,
};

/// A longer description of a key provider is no description.
const KEY_PROVIDER_LEN_MAX: usize = 2_048;

/// For a person; empty when there is nothing to do.
#[derive(Default)]
pub(super) struct Advice {
    pub sentences: Vec<&'static str>,
    pub rules: Option<Rules>,
}

/// Lines of a policy file.
pub(super) struct Rules {
    pub toml: String,
    /// What has to stand on the command line beside them.
    pub option: Option<&'static str>,
    /// First line of the verdict under them.
    pub then: String,
}

pub(super) fn upon_unreadable(why: &DocumentRefused) -> Advice {
    let other = "The evidence does not have the given hash. The node may have registered again, so read the hash from \
         the contract again. If it is unchanged, this is not the registered evidence. Saving a file with another \
         encoding or line ending also changes its hash.";
    let text =
        "The server did not return valid evidence. Check that the URL is that of a Synod node.";
    let sentence = match why {
        DocumentRefused::Hash { .. } => other,
        DocumentRefused::TooLong(_) | DocumentRefused::Json(_) => text,
    };
    Advice {
        sentences: vec![sentence],
        rules: None,
    }
}

pub(super) fn upon(case: &Case<'_>, verdict: &Verdict) -> Advice {
    let Class::Refused(reason) = verdict.class() else {
        return Advice::default();
    };
    let first = elsewhere(case, reason).or_else(|| words(reason));
    let mut sentences: Vec<_> = first.into_iter().collect();
    sentences.extend(age(case, reason));
    sentences.extend(mismatches(case, verdict));
    if case.evidence.statement.is_none() && case.expected.report_data.is_none() {
        sentences.push("This evidence is bound only by its report data. Pass the expected value: --report-data HEX.");
    }
    let bare = case.format == Format::BareQuote;
    if bare {
        sentences.push(
            "A bare quote has no event log, so it does not show the application, the instance or the key provider. Pass \
             the whole GetQuote or Attest response, or the URL of the node.",
        );
    }
    if lacks_rtmr0_events(case) && has_failed(verdict, "RTMR0") {
        sentences.push(
            "The event log has no events for RTMR0. Pass a GetQuote response with the whole log, or pin rtmr0 in \
             [[measurements]].",
        );
    }
    if !bare && case.evidence.compose.is_none() {
        sentences.push("A guest agent's response does not include the compose file. To compare it, pass --compose \
             FILE.");
    }
    if !bare && case.evidence.key_chain.is_none() && case.policy.kms_root.is_some() {
        sentences.push(
            "A guest agent's response has no key chain, so it cannot match kms_root. Verify the node's evidence \
             document instead, or use a policy without kms_root, which leaves the keys unchecked.",
        );
    }
    Advice {
        sentences,
        rules: rules(case, verdict, reason),
    }
}

/// Failures whose usual cause is not obvious from the two hashes.
fn mismatches(case: &Case<'_>, verdict: &Verdict) -> impl Iterator<Item = &'static str> {
    let tls = has_failed(verdict, "TLS key").then_some(
        "No public CA signed the server's certificate, and its key is not the TLS key in the evidence. A proxy may be \
         intercepting the connection, or the node uses --http-tls-cert with a private CA. Connect directly to a node \
         with --http-tls self, or save the evidence and verify the file.",
    );
    let edited =
        |text: &str| text.starts_with('\u{feff}') || text.contains('\r') || text.ends_with('\n');
    let compose = has_failed(verdict, "compose text") && case.evidence.compose.is_some_and(edited);
    let compose = compose.then_some(
        "The compose file has a byte order mark, CRLF line endings or a final newline. It is hashed byte for byte, so \
         check that an editor did not add them.",
    );
    let kms = has_failed(verdict, "key provider") && !case.policy.key_providers.is_empty();
    let kms = kms.then_some(
        "The guest has another key provider than the policy. A key rotation changes the KMS's id: compare it with \
         caPubkey from kmsInfo() before you allow it.",
    );
    tls.into_iter().chain(compose).chain(kms)
}

fn age(case: &Case<'_>, reason: &Reason) -> Option<&'static str> {
    let nonce = case.evidence.statement.map(|statement| statement.nonce);
    match (case.expected.nonce_time, reason) {
        (None, _) if !case.policy.any_age => Some(match nonce {
            _ if case.format == Format::Certificate => {
                "A certificate's evidence has no nonce, so its age is unknown. To accept that, pass --any-age."
            }
            Some(Nonce::Challenge(_)) => {
                "The age of this evidence is unknown. Pass the node's URL to get a fresh quote, or state which nonce \
                 you sent and when (--nonce HEX --nonce-time UNIX). To skip this check, pass --any-age."
            }
            Some(Nonce::Block { .. }) => {
                "The age of this evidence is unknown, because its nonce is a block hash. Pass the node's URL without \
                 --stored to get a fresh quote. To skip this check, pass --any-age."
            }
            None => {
                "The age of this evidence is unknown. State which report data you sent and when (--report-data HEX \
                 --nonce-time UNIX). To skip this check, pass --any-age."
            }
        }),
        (Some(_), Reason::Check("freshness")) => Some(
            "The evidence is older than the policy's max_age_s, or a clock is wrong. Ask the node for fresh evidence.",
        ),
        _ => None,
    }
}

/// Whether the policy was written for another cluster. One that `synod up` started without `--data-dir` is gone when it ends, with the roots that a policy
/// names, and the next one looks the same.
fn elsewhere(case: &Case<'_>, reason: &Reason) -> Option<&'static str> {
    let policy = case.policy;
    let own = || Own::of(&case.evidence).ok();
    match reason {
        Reason::SimulatorNotAllowed => policy.insecure_simulator_root.map(|_| {
            "This policy is for another cluster: it names another simulator's root. Each run of synod up without \
             --data-dir creates a new cluster. Run synod verify without --policy to get a new policy, and use synod \
             up --data-dir DIR to keep the cluster."
        }),
        Reason::Check("app id") => {
            let (own, statement) = (own()?, case.evidence.statement?);
            let guards_itself = own.app_id == statement.binding.contract;
            (guards_itself && !policy.app_ids.is_empty()).then_some(
                "This policy is for another cluster: its app_ids do not include this node's contract.",
            )
        }
        Reason::Check("key chain") => {
            let found = kms_root(case, &own()?)?;
            (policy.kms_root? != found).then_some(
                "This policy is for another cluster: its kms_root is not the KMS root that signed this node's keys. \
                 After a key rotation, take the new root from the KMS (docs/cluster/rotation.md).",
            )
        }
        _ => None,
    }
}

fn words(reason: &Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::Document(_) | Reason::Quote(_) => {
            "The quote is truncated, modified or not a TDX quote. Fetch the evidence again."
        }
        Reason::NoEndorsements { .. } | Reason::Endorsements(_) => {
            "Pass the collateral for this platform: --collateral FILE, or --collateral with the URL of a PCCS."
        }
        Reason::DstackFixture => {
            "dstack's public simulator gives this recorded quote to everyone, so it identifies no machine. No policy \
             can allow it."
        }
        Reason::SimulatorNotAllowed => {
            "A simulator made this evidence, not TDX hardware. For tests, set insecure_simulator_root in the policy. \
             The verdict can then be SIMULATED, but never VERIFIED."
        }
        Reason::UnknownRoot => {
            "Only Intel's root certificate and the simulator root in the policy are trusted. Do not trust this node."
        }
        Reason::Platform { what, .. } => platform(*what),
        Reason::Log(_) => {
            "The event log was modified, or is from another boot than the quote. No policy can allow it."
        }
        Reason::Check(_) => return None,
    })
}

fn platform(what: PlatformFault) -> &'static str {
    match what {
        PlatformFault::Validity => {
            "Pass current collateral with --collateral, or verify old evidence as of its date with --at UNIX."
        }
        PlatformFault::RevocationList => {
            "The revocation lists are outdated, truncated or from another root. Pass other collateral with \
             --collateral."
        }
        PlatformFault::SignedCollateral => {
            "The collateral was modified or has the wrong signer. Pass other collateral with --collateral."
        }
        PlatformFault::Tcb => {
            "This is a TCB problem: the collateral does not accept the platform's firmware, microcode or TDX module. \
             The host's operator must update them. If they are current, check that the collateral is for this \
             platform."
        }
        PlatformFault::Revoked => {
            "Intel has revoked a certificate in the chain. No policy can allow it."
        }
        PlatformFault::QuoteSignature
        | PlatformFault::QuotingEnclave
        | PlatformFault::Chain
        | PlatformFault::Attributes
        | PlatformFault::Other => {
            "No policy can allow this failure. Ask the node for fresh evidence."
        }
    }
}

/// A policy that allows what was found, as far as it differs from the one in force, and what it leads to. Nothing if no
/// line of a policy would mend what failed.
fn rules(case: &Case<'_>, verdict: &Verdict, reason: &Reason) -> Option<Rules> {
    if has_failed(verdict, "development image") {
        return None;
    }
    let mut policy = case.policy.clone();
    let mut held = verdict.platform().is_some();
    if *reason == Reason::SimulatorNotAllowed {
        policy.insecure_simulator_root = Some(quote::parse(case.evidence.quote).ok()?.root_hash());
        held = under(case, &policy).platform().is_some();
    }
    let own = Own::of(&case.evidence).ok().filter(|_| held);
    if let Some(own) = &own {
        allow(&mut policy, own);
        allow_image(case, &mut policy, &own.measured);
    }
    if policy == *case.policy {
        return None;
    }
    if let Some(own) = &own
        && is_open(&under(case, &policy), "key chain")
    {
        policy.kms_root = policy.kms_root.or_else(|| kms_root(case, own));
    }
    let mut toml = difference(case.policy, &policy)?;
    let images = |it: &Policy| it.os_image_hashes.len() + it.measurements.len();
    if images(&policy) > images(case.policy) {
        toml.insert_str(0, &images::caveat(claimed_image(case)));
    }
    let waived = case.expected.nonce_time.is_none() && !case.policy.any_age;
    policy.any_age |= waived;
    let verdict = under(case, &policy);
    let is_new = case.policy.app_ids.is_empty() && policy.min_evaluation_number == 0;
    if let Some(platform) = verdict.platform().filter(|_| is_new && own.is_some()) {
        // It is a comment, because the collateral may be Intel's early one, and the policy may be for earlier receipts.
        let line = format!(
            "# min_evaluation_number = {}   # refuses older collateral, also in earlier receipts\n",
            platform.evaluation_number
        );
        toml.insert_str(toml.find("\n[[").unwrap_or(toml.len()), &line);
    }
    let then = tree::first_line(&verdict, case.evidence.statement);
    Some(Rules {
        toml,
        option: waived.then_some("--any-age"),
        then,
    })
}

/// Whether this check has nothing to compare with, or failed.
fn is_open(verdict: &Verdict, name: &str) -> bool {
    let open = [Outcome::NotConfigured, Outcome::Failed];
    let mut checks = verdict.checks().iter();
    checks.any(|check| check.name == name && open.contains(&check.outcome))
}

/// At which the chain of the wallet's key ends; a root that the policy names already is never replaced.
fn kms_root(case: &Case<'_>, own: &Own) -> Option<[u8; 20]> {
    let chain = case.evidence.key_chain?;
    let KeyChain {
        purpose,
        derived_public,
        signatures,
    } = chain;
    let (root, _) = keychain::signer(derived_public, purpose, &own.app_id, signatures).ok()?;
    Some(keychain::address(&root))
}

fn under(case: &Case<'_>, policy: &Policy) -> Verdict {
    Case { policy, ..*case }.judge()
}

fn allow(policy: &mut Policy, own: &Own) {
    if !policy.compose_hashes.contains(&own.compose_hash) {
        policy.compose_hashes.push(own.compose_hash);
    }
    if !policy.app_ids.contains(&own.app_id) {
        policy.app_ids.push(own.app_id);
    }
    if !policy.allows_key_provider(&own.key_provider) && is_plain(&own.key_provider) {
        policy.key_providers.push(own.key_provider.clone());
    }
}

/// Prefers the image hash if the evidence proves it: it is published with each dstack release and covers every host,
/// while measurements differ between QEMU versions.
fn allow_image(case: &Case<'_>, policy: &mut Policy, measured: &Measured) {
    const IMAGE: &str = "firmware and image";
    let same = |of: &Measured| {
        (of.mrtd, of.rtmr1, of.rtmr2) == (measured.mrtd, measured.rtmr1, measured.rtmr2)
    };
    // never suggest a way around a pinned RTMR0
    let pins_rtmr0 = |of: &Measured| same(of) && of.rtmr0.is_some();
    if policy.measurements.iter().any(pins_rtmr0) {
        return;
    }
    let verdict = under(case, policy);
    if lacks_rtmr0_events(case) && has_failed(&verdict, "RTMR0") {
        let rtmr0 = quote::parse(case.evidence.quote)
            .ok()
            .map(|quote| quote.rtmr[0]);
        policy.measurements.push(Measured {
            rtmr0,
            ..measured.clone()
        });
        return;
    }
    if !has_failed(&verdict, IMAGE) {
        return;
    }
    let mut by_hash = policy.clone();
    by_hash.os_image_hashes.extend(claimed_image(case));
    if !has_failed(&under(case, &by_hash), IMAGE) {
        *policy = by_hash;
    } else if policy.os_image_hashes.is_empty() {
        policy.measurements.push(measured.clone());
    }
}

/// The host's unverified claim.
pub(super) fn claimed_image(case: &Case<'_>) -> Option<[u8; 32]> {
    let config: serde_json::Value = serde_json::from_str(case.evidence.vm_config?).ok()?;
    hex::FromHex::from_hex(config["os_image_hash"].as_str()?).ok()
}

fn lacks_rtmr0_events(case: &Case<'_>) -> bool {
    event_log::replay(case.evidence.event_log).is_ok_and(|replay| replay.boot[0].events == 0)
}

fn has_failed(verdict: &Verdict, name: &str) -> bool {
    let mut checks = verdict.checks().iter();
    checks.any(|check| check.name == name && check.outcome == Outcome::Failed)
}

/// Printable ASCII: such a text is the same in JSON and in TOML, and harmless on a terminal.
fn is_plain(text: &str) -> bool {
    text.len() <= KEY_PROVIDER_LEN_MAX && text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}

/// Fields of `new` that differ, complete, in TOML; tables stand at the end, where the format wants them.
fn difference(old: &Policy, new: &Policy) -> Option<String> {
    let mut toml = String::new();
    let mut put = |name: &str, value: String| {
        // a String takes everything
        let _ = writeln!(toml, "{name} = {value}");
    };
    if old.insecure_simulator_root != new.insecure_simulator_root
        && let Some(root) = new.insecure_simulator_root
    {
        put("insecure_simulator_root", text(&hex::encode(root)));
    }
    if old.compose_hashes != new.compose_hashes {
        put("compose_hashes", hex_list(&new.compose_hashes));
    }
    if old.app_ids != new.app_ids {
        put("app_ids", hex_list(&new.app_ids));
    }
    if old.key_providers != new.key_providers {
        put("key_providers", list(new.key_providers.iter().cloned()));
    }
    if old.os_image_hashes != new.os_image_hashes {
        put("os_image_hashes", hex_list(&new.os_image_hashes));
    }
    if old.kms_root != new.kms_root
        && let Some(root) = new.kms_root
    {
        put("kms_root", text(&hex::encode(root)));
    }
    let changed = old.measurements != new.measurements;
    for measured in new.measurements.iter().filter(|_| changed) {
        put(
            "\n[[measurements]]\nmrtd",
            text(&hex::encode(measured.mrtd)),
        );
        if let Some(rtmr0) = measured.rtmr0 {
            put("rtmr0", text(&hex::encode(rtmr0)));
        }
        put("rtmr1", text(&hex::encode(measured.rtmr1)));
        put("rtmr2", text(&hex::encode(measured.rtmr2)));
    }
    (!toml.is_empty()).then_some(toml)
}

fn list(texts: impl Iterator<Item = String>) -> String {
    let texts: Vec<_> = texts.map(|each| text(&each)).collect();
    format!("[{}]", texts.join(", "))
}

fn hex_list(values: &[impl AsRef<[u8]>]) -> String {
    list(values.iter().map(hex::encode))
}

/// A basic string; JSON's form of printable ASCII is TOML's.
fn text(plain: &str) -> String {
    serde_json::Value::from(plain).to_string()
}

#[cfg(test)]
mod tests;
