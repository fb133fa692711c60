//! `synod verify`: appraises a node's evidence, and prints the verdict, every check and what to do next.
//!
//! Only the given URL and the `--collateral` source are contacted. [`synod_attest::appraise`] decides the verdict. Text
//! from the evidence is escaped and shortened before it reaches the terminal. Exit code 2 is never a verdict.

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

use crate::progress::Progress;
use advice::Advice;
use anyhow::{Context, ensure};
use ask::Seen;
use clap::{ArgMatches, Command};
use options::{Options, Target};
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;
use std::time::SystemTime;
use subject::{Format, Subject};
use synod_attest::contract::BootInfo;
use synod_attest::document::DOCUMENT_MAX;
use synod_attest::{
    Class, DocumentRefused, Endorsements, Evidence, Expected, Outcome, Own, Policy, Statement,
    Verdict, appraise, bare_quote,
};

/// What each exit code means; shown by `synod verify --help`.
const EXIT_CODES: &str = "\
Exit codes:
  0  VERIFIED   the evidence is from TDX hardware and meets the policy
  2  no verdict (bad option, unreachable node, or a file that does not parse)
  3  SIMULATED  the evidence meets the policy, but a simulator made it
  4  REFUSED    a check failed";
const EXAMPLES: &str = "\
Examples:
  synod verify localhost:8081                       Show what a node runs, and a policy that would allow it
  synod verify https://node.example:8081 --policy policy.toml --token 1
  synod verify https://node.example:8081 --policy policy.toml --save-ca ca.pem
  synod verify evidence.json --policy policy.toml --any-age
  synod verify receipt.json --policy policy.toml --contract ADDRESS --members members.json
  synod verify receipt.json --policy policy.toml --app APP_ID --key /orders/17 --value value.txt";
const EXIT_VERIFIED: u8 = 0;
const EXIT_SIMULATED: u8 = 3;
const EXIT_REFUSED: u8 = 4;
const EXIT_NO_VERDICT: u8 = 2;
/// Evidence, collateral, judgement.
const PARTS: u64 = 3;

pub(crate) fn command() -> Command {
    let command = Command::new("verify")
        .about("Verify a node's attestation evidence, or a receipt, against a policy")
        .after_help(format!("{EXAMPLES}\n\n{EXIT_CODES}"));
    receipt::arguments(options::arguments(command).arg(contradiction::argument()))
}

pub(crate) fn run(args: &ArgMatches) -> ExitCode {
    match look(args) {
        Ok(class) => ExitCode::from(class),
        Err(why) => {
            let why = crate::output::told(&why);
            crate::output::warn(&format!("synod verify: no verdict: {why}"));
            ExitCode::from(EXIT_NO_VERDICT)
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
        let verified = BootInfo::of(&self.evidence, verdict).and_then(|it| it.software.image_hash);
        crate::images::advisory(&verified.or_else(|| advice::claimed_image(self))?)
    }

    fn measurement_hash(&self, verdict: &Verdict) -> Option<String> {
        verdict
            .platform()
            .filter(|_| self.evidence.claims_google_cloud())?;
        Some(hex::encode(Own::of(&self.evidence).ok()?.measured.hash()))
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

fn look(args: &ArgMatches) -> anyhow::Result<u8> {
    let options = Options::read(args)?;
    let now = match options.at {
        Some(at) => at,
        None => SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)?
            .as_secs(),
    };
    let progress = Progress::start(args);
    progress.step(0, PARTS, "waiting for the evidence");
    let mut seen = crate::runtime::block_on(ask::look(&options))??;
    if matches!(options.target, Target::File(_))
        && !args.get_flag("contradiction")
        && let Some(text) = receipt::recognise(&seen.bytes)?
    {
        let (shown, code) = receipt::run(args, &options, &seen.origin, &text, now)?;
        drop(progress);
        return print(&shown).map(|()| code);
    }
    receipt::reject_options(args)?;
    if args.get_flag("contradiction") {
        ensure!(
            matches!(options.target, Target::File(_)),
            "--contradiction needs a file. Save /members/N/contradiction from a node"
        );
        let (shown, code) = contradiction::run(
            &options,
            &seen.origin,
            &synod_input::text(&seen.bytes)?,
            now,
        )?;
        drop(progress);
        return print(&shown).map(|()| code);
    }
    // A script that expects a good node's evidence must not get exit code 0 for the proof that it is a bad one.
    ensure!(
        !contradiction::is_proof(&seen.bytes),
        "this is a proof against a node. Pass --contradiction to check it"
    );
    // Only a receipt may be larger.
    seen.bytes.truncate(DOCUMENT_MAX + 1);
    let report = crate::runtime::block_on(judged(&options, seen, now, progress))??;
    if let (Some(path), Target::Node(url)) = (&options.save_ca, &options.target) {
        let is_refused = matches!(report.verdict.class(), Class::Refused(_));
        match report.whom.filter(|_| !is_refused) {
            Some(whom) => crate::runtime::block_on(ca::save(url, whom.binding.tls_spki, path))??,
            None => crate::output::warn(
                "synod verify: the CA was not saved, because the node did not pass",
            ),
        }
    }
    let shown = if options.json {
        view::json(&report)
    } else {
        tree::text(&report)
    };
    print(&shown).map(|()| exit_code(report.verdict.class()))
}

fn print(shown: &str) -> anyhow::Result<()> {
    match io::stdout().write_all(shown.as_bytes()) {
        // whoever closed the pipe has read enough
        Err(why) if why.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

/// Scripts believe in 0, so nothing but hardware ends with it.
fn exit_code(class: &Class) -> u8 {
    match class {
        Class::Verified => EXIT_VERIFIED,
        Class::Simulated => EXIT_SIMULATED,
        Class::Refused(_) => EXIT_REFUSED,
    }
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
    let whom = case.evidence.statement.copied();
    Ok(Report {
        format: Some(case.format),
        ignored: subject.ignored(),
        image_warning: case.image_warning(&verdict),
        measurement_hash: case.measurement_hash(&verdict),
        ..report(collateral, whom, verdict, advice)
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
