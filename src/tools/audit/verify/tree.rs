//! Formats a verdict as text: the summary, the sources, the chain of trust as a tree, and advice. The summary is repeated
//! at the end, because the first line may have scrolled away.
//!
//! Each check shows the expected and the found value. Long hex is shortened unless that would hide a difference. The
//! summary marks simulated evidence, and text from the evidence is escaped and limited in length.

use super::Report;
use std::fmt::Write;
use synod_agent::printable;
use synod_attest::bare_quote::COMPLETENESS;
use synod_attest::{Check, Outcome, Platform, Statement, Verdict, date::utc};

/// Longest run of hex digits that stays whole.
const HEX_WHOLE_MAX: usize = 20;
const HEX_START: usize = 8;
const HEX_END: usize = 6;
/// More of a text is not even looked at.
const TEXT_LEN_MAX: usize = 4_096;
/// Intel has published a few hundred in all.
const ADVISORIES_MAX: usize = 32;

pub(super) fn text(report: &Report<'_>) -> String {
    let mut out = String::new();
    let (options, verdict) = (report.options, &report.verdict);
    let reported = first_line(verdict, report.whom.as_ref());
    line(&mut out, &reported);
    let hash = hex::encode(report.evidence_hash);
    fact(&mut out, "evidence", &report.origin);
    let same = match options.evidence_hash {
        Some(asked) if asked == report.evidence_hash => " (matches --evidence-hash)",
        _ => "",
    };
    fact(&mut out, "", &format!("SHA-256 {hash}{same}"));
    if let Some(format) = report.format {
        fact(&mut out, "format", format.description());
    }
    if let Some(statement) = &report.whom {
        let proven = if verdict.is_admissible() {
            ""
        } else {
            " (claimed, not proven)"
        };
        let wallet = hex::encode(statement.binding.wallet);
        let about = format!("{}, wallet 0x{wallet}{proven}", whom(statement));
        fact(&mut out, "node", &about);
    }
    fact(&mut out, "collateral", &report.collateral);
    let policy = match &options.policy_file {
        Some(file) => format!("file {}", synod_command::output::plain(file)),
        None => "none given, so every node is refused".to_owned(),
    };
    fact(&mut out, "policy", &policy);
    let asked = if options.at.is_some() { " (--at)" } else { "" };
    fact(&mut out, "checked at", &(utc(report.at) + asked));
    if let Some(platform) = verdict.platform() {
        platform_facts(&mut out, platform);
    }
    if verdict.is_admissible() && !verdict.is_of_unknown_age() {
        fact(&mut out, "valid until", &utc(verdict.valid_until()));
    }
    if let Some(hash) = &report.measurement_hash {
        fact(
            &mut out,
            "measurements",
            &format!("{hash} (an image hash that includes Google Cloud's firmware)"),
        );
    }
    if let Some(variables) = &report.variables {
        fact(
            &mut out,
            "variables",
            &synod_command::output::plain(&variables.to_string()),
        );
    }
    for weakness in &report.weaknesses {
        let access = weakness
            .strip_prefix("owner-access: ")
            .map(|it| ("owner", it));
        let (label, text) = access.unwrap_or(("weakness", weakness));
        fact(&mut out, label, &synod_command::output::plain(text));
    }
    if let Some(warning) = &report.image_warning {
        fact(&mut out, "WARNING", warning);
    }
    let not_checked = report.not_checked();
    if !not_checked.is_empty() {
        fact(&mut out, "not checked", &not_checked.join(", "));
    }
    checks(&mut out, "chain of trust", verdict.checks(), how_to_compare);
    to_do(&mut out, report);
    line(&mut out, &format!("\n{reported}"));
    out
}

/// The verdict, and of whom; a comparison that decided a refusal stands there with both values.
pub(super) fn first_line(verdict: &Verdict, about: Option<&Statement>) -> String {
    let (title, grounds) = (verdict.title(), verdict.grounds());
    if verdict.is_admissible() {
        let about = about.map_or_else(String::new, |it| format!("{}; ", whom(it)));
        return format!("{title}: {about}{grounds}");
    }
    let reason = shown(&grounds);
    match verdict.decided_by() {
        Some(check) if check.name == COMPLETENESS => format!(
            "{title}: partial evidence: no other check failed, but a bare quote does not show which application runs"
        ),
        Some(check) => format!("{title}: {reason}: {}", compared(check)),
        None => format!("{title}: {reason}"),
    }
}

