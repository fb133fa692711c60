//! `synod verify`: appraises a node's evidence, and reports the verdict, every check and what to do next.
//!
//! Only the given URL and the `--collateral` source are contacted. [`synod_attest::appraise`] decides the verdict. Text
//! from the evidence is escaped and shortened before it reaches the terminal.

mod advice;
mod ask;
mod attestation;
mod ca;
mod contradiction;
mod options;
mod receipt;
mod subject;
mod tls;
mod tree;
mod view;

pub use options::{Namespace, Options, ReceiptOptions, Target};

use advice::Advice;
use anyhow::{Context, ensure};
use ask::Seen;
use std::time::SystemTime;
use subject::{Format, Subject};
use synod_attest::contract::BootInfo;
use synod_attest::document::DOCUMENT_MAX;
use synod_attest::{
    Class, DocumentRefused, Endorsements, Evidence, Expected, Outcome, Own, Policy, Statement,
    Verdict, appraise, bare_quote,
};
use synod_command::progress::Progress;

/// The steps of the progress line: evidence, collateral and checks.
const PARTS: u64 = 3;

/// The verdict, which decides the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conclusion {
    Verified,
    Simulated,
    Refused,
}

impl From<&Class> for Conclusion {
    fn from(class: &Class) -> Self {
        match class {
            Class::Verified => Self::Verified,
            Class::Simulated => Self::Simulated,
            Class::Refused(_) => Self::Refused,
        }
    }
}

/// Everything that a verdict depends on.
#[derive(Clone, Copy)]
struct Case<'a> {
    format: Format,
    evidence: Evidence<'a>,
    endorsements: Option<&'a Endorsements>,
    expected: &'a Expected,
    policy: &'a Policy,
    now: u64,
}

impl Case<'_> {
    fn image_warning(&self, verdict: &Verdict) -> Option<String> {
        if self.evidence.development_image().is_some() {
            return Some(crate::images::DEVELOPMENT.to_owned());
        }
        let verified = BootInfo::of(&self.evidence, verdict).and_then(|it| it.software.image_hash);
        crate::images::advisory(&verified.or_else(|| advice::claimed_image(self))?)
    }

    fn measurement_hash(&self, verdict: &Verdict) -> Option<String> {
        verdict
            .platform()
            .filter(|_| self.evidence.claims_google_cloud())?;
        Some(hex::encode(Own::of(&self.evidence).ok()?.measured.hash()))
    }

    /// The compose file, if the evidence has passed with it.
    fn measured_compose(&self, verdict: &Verdict) -> Option<&str> {
        let mut checks = verdict.checks().iter();
        let is_measured =
            checks.any(|it| it.name == "compose text" && it.outcome == Outcome::Passed);
        self.evidence
            .compose
            .filter(|_| is_measured && verdict.is_admissible())
    }

    fn judge(&self) -> Verdict {
        let Self {
            format,
            evidence,
            endorsements,
            expected,
            policy,
            now,
        } = *self;
        let roots = policy.trust_roots();
        match format {
            Format::BareQuote => {
                bare_quote::appraise(evidence.quote, endorsements, expected, policy, &roots, now)
            }
            Format::Document | Format::GetQuote | Format::Attest | Format::Certificate => {
                appraise(&evidence, endorsements, expected, policy, &roots, now)
            }
        }
    }
}

/// A verdict with what surrounds it.
struct Report<'a> {
    options: &'a Options,
    /// Where the evidence is from, in words.
    origin: String,
    /// None if the evidence could not be read.
    format: Option<Format>,
    /// Parts of the evidence for which there is no check.
    ignored: Vec<&'static str>,
    /// A known flaw of the guest's image.
    image_warning: Option<String>,
    /// On Google Cloud, the hash by which a contract or a policy allows this firmware and image.
    measurement_hash: Option<String>,
    /// Whether the host can set the variables. `None` unless the evidence has passed with its compose file.
    variables: Option<crate::compose::Variables>,
    /// What the audit of that compose file has found.
    weaknesses: Vec<String>,
    /// SHA-256 of its bytes: what the contract keeps of a registered document.
    evidence_hash: [u8; 32],
    /// Where the collateral is from, in words.
    collateral: String,
    at: u64,
    /// Whom the evidence says it is about.
    whom: Option<Statement>,
    verdict: Verdict,
    advice: Advice,
}

impl Report<'_> {
    /// Names of the checks that neither passed nor failed.
    fn not_checked(&self) -> Vec<&'static str> {
        let checks = self.verdict.checks().iter();
        let open = checks
            .filter(|check| matches!(check.outcome, Outcome::NotConfigured | Outcome::NotReached));
        open.map(|check| check.name)
            .chain(self.ignored.iter().copied())
            .collect()
    }
}

