//! A receipt's verdict as text and as JSON.

use super::describe::{describe, namespace};
use crate::verify::options::Options;
use crate::verify::tree::{self, fact, line};
use serde_json::json;
use synod_attest::Outcome;
use synod_attest::date::utc;
use synod_command::output::{self, plain};
use synod_proof::Operation;
use synod_receipt::{Class, Format, Receipt, Signer, Verdict};

/// The lines about the operation without `--details`, and the characters of each.
const SHORT_LINES: usize = 5;
const SHORT_LINE_LEN: usize = 140;
/// The checks that only an option turns on.
const OPTIONAL: [(&str, &str); 6] = [
    ("chain id", "--chain-id"),
    ("contract", "--contract"),
    ("membership", "--members"),
    ("key", "--key"),
    ("value", "--value"),
    ("request's nonce", "--nonce"),
];

/// The checks that an upgrade, a key rotation or a new host makes an earlier receipt fail.
const CHANGING: [&str; 5] = [
    "PPID",
    "firmware and image",
    "compose hash",
    "key provider",
    "key chain",
];

pub(super) struct Report<'a> {
    pub options: &'a Options,
    /// Where the receipt and the collateral are from, in words.
    pub origin: &'a str,
    pub collateral: &'a str,
    pub receipt: &'a Receipt,
    pub verdict: &'a Verdict,
    pub details: bool,
    /// See `Verifier::omissions`.
    pub omissions: &'a [&'static str],
    /// Whether `--members` has the earlier voters.
    pub has_history: bool,
}

fn class_name(class: Class) -> &'static str {
    match class {
        Class::Verified => "verified",
        Class::Simulated => "simulated",
        Class::Refused => "refused",
    }
}

