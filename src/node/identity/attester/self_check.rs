//! Decides whether a node may run on its own evidence, and describes the verdict.
//!
//! A node that fails its own policy is REFUSED and does not start. dstack's own simulator serves a recorded quote that
//! never verifies, so development options can waive the check. Such a node is always shown as UNATTESTED.

use crate::config::Config;
use synod_attest::{Check, Class, Outcome, Reason, Verdict};

/// The check that fails when `--node-name` is set.
const INSTANCE_CHECK: &str = "instance id";
/// Longest value in a message, in characters. All measurements of one image fit.
const VALUE_MAX: usize = 640;
const CUT: char = '…';
/// Why the node must not run on this evidence, and the remedy. `None` if it may run.
pub(super) fn objection(verdict: &Verdict, config: &Config) -> Option<(String, &'static str)> {
    let Class::Refused(reason) = verdict.class() else {
        return None;
    };
    // A node name changes the instance id, so it excuses that check and no other.
    let named = config.node_name.is_some()
        && *reason == Reason::Check(INSTANCE_CHECK)
        && failed(verdict).all(|check| check.name == INSTANCE_CHECK);
    if config.insecure_unattested_peers || named {
        return None;
    }
    let remedy = match reason {
        Reason::DstackFixture => {
            "use another guest agent (dstack-simulator, or a machine with TDX). For development only, pass \
             --insecure-unattested-peers, and give each node that shares this socket its own --node-name NAME"
        }
        Reason::SimulatorNotAllowed => {
            "use a machine with TDX. For development only, pass the simulator's root to --insecure-simulator-root. \
             The simulator prints it as \"quote root hash\", synod up as \"quote root\", and synod agent quote as \
             \"root\""
        }
        _ => {
            "change the policy (--policy; see docs/policy.toml), the image or the compose file so that this node \
             passes its own policy"
        }
    };
    Some((refusal(reason, verdict), remedy))
}

/// Lists every failed check, so that the operator can fix them all at once.
fn refusal(reason: &Reason, verdict: &Verdict) -> String {
    let failed: Vec<String> = failed(verdict)
        .map(|check| {
            let (expected, found) = (short(&check.expected), short(&check.found));
            format!("{} (expected {expected}, found {found})", check.name)
        })
        .collect();
    let reason = format!("REFUSED: {reason}");
    if failed.is_empty() {
        return reason;
    }
    let whole = match failed.iter().any(|told| told.contains(CUT)) {
        true => {
            "; for the full values of those ending in …, run `synod verify --json` on the guest agent's \
             GetQuote response"
        }
        false => "",
    };
    format!("{reason}; failed: {}{whole}", failed.join(", "))
}

fn failed(verdict: &Verdict) -> impl Iterator<Item = &Check> {
    let checks = verdict.checks().iter();
    checks.filter(|check| check.outcome == Outcome::Failed)
}

fn short(value: &str) -> String {
    match value.char_indices().nth(VALUE_MAX) {
        Some((end, _)) => format!("{}{CUT}", value.split_at(end).0),
        None => value.to_owned(),
    }
}