/// Returns the report to print, and its conclusion. An error means that there is no verdict.
pub fn run(options: &Options, progress: Progress) -> anyhow::Result<(String, Conclusion)> {
    let now = match options.at {
        Some(at) => at,
        None => SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)?
            .as_secs(),
    };
    progress.step(0, PARTS, "waiting for the evidence");
    let mut seen = synod_command::runtime::block_on(ask::look(options))??;
    if matches!(options.target, Target::File(_))
        && !options.contradiction
        && let Some(text) = receipt::recognise(&seen.bytes)?
    {
        return receipt::run(options, &seen.origin, &text, now);
    }
    receipt::reject_options(&options.receipt)?;
    ensure!(
        options.releases.is_none(),
        "--policy lists releases, also retired ones, so it verifies only receipts. Pass policy.toml instead"
    );
    if options.contradiction {
        ensure!(
            matches!(options.target, Target::File(_)),
            "--contradiction needs a file. Save /members/N/contradiction from a node"
        );
        let text = synod_input::text(&seen.bytes)?;
        return contradiction::run(options, &seen.origin, &text, now);
    }
    // A script that expects a good node's evidence must not get exit code 0 for the proof that it is a bad one.
    ensure!(
        !contradiction::is_proof(&seen.bytes),
        "this is a proof against a node. Pass --contradiction to check it"
    );
    // Only a receipt may be larger.
    seen.bytes.truncate(DOCUMENT_MAX + 1);
    let report = synod_command::runtime::block_on(judged(options, seen, now, progress))??;
    let is_refused = matches!(report.verdict.class(), Class::Refused(_));
    // The policy may be older than the discovery of the flaw. It decides only about development images.
    if let Some(flaw) = report.image_warning.as_deref() {
        ensure!(
            is_refused || options.accepts_flawed_image || flaw == crate::images::DEVELOPMENT,
            "{flaw} To accept it anyway, pass --insecure-image"
        );
    }
    if let (Some(path), Target::Node(url)) = (&options.save_ca, &options.target) {
        match report.whom.filter(|_| !is_refused) {
            Some(whom) => {
                synod_command::runtime::block_on(ca::save(url, whom.binding.tls_spki, path))??
            }
            None => synod_command::output::warn(
                "synod verify: the CA was not saved, because the node did not pass",
            ),
        }
    }
    let shown = if options.json {
        view::json(&report)
    } else {
        tree::text(&report)
    };
    Ok((shown, report.verdict.class().into()))
}

async fn judged(
    options: &Options,
    seen: Seen,
    now: u64,
    progress: Progress,
) -> anyhow::Result<Report<'_>> {
    let evidence_hash = subject::hash(&seen.bytes);
    let report = |collateral: &str, whom, verdict, advice| Report {
        options,
        origin: seen.origin.clone(),
        format: None,
        ignored: Vec::new(),
        image_warning: None,
        measurement_hash: None,
        variables: None,
        weaknesses: Vec::new(),
        evidence_hash,
        collateral: collateral.to_owned(),
        at: now,
        whom,
        verdict,
        advice,
    };
    let subject = match options.target {
        Target::File(_) => {
            let context = || format!("cannot parse {}", seen.origin);
            Ok(Subject::read_file(&seen.bytes).with_context(context)?)
        }
        // A node that serves invalid evidence has failed the verification.
        Target::Node(_) => Subject::read(&seen.bytes),
    };
    let subject = match named(options, evidence_hash).and(subject) {
        Ok(subject) => subject,
        Err(why) => {
            let advice = advice::upon_unreadable(&why);
            return Ok(report("none", None, Verdict::unreadable(why), advice));
        }
    };
    let expected = expected(options, &seen, &subject, now)?;
    progress.step(1, PARTS, "fetching collateral");
    let brought = ask::collateral(options, subject.quote()).await?;
    let (endorsements, collateral) = match (&brought, subject.endorsements()) {
        (Some((endorsements, place)), _) => (Some(endorsements), place.as_str()),
        (None, Some(endorsements)) => (Some(endorsements), "in the document"),
        (None, None) => (None, "none"),
    };
    let case = Case {
        format: subject.format(),
        evidence: subject.evidence(options.compose.as_deref()),
        endorsements,
        expected: &expected,
        policy: &options.policy,
        now,
    };
    progress.step(2, PARTS, "verifying certificates, image and keys");
    let verdict = case.judge();
    let advice = advice::upon(&case, &verdict);
    let (whom, compose) = (
        case.evidence.statement.copied(),
        case.measured_compose(&verdict),
    );
    Ok(Report {
        format: Some(case.format),
        ignored: subject.ignored(),
        image_warning: case.image_warning(&verdict),
        measurement_hash: case.measurement_hash(&verdict),
        variables: compose.map(crate::compose::variables_of),
        weaknesses: compose.map(weaknesses).unwrap_or_default(),
        ..report(collateral, whom, verdict, advice)
    })
}

/// The unsafe choices in a measured compose file, or why it fails the audit.
fn weaknesses(compose: &str) -> Vec<String> {
    let keys: serde_json::Value = serde_json::from_str(compose).unwrap_or_default();
    let kms_id = keys["key_provider_id"].as_str().unwrap_or_default();
    crate::compose::audited(compose, kms_id).unwrap_or_else(|_| {
        vec!["the compose file fails the audit. Run synod compose on it".to_owned()]
    })
}

fn expected(
    options: &Options,
    seen: &Seen,
    subject: &Subject,
    now: u64,
) -> anyhow::Result<Expected> {
    let mut expected = options.expected;
    expected.tls_spki = seen.tls_spki;
    if let Some(challenge) = seen.challenge {
        expected.nonce = Some(synod_attest::report_data::Nonce::Challenge(challenge));
        expected.nonce_time = Some(now);
    }
    if let Subject::Certificate(_, of_key) = subject {
        ensure!(
            *expected.report_data.get_or_insert(*of_key) == *of_key,
            "--report-data is not the hash of this certificate's key. Remove it"
        );
    }
    Ok(expected)
}

/// Whether the bytes are those that were named, if any were.
fn named(options: &Options, found: [u8; 32]) -> Result<(), DocumentRefused> {
    match options.evidence_hash {
        Some(expected) if expected != found => Err(DocumentRefused::Hash { expected, found }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
