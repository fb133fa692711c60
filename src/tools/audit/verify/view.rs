//! Formats a verdict as one JSON object in ASCII, with every value at full length.

use super::{Report, subject::Format, tree};
use serde_json::json;
use synod_attest::{Age, Class};

pub(super) fn json(report: &Report<'_>) -> String {
    let (verdict, advice) = (&report.verdict, &report.advice);
    let (class, reason) = match verdict.class() {
        Class::Verified => ("verified", None),
        Class::Simulated => ("simulated", None),
        Class::Refused(reason) => ("refused", Some(reason.to_string())),
    };
    let age = match verdict.age() {
        Age::Known => "known",
        Age::Unknown => "unknown",
    };
    let value = json!({
        "verdict": tree::first_line(verdict, report.whom.as_ref()),
        "class": class,
        "reason": reason,
        "at": report.at,
        "age": age,
        "valid_until": (verdict.valid_until() > 0).then_some(verdict.valid_until()),
        "evidence": report.origin,
        "format": report.format.map(Format::code),
        "evidence_hash": hex::encode(report.evidence_hash),
        "collateral": report.collateral,
        "policy": report.options.policy_file,
        "platform": verdict.platform(),
        "image_warning": report.image_warning,
        "measurement_hash": report.measurement_hash,
        "variables": report.variables.as_ref().map(crate::compose::Variables::code),
        "weaknesses": report.weaknesses,
        "checks": verdict.checks(),
        "not_checked": report.not_checked(),
        "advice": {
            "sentences": advice.sentences,
            "policy": advice.rules.as_ref().map(|rules| &rules.toml),
            "option_then": advice.rules.as_ref().and_then(|rules| rules.option),
            "verdict_then": advice.rules.as_ref().map(|rules| &rules.then),
        },
    });
    synod_command::output::json(&value).unwrap_or_default()
}