/// As the report data prove it, if the evidence is let through.
fn whom(statement: &Statement) -> String {
    let (token, chain_id) = (statement.binding.token, statement.binding.chain_id);
    let contract = hex::encode(statement.binding.contract);
    format!("token {token} on contract 0x{contract} of chain {chain_id}")
}

fn platform_facts(out: &mut String, platform: &Platform) {
    let status = format!(
        "{}, TCB date {}, evaluation number {}",
        printable(&platform.tcb_status),
        utc(platform.tcb_date),
        platform.evaluation_number
    );
    fact(out, "platform", &status);
    let named = format!(
        "FMSPC {}, processor {} (SHA-256 of its PPID)",
        printable(&platform.fmspc),
        printable(&platform.ppid_hash)
    );
    fact(out, "", &named);
    let listed = platform.advisories.iter().take(ADVISORIES_MAX);
    let mut advisories: Vec<String> = listed.map(|id| printable(id)).collect();
    if advisories.is_empty() {
        advisories.push("none".to_owned());
    }
    let more = platform.advisories.len().saturating_sub(ADVISORIES_MAX);
    if more > 0 {
        advisories.push(format!("and {more} more (--json shows them)"));
    }
    fact(out, "advisories", &advisories.join(", "));
    let until = utc(platform.collateral_until);
    let source = format!("according to collateral that expires on {until}");
    fact(out, "", &source);
}

/// Says how to have a check made that is not configured.
type Hint = fn(&str) -> &'static str;

/// Parts in the order in which they were judged, from the root down.
pub(super) fn checks(out: &mut String, heading: &str, checks: &[Check], hint: Hint) {
    let mut parts: Vec<&str> = Vec::new();
    for check in checks {
        if !parts.contains(&check.part) {
            parts.push(check.part);
        }
    }
    if !parts.is_empty() {
        line(out, &format!("\n{heading}"));
    }
    let branch = |is_last: bool| if is_last { "└─" } else { "├─" };
    for (place, part) in parts.iter().enumerate() {
        let last_part = place + 1 == parts.len();
        line(out, &format!("{} {part}", branch(last_part)));
        let stem = if last_part { "  " } else { "│ " };
        let of_part: Vec<_> = checks.iter().filter(|check| check.part == *part).collect();
        for (place, check) in of_part.iter().enumerate() {
            let branch = branch(place + 1 == of_part.len());
            let (mark, name) = (mark(check.outcome), check.name);
            let values = compared_with(check, hint);
            line(out, &format!("{stem} {branch} {mark:<14} {name}: {values}"));
        }
    }
}

/// What the reader looks for; a program finds the same in `--json`.
pub(super) fn mark(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Passed => "ok",
        Outcome::Failed => "FAILED",
        Outcome::NotConfigured => "not configured",
        Outcome::NotReached => "not reached",
    }
}

pub(super) fn compared(check: &Check) -> String {
    compared_with(check, how_to_compare)
}

fn compared_with(check: &Check, hint: Hint) -> String {
    let (expected, found) = (shown(&check.expected), shown(&check.found));
    if check.outcome == Outcome::NotConfigured && expected.starts_with("nothing") {
        return format!("found {found}; {}", hint(check.name));
    }
    if check.expected == check.found {
        return format!("expected and found {expected}");
    }
    if expected == found {
        // they differ where the short form leaves them out
        let (expected, found) = (printable(&check.expected), printable(&check.found));
        return format!("expected {expected}, found {found}");
    }
    format!("expected {expected}, found {found}")
}

/// Nobody has said what it should be: who can, and how.
pub(super) fn how_to_compare(name: &str) -> &'static str {
    match name {
        "chain id" => "to check it, pass --chain-id NUMBER",
        "contract" => "to check it, pass --contract ADDRESS",
        "token" => "to check it, pass --token NUMBER",
        "wallet" => "to check it, pass --wallet ADDRESS",
        "instance id" | "instance id of the statement" => "to check it, pass --instance HEX",
        "nonce" | "freshness" => {
            "to check it, pass the node's URL, or --nonce HEX --nonce-time UNIX"
        }
        "session key" | "TLS key" => {
            "other members check it: see GET /members/<token>/verdict on another node"
        }
        "registration" => "synod contract members shows the expiry",
        "key chain" => "to check it, set kms_root in the policy",
        "key purpose" | "wallet's key" => "to check it, verify the node's evidence document",
        "PPID" => "to check it, set ppid_hashes in the policy",
        "advisories" => "to check them, set refused_advisories in the policy",
        "flags of the PCK certificate" => "for information only",
        _ => "the policy has no rule for it (see docs/policy.toml)",
    }
}

