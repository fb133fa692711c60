//! A receipt's verdict as text and as JSON.

use crate::output::{self, plain};
use crate::verify::options::Options;
use crate::verify::tree::{self, fact, line};
use serde::Serialize;
use serde_json::json;
use synod_attest::date::utc;
use synod_proof::{IncrementRequest, KvChange, Operation};
use synod_receipt::{Class, Receipt, Signer, Verdict};
use synod_wire::Wh;

/// Bytes of a key, name or note that the text shows.
const QUOTED_LEN_MAX: usize = 256;
/// Changes of a transaction that the text shows.
const CHANGES_MAX: usize = 128;

const MEMBERSHIP_ADVICE: &str = "\
A node gets a new session key at each restart, so a genuine receipt fails the membership check against a list that was
saved before or after a restart. Use a list from the time of the receipt, or look for the signers' keys (--json shows
them) among the earlier registrations in synod contract history.";

pub(super) struct Report<'a> {
    pub options: &'a Options,
    /// Where the receipt and the collateral are from, in words.
    pub origin: &'a str,
    pub collateral: &'a str,
    pub receipt: &'a Receipt,
    pub verdict: &'a Verdict,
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
        let (receipt, signed) = (self.receipt, &self.receipt.proof.signed);
        format!(
            "{title}{membership}: receipt from contract {} of chain {}, signed by {} of {} voters",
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
        tree::checks(&mut out, "checks", &self.verdict.checks, hint);
        for signer in &self.verdict.signers {
            let (token, at) = (signer.token, utc(signer.verified_at));
            let heading = format!("evidence of node {token}, as of {at}");
            tree::checks(&mut out, &heading, signer.verdict.checks(), hint);
        }
        let failed = self.verdict.failed();
        if failed.is_some_and(|check| check.name == "membership") {
            out.push_str(&format!("\n{MEMBERSHIP_ADVICE}\n"));
        }
        line(&mut out, &format!("\n{summary}"));
        out
    }

    fn contents(&self, out: &mut String) {
        let proof = &self.receipt.proof;
        for (number, text) in describe(&proof.operation).iter().enumerate() {
            fact(out, if number == 0 { "operation" } else { "" }, text);
        }
        if let Some(app) = proof.operation.app() {
            fact(out, "namespace", &format!("app {app}"));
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
        fact(out, "", &format!("root {}", checkpoint.root));
        fact(out, "", &format!("log id {}", checkpoint.log_id));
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
            "operation": proof.operation,
            "index": proof.inclusion.index,
            "position": proof.inclusion.position,
            "time_ms": proof.inclusion.time_ms,
            "checkpoint": proof.signed.checkpoint,
            "checks": self.verdict.checks,
            "nodes": nodes.collect::<Vec<_>>(),
        }))
    }
}

fn hint(check: &str) -> &'static str {
    match check {
        "membership" => "to check it, pass --members FILE",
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

/// A user's bytes on one line, in quotes that they cannot close.
pub(super) fn quoted(bytes: &[u8]) -> String {
    let shown = bytes.get(..QUOTED_LEN_MAX).unwrap_or(bytes);
    let mut text = String::new();
    for chunk in shown.utf8_chunks() {
        text.extend(chunk.valid().escape_debug());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    let more = if shown.len() < bytes.len() { "…" } else { "" };
    format!("\"{text}\"{more}")
}

/// The name that a unit variant has in JSON.
fn name(variant: impl Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
}

fn describe(operation: &Operation) -> Vec<String> {
    match operation {
        Operation::Increment(it) => {
            let request = match it.request {
                IncrementRequest::Key { .. } => ", with an idempotency key".to_owned(),
                IncrementRequest::Session { sequence, .. } => {
                    format!(", number {sequence} of a session")
                }
                _ => String::new(),
            };
            vec![format!(
                "increment by {} to {}{request}",
                it.count, it.value
            )]
        }
        Operation::Trade(it) => {
            let (id, outcome, credits) = (it.id(), name(it.outcome), Wh(it.amount_wh).credits());
            let (payer, payee) = (it.payer, it.payee);
            let mut lines = vec![format!(
                "trade {id}: {outcome}, {credits} credits from node {payer} to node {payee}"
            )];
            let (whole, cents) = (it.price_hundredths / 100, it.price_hundredths % 100);
            lines.extend((it.price_hundredths > 0).then(|| format!("price {whole}.{cents:02}")));
            let note = it.note.as_bytes();
            lines.extend((!note.is_empty()).then(|| format!("note {}", quoted(note))));
            lines
        }
        Operation::Kv(it) => {
            let mut lines = vec![format!("key-value write at revision {}", it.revision)];
            lines.extend(it.changes.iter().take(CHANGES_MAX).map(describe_change));
            let more = it.changes.len().saturating_sub(CHANGES_MAX);
            lines
                .extend((more > 0).then(|| format!("and {more} more changes (--json shows them)")));
            lines
        }
        Operation::Counter(it) => {
            let (action, outcome, state) = (name(it.action), name(it.outcome), &it.state);
            let counter = quoted(it.name.as_bytes());
            let mut lines = vec![
                format!(
                    "{action} counter {counter}: {outcome}, value {}",
                    state.value
                ),
                format!("digest {}", state.digest),
                format!("nonce {}", it.nonce),
            ];
            let note = &state.note;
            lines.extend((!note.is_empty()).then(|| format!("note {}", quoted(note))));
            lines
        }
        other => vec![plain(&json!(other).to_string())],
    }
}

fn describe_change(change: &KvChange) -> String {
    match change {
        KvChange::Put {
            value_hash,
            lease,
            key,
        } => {
            let lease = (*lease != 0).then(|| format!(", lease {lease}"));
            let lease = lease.unwrap_or_default();
            format!("put {}, value SHA-256 {value_hash}{lease}", quoted(key))
        }
        KvChange::Delete { deleted, key, end } => {
            let end = (!end.is_empty()).then(|| format!(" to {}", quoted(end)));
            let end = end.unwrap_or_default();
            format!("delete {}{end}: {deleted} deleted", quoted(key))
        }
        KvChange::Revoke { lease, deleted } => format!("end of lease {lease}: {deleted} deleted"),
        other => plain(&json!(other).to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_bytes_stay_inside_their_quotes() {
        let hostile = b"a\"\\\n\x1b[2J\xff\xe2\x80\xae";
        assert_eq!(quoted(hostile), r#""a\"\\\n\u{1b}[2J\xff\u{202e}""#);
        assert_eq!(quoted("Jürgen".as_bytes()), "\"Jürgen\"");
        let long = quoted(&[b'x'; QUOTED_LEN_MAX + 1]);
        assert_eq!(long, format!("\"{}\"…", "x".repeat(QUOTED_LEN_MAX)));
    }
}