impl Report<'_> {
    fn reason(&self) -> Option<String> {
        if let Some(check) = self.verdict.failed() {
            return Some(format!("{}: {}", check.name, tree::compared(check)));
        }
        let mut signers = self.verdict.signers.iter();
        let refused = signers.find(|it| !it.verdict.is_admissible())?;
        let line = tree::first_line(&refused.verdict, None);
        let reason = line.trim_start_matches("REFUSED: ");
        Some(format!("node {}: {reason}", refused.token))
    }

    fn summary(&self) -> String {
        let title = match self.verdict.class() {
            Class::Verified => "VERIFIED",
            Class::Simulated => "SIMULATED, no hardware",
            Class::Refused => return format!("REFUSED: {}", self.reason().unwrap_or_default()),
        };
        let membership = match self.verdict.membership_checked() {
            true => "",
            false => ", membership not checked",
        };
        let subject = match self.is_open("key") {
            true => ", key not checked",
            false => "",
        };
        let (receipt, signed) = (self.receipt, &self.receipt.proof.signed);
        format!(
            "{title}{membership}{subject}: receipt from contract {} of chain {}, signed by {} of {} voters",
            receipt.contract,
            receipt.chain_id,
            signed.signatures.len(),
            signed.voters.len()
        )
    }

    pub(super) fn text(&self) -> String {
        let (mut out, summary) = (String::new(), self.summary());
        line(&mut out, &summary);
        fact(&mut out, "receipt", self.origin);
        if self.verdict.class() == Class::Refused {
            fact(&mut out, "", "its contents below are claimed, not proven");
        }
        self.contents(&mut out);
        if let Some(count) = self.verdict.signer_count {
            fact(&mut out, "quorum", &count.to_string());
        }
        let policy = self.options.policy_file.as_deref();
        let policy = policy.map(|file| format!("file {}", plain(file)));
        let none =
            "none given, so every signer is refused. synod verify URL suggests one for a node";
        fact(&mut out, "policy", policy.as_deref().unwrap_or(none));
        fact(&mut out, "collateral", self.collateral);
        let times = self.verdict.signers.iter().map(|it| it.verified_at);
        let later = match (self.options.at, &self.options.collateral) {
            (None, None) => "; add --collateral to apply Intel's later revocations",
            _ => "",
        };
        if let Some(at) = times.min() {
            fact(&mut out, "checked as of", &(utc(at) + later));
        }
        let open = OPTIONAL.iter().filter(|(name, _)| self.is_open(name));
        let open = Vec::from_iter(open.map(|(_, option)| *option)).join(", ");
        if !open.is_empty() {
            fact(&mut out, "not checked", &open);
        }
        if self.details {
            tree::checks(&mut out, "checks", &self.verdict.checks, hint);
            for signer in &self.verdict.signers {
                let (token, at) = (signer.token, utc(signer.verified_at));
                let heading = format!("evidence of node {token}, as of {at}");
                tree::checks(&mut out, &heading, signer.verdict.checks(), hint);
            }
            line(&mut out, &format!("\n{summary}"));
        } else {
            fact(&mut out, "checks", "add --details to list them all");
        }
        if let Some(advice) = self.advice() {
            line(&mut out, &format!("\n{advice}"));
        }
        out
    }

    /// Whether the check applies, but nothing was required.
    fn is_open(&self, name: &str) -> bool {
        let mut checks = self.verdict.checks.iter();
        checks.any(|it| it.name == name && it.outcome == Outcome::NotConfigured)
    }

    fn advice(&self) -> Option<String> {
        let signed = &self.receipt.proof.signed;
        // The signers choose the time, so a single one must not choose the voters that it is compared with.
        let at = match signed.signatures.len() {
            0 | 1 => String::new(),
            _ => format!(", or with --at {}", signed.checkpoint.time_ms / 1_000),
        };
        let omitted = Vec::from_iter(self.omissions.iter().map(|it| remedy(it))).join(" ");
        if self.verdict.class() == Class::Simulated && !omitted.is_empty() {
            return Some(format!(
                "A receipt from hardware would be refused. {omitted}"
            ));
        }
        let Some(failed) = self.verdict.failed() else {
            let is_unlisted = |it: &Signer| {
                let name = it.verdict.decided_by().map(|check| check.name);
                name.is_some_and(|name| CHANGING.contains(&name))
            };
            let is_pinned = self.options.policy_file.is_some() && self.options.releases.is_none();
            return (is_pinned && self.verdict.signers.iter().any(is_unlisted)).then(|| {
                "If the cluster has changed since, pass the receipts.toml that synod deploy keeps as --policy.".to_owned()
            });
        };
        match failed.name {
            name if self.omissions.contains(&name) => Some(omitted),
            "application" if self.options.receipt.app.is_none() => Some(
                "The operation is in an application's own namespace. If you expect that, pass --app with its id.".to_owned(),
            ),
            "struck out" => Some(
                "The policy strikes this out as broken, so its receipts prove nothing, whatever their date.".to_owned(),
            ),
            "current release" => Some(
                "A fresh answer must come from a current release. For an earlier one, add --nonce-time UNIX.".to_owned(),
            ),
            "release" | "release's dates" => {
                Some("If the policy is older than the receipt, ask the contract owner for the current one.".to_owned())
            }
            "membership" if self.has_history => {
                Some("If the list of members is older than the receipt, save it again.".to_owned())
            }
            "membership" => Some(format!(
                "The list has no earlier voters, and a node gets a new key at each restart. Save it again with\n\
                 synod contract members --json --history{at}."
            )),
            "inclusion" if self.receipt.format == Format::V1 => Some(
                "JavaScript and jq round large numbers in this format. Use the original file, or synod receipt --format 2.".to_owned(),
            ),
            _ => None,
        }
    }

    fn contents(&self, out: &mut String) {
        let proof = &self.receipt.proof;
        let kvs = self.receipt.kvs.as_deref().unwrap_or_default();
        let mut lines = describe(&proof.operation, kvs);
        if !self.details {
            shorten(&mut lines);
        }
        for (number, text) in lines.iter().enumerate() {
            fact(out, if number == 0 { "operation" } else { "" }, text);
        }
        if !matches!(
            proof.operation,
            Operation::Increment(_) | Operation::Trade(_) | Operation::PreciseTrade(_)
        ) {
            fact(out, "namespace", &namespace(proof.operation.app()));
        }
        let (index, position) = (proof.inclusion.index, proof.inclusion.position);
        let time = utc(proof.inclusion.time_ms / 1_000);
        let place = format!("index {index}, position {position}, at {time} by the leader's clock");
        fact(out, "log entry", &place);
        let checkpoint = &proof.signed.checkpoint;
        let counts = format!(
            "size {}, cold starts {}, recoveries {}, recovery term {}",
            checkpoint.size,
            checkpoint.cold_starts,
            checkpoint.recoveries,
            checkpoint.recovery_term
        );
        fact(out, "checkpoint", &counts);
        if self.details {
            fact(out, "", &format!("root {}", checkpoint.root));
            fact(out, "", &format!("log id {}", checkpoint.log_id));
        }
    }

    pub(super) fn json(&self) -> anyhow::Result<String> {
        let (receipt, proof) = (self.receipt, &self.receipt.proof);
        let node = |(number, signer): (usize, &Signer)| {
            json!({
                "token_id": signer.token,
                "session_key": signer.session.to_string(),
                "instance_id": hex::encode(signer.instance_id),
                "signed_checkpoint": number < proof.signed.signatures.len(),
                "class": class_name(Class::of(&signer.verdict)),
                "at": signer.verified_at,
                "platform": signer.verdict.platform(),
                "checks": signer.verdict.checks(),
            })
        };
        let nodes = self.verdict.signers.iter().enumerate().map(node);
        output::json(&json!({
            "verdict": self.summary(),
            "class": class_name(self.verdict.class()),
            "reason": self.reason(),
            "format": "receipt",
            "evidence": self.origin,
            "collateral": self.collateral,
            "policy": self.options.policy_file,
            "chain_id": receipt.chain_id,
            "contract": receipt.contract.to_string(),
            "membership_checked": self.verdict.membership_checked(),
            "tolerated": self.verdict.signer_count.map_or(0, |count| count.tolerated),
            "operation": receipt.operation_json(),
            "kvs": receipt.kvs,
            "index": proof.inclusion.index,
            "position": proof.inclusion.position,
            "time_ms": proof.inclusion.time_ms,
            "checkpoint": proof.signed.checkpoint,
            "checks": self.verdict.checks,
            "nodes": nodes.collect::<Vec<_>>(),
        }))
    }
}

/// What to do about a check that has no input.
fn remedy(omission: &str) -> &'static str {
    match omission {
        "list of members" => {
            "Pass the output of synod contract members --json as --members FILE, or waive that with --any-members."
        }
        _ => {
            "Pass the --nonce that you chose for this read, or accept an old result with --any-age."
        }
    }
}

/// The heading stays whole, because it ends with the result.
fn shorten(lines: &mut Vec<String>) {
    if lines.len() > SHORT_LINES {
        let hidden = lines.split_off(SHORT_LINES - 1).len();
        lines.push(format!("and {hidden} more"));
    }
    for line in &mut lines[1..] {
        if let Some((end, _)) = line.char_indices().nth(SHORT_LINE_LEN) {
            line.replace_range(end.., "…");
        }
    }
}

fn hint(check: &str) -> &'static str {
    match check {
        "membership" => "to check it, pass --members FILE",
        "key" => "to check it, pass --key KEY",
        "request's nonce" => "to check that the answer is fresh, pass --nonce HEX",
        "value" => "to check it, pass --value FILE",
        "wallet"
        | "instance id of the statement"
        | "TLS key"
        | "nonce"
        | "freshness"
        | "registration" => "a receipt does not depend on it",
        other => tree::how_to_compare(other),
    }
}
