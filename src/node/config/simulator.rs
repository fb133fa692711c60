//! On dstack's official simulator everybody is the same instance, and the quote is a recording under which the report
//! data was overwritten: it never verifies.
//!
//! Rule: a node runs on it only if its operator says so, on a development chain; a node name then tells several nodes
//! on one socket apart. Whatever is shown about such a node says UNATTESTED. A node that nobody excepted and whose own policy
//! refuses it is REFUSED, does not run, and is told every comparison that failed.

use crate::config::Config;
use sha2::{Digest, Sha256};
use synod_attest::{Check, Class, Outcome, Reason, Verdict};
use synod_wire::Address;

/// The only chain on which the exceptions of this module can be asked for.
pub const DEVELOPMENT_CHAIN: u64 = 31_337;
/// The comparison that a node name makes fail, as the verdict calls it.
const INSTANCE_CHECK: &str = "instance id";
/// Longest value of a failed comparison that is told, in characters: all measurements of an image, and a hole of words.
const VALUE_MAX: usize = 640;
/// Stands where a value was cut.
const CUT: char = '…';
/// Longest node name.
const NAME_MAX: usize = 32;

/// Tells nodes apart that share one guest agent: 1 to 32 of `a-z`, `0-9` and `-`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeName(String);

impl std::str::FromStr for NodeName {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let good = (1..=NAME_MAX).contains(&text.len()) && text.bytes().all(allowed);
        good.then(|| Self(text.to_owned())).ok_or(())
    }
}

/// The instance that a node is, for key path, purpose, quote and contract alike: the agent's own, or with a name the
/// first 20 bytes of SHA-256(instance id ‖ 0 ‖ name).
pub fn instance(of_agent: [u8; 20], name: Option<&NodeName>) -> Address {
    let Some(NodeName(name)) = name else {
        return Address(of_agent);
    };
    let hash = Sha256::new()
        .chain_update(of_agent)
        .chain_update([0])
        .chain_update(name)
        .finalize();
    let mut id = [0; 20];
    id.copy_from_slice(hash.split_at(20).0);
    Address(id)
}

/// What stands against running on this evidence, if anything: found, with all that failed, and the remedy.
pub fn objection(verdict: &Verdict, config: &Config) -> Option<(String, &'static str)> {
    let Class::Refused(reason) = verdict.class() else {
        return None;
    };
    // a name makes another instance, and then the quote is about the one without it; about nothing else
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

/// The reason, and every comparison that failed: an operator mends them all at once.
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

/// What is shown of a verdict. A node that was let in by the options of this module is UNATTESTED, whatever its agent's
/// quote says: its instance may be made of a name, and then the quote is about another one.
pub fn shown(verdict: &Verdict, config: &Config) -> String {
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

    #[test]
    fn a_name_makes_another_instance_and_no_name_leaves_the_agents() {
        let agent = [7; 20];
        let named = |name: &str| instance(agent, Some(&name.parse().expect("a name")));
        assert_eq!(instance(agent, None), Address(agent));
        assert_ne!(named("node1"), named("node2"));
        // python3: hashlib.sha256(bytes([7])*20 + b"\0" + b"node1").hexdigest()[:40]
        assert_eq!(named("node1").to_string(), NODE1);
    }

    fn config(options: &[(&'static str, &str)]) -> Config {
        let least = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
        ];
        let said = least.iter().chain(options);
        let said = said.map(|(name, text)| (*name, (*text).to_owned()));
        Config::resolve(&crate::config::Said(said.collect()), &|_| None).expect("complete")
    }

    /// A simulator's evidence, by a policy that allows nobody.
    fn nobodys() -> Verdict {
        by(&synod_attest::Policy::default())
    }

    fn by(policy: &synod_attest::Policy) -> Verdict {
        let file = include_str!("../../attest/testdata/simulated.json");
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
        synod_attest::appraise(&evidence, None, &expected, policy, &policy.anchors(), 1)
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
    fn what_does_not_fit_says_where_it_stands_whole() {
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
    fn a_node_that_nobody_excepted_is_refused_with_everything_that_failed() {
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
    fn what_failed_is_told_in_values_that_fit_a_line() {
        assert_eq!(short(&"a".repeat(VALUE_MAX)), "a".repeat(VALUE_MAX));
        assert_eq!(
            short(&"ä".repeat(VALUE_MAX + 1)),
            "ä".repeat(VALUE_MAX) + "…"
        );
    }

    const NODE1: &str = "0x1160c16d2e3d109d12923f17c03dfca8ad35e203";

    #[test]
    fn names_are_short_and_plain() {
        for name in ["node1", "a", "0-9", &"x".repeat(32)] {
            assert!(name.parse::<NodeName>().is_ok(), "{name}");
        }
        for name in ["", "Node1", "a b", "a/b", "ä", "a\0b", &"x".repeat(33)] {
            assert!(name.parse::<NodeName>().is_err(), "{name:?}");
        }
    }
}