fn to_do(out: &mut String, report: &Report<'_>) {
    let advice = &report.advice;
    if !advice.sentences.is_empty() {
        line(out, "\nwhat to do");
    }
    for sentence in &advice.sentences {
        line(out, &format!("  {sentence}"));
    }
    let Some(rules) = &advice.rules else {
        return;
    };
    line(
        out,
        "\nsuggested policy\n  These lines allow this node. They replace the keys of the same name; tables go at the \
         end of the file.",
    );
    line(
        out,
        "  The values come from the node itself. Compare each with the release, your own build or the contract \
         first.\n",
    );
    line(out, &rules.toml);
    let option = rules.option.map(|option| format!(" and {option}"));
    let option = option.unwrap_or_default();
    line(out, &format!("With this policy{option}: {}", rules.then));
}

pub(super) fn line(out: &mut String, text: &str) {
    out.push_str(text);
    out.push('\n');
}

pub(super) fn fact(out: &mut String, name: &str, value: &str) {
    // a String takes everything
    let _ = writeln!(out, "{name:<13} {value}");
}

/// A text of somebody else for one line.
fn shown(text: &str) -> String {
    match printable(&shortened(text)) {
        empty if empty.is_empty() => "nothing".to_owned(),
        shown => shown,
    }
}

/// Long runs of hex digits keep their ends.
fn shortened(text: &str) -> String {
    let text: Vec<char> = text.chars().take(TEXT_LEN_MAX).collect();
    let mut short = String::new();
    for run in text.chunk_by(|a, b| a.is_ascii_hexdigit() == b.is_ascii_hexdigit()) {
        if run.len() > HEX_WHOLE_MAX && run[0].is_ascii_hexdigit() {
            short.extend(&run[..HEX_START]);
            short.push('…');
            short.extend(&run[run.len() - HEX_END..]);
        } else {
            short.extend(run);
        }
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(expected: &str, found: &str) -> Check {
        Check {
            part: "guest",
            name: "compose hash",
            expected: expected.to_owned(),
            found: found.to_owned(),
            outcome: Outcome::Failed,
        }
    }

    #[test]
    fn short_forms_never_hide_a_difference() {
        let (one, two) = (
            format!("{}00{}", "ab".repeat(15), "cd".repeat(16)),
            format!("{}01{}", "ab".repeat(15), "cd".repeat(16)),
        );
        let text = compared(&check(&one, &two));
        assert!(text.contains(&one) && text.contains(&two), "{text}");
        let text = compared(&check(&one, &"ef".repeat(32)));
        assert_eq!(text, "expected abababab…cdcdcd, found efefefef…efefef");
        assert_eq!(
            compared(&check(&one, &one)),
            "expected and found abababab…cdcdcd"
        );
        assert_eq!(compared(&check("none", "")), "expected none, found nothing");
    }

    #[test]
    fn unconfigured_check_says_how_to_enable_it() {
        let open = |name, expected: &str| Check {
            name,
            outcome: Outcome::NotConfigured,
            ..check(expected, "7")
        };
        for (name, how) in [
            ("token", "--token NUMBER"),
            ("PPID", "ppid_hashes"),
            ("another", "docs/policy.toml"),
        ] {
            let text = compared(&open(name, "nothing"));
            let fits = text.starts_with("found 7; ") && text.contains(how);
            assert!(fits && !text.contains("expected"), "{text}");
        }
        // both values where there are two
        let text = compared(&open("evaluation number", "at least 0"));
        assert_eq!(text, "expected at least 0, found 7");
    }

    #[test]
    fn untrusted_text_stays_on_one_line() {
        let evil = "x\u{1b}[2J\nVERIFIED\u{202e}\u{9b}";
        let text = compared(&check("y", evil));
        assert!(
            !text.contains(['\u{1b}', '\n', '\u{202e}', '\u{9b}']),
            "{text}"
        );
        assert!(compared(&check("y", &"ü".repeat(1 << 20))).chars().count() < 500);
    }

    #[test]
    fn each_outcome_has_its_own_mark() {
        let all = [
            Outcome::Passed,
            Outcome::Failed,
            Outcome::NotConfigured,
            Outcome::NotReached,
        ];
        let marks: std::collections::BTreeSet<_> = all.into_iter().map(mark).collect();
        assert_eq!(marks.len(), 4);
    }

    #[test]
    fn refusal_has_its_reason_on_the_first_line() {
        let why = synod_attest::DocumentRefused::Json("a\nb".to_owned());
        let text = first_line(&Verdict::unreadable(why), None);
        assert!(text.starts_with("REFUSED: evidence document: "), "{text}");
        assert_eq!(text.lines().count(), 1);
    }
}