/// With a development option the node is UNATTESTED even if the quote verifies, because it may be of another instance.
pub(super) fn shown(verdict: &Verdict, config: &Config) -> String {
    let text = verdict.to_string();
    if config.node_name.is_none() && !config.insecure_unattested_peers {
        return text;
    }
    match text.strip_prefix("REFUSED: ") {
        Some(why) => format!("UNATTESTED: {why}"),
        None => format!(
            "UNATTESTED: this node shares its guest agent or is configured to run unattested; {text}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(options: &[(&'static str, &str)]) -> Config {
        let least = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
        ];
        let raw = least.iter().chain(options);
        let raw = raw.map(|(name, text)| (*name, (*text).to_owned()));
        Config::resolve(&crate::config::RawOptions(raw.collect()), &|_| None).expect("complete")
    }

    /// A simulator's evidence, by a policy that allows nobody.
    fn nobodys() -> Verdict {
        by(&synod_attest::Policy::default())
    }

    fn by(policy: &synod_attest::Policy) -> Verdict {
        let file = include_str!("../../../attest/testdata/simulated.json");
        let file: serde_json::Value = serde_json::from_str(file).expect("JSON");
        let text = |name: &str| file[name].as_str().expect("a text").to_owned();
        let (log, compose) = (text("event_log"), text("app_compose"));
        let evidence = synod_attest::Evidence {
            quote: &hex::decode(text("quote")).expect("hex"),
            event_log: &log,
            compose: Some(&compose),
            vm_config: None,
            statement: None,
            key_chain: None,
        };
        let expected = synod_attest::Expected {
            report_data: Some([9; 64]),
            ..Default::default()
        };
        synod_attest::appraise(&evidence, None, &expected, policy, &policy.trust_roots(), 1)
    }

    /// MRTD and RTMR 0 to 2, whole.
    fn measurements(verdict: &Verdict) -> Vec<String> {
        let mut checks = verdict.checks().iter();
        let image = checks.find(|check| check.name == "firmware and image");
        let found = &image.expect("the image is compared").found;
        let runs = found.split(|c: char| !c.is_ascii_hexdigit());
        let runs: Vec<String> = runs
            .filter(|run| run.len() == 96)
            .map(str::to_owned)
            .collect();
        assert_eq!(runs.len(), 4, "{found}");
        runs
    }

    #[test]
    fn truncated_refusal_points_to_the_full_output() {
        let reason = Reason::Check("compose hash");
        let verdict = nobodys();
        let whole = "synod verify --json";
        assert!(!refusal(&reason, &verdict).contains(whole));
        let measured = synod_attest::Measured {
            mrtd: [7; 48],
            rtmr0: None,
            rtmr1: [7; 48],
            rtmr2: [7; 48],
        };
        let many = synod_attest::Policy {
            measurements: vec![measured; 2],
            ..Default::default()
        };
        let text = refusal(&reason, &by(&many));
        assert!(text.contains(whole) && text.contains(CUT), "{text}");
    }

    #[test]
    fn refusal_lists_every_failed_check_unless_exempted() {
        let (verdict, plain) = (nobodys(), config(&[]));
        let (found, remedy) = objection(&verdict, &plain).expect("an objection");
        assert!(found.starts_with("REFUSED: "), "{found}");
        assert!(!found.contains("UNATTESTED"), "{found}");
        let failed = verdict.checks().iter();
        let failed = failed.filter(|check| check.outcome == Outcome::Failed);
        let names: Vec<&str> = failed.map(|check| check.name).collect();
        for name in ["root certificate", "report data", "compose hash"] {
            assert!(names.contains(&name), "{name} of {names:?}");
        }
        for name in names {
            assert!(
                found.contains(&format!("{name} (expected ")),
                "{name}: {found}"
            );
        }
        for part in [
            "quote root hash",
            "synod agent quote",
            "--insecure-simulator-root",
        ] {
            assert!(remedy.contains(part), "{part}: {remedy}");
        }
        assert!(shown(&verdict, &plain).starts_with("REFUSED: "));
        // an operator copies them into his policy
        for measured in measurements(&verdict) {
            assert!(found.contains(&measured), "{measured}: {found}");
        }
        assert!(!found.contains(CUT), "{found}");

        let excepted = config(&[("insecure-unattested-peers", "true")]);
        assert_eq!(objection(&verdict, &excepted), None);
        assert!(shown(&verdict, &excepted).starts_with("UNATTESTED: "));
        let named = config(&[("node-name", "node2")]);
        objection(&verdict, &named).expect("a name excepts the instance alone");
    }

    #[test]
    fn long_values_are_truncated() {
        assert_eq!(short(&"a".repeat(VALUE_MAX)), "a".repeat(VALUE_MAX));
        assert_eq!(
            short(&"ä".repeat(VALUE_MAX + 1)),
            "ä".repeat(VALUE_MAX) + "…"
        );
    }
}
