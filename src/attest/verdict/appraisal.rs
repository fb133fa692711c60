//! The only path from evidence to an admitting verdict.
//!
//! | part | names of its checks |
//! |---|---|
//! | `quote` | framing, published quote, root certificate |
//! | `platform` | collateral (only if it is missing or too long), signatures, root key, TCB status, advisories, evaluation number, PPID, flags of the PCK certificate, XFAM, TD attributes, signer of the TDX module |
//! | `binding` | report data, report data that were asked for, chain id, contract, token, instance id of the statement, wallet, session key, TLS key, nonce, freshness, registration |
//! | `image` | development image (only if it is one), firmware and image |
//! | `guest` | RTMR3, RTMR0, RTMR1, RTMR2, event log, compose text, compose hash, MRCONFIGID, app id, instance id, key provider |
//! | `keys` | key purpose, wallet's key, key chain |
//!
//! Sizes are checked first, then the parts in this order. The first failure is the reason, and later checks still run
//! where they can. Evidence of unknown age is refused unless the policy waives its age, and then its verdict has no
//! lifetime. The trust root's class separates `Verified` from `Simulated`, here and nowhere else.

use crate::checks::{Checklist, Line, Reason, Trust};
use crate::parse::endorsements::Endorsements;
use crate::parse::event_log::LOG_MAX;
use crate::parse::quote::QUOTE_MAX;
use crate::parse::{COMPOSE_MAX, Evidence, VM_CONFIG_MAX};
use crate::platform::{RootClass, TrustRoots, Verifier, grace_end};
use crate::policy::tcb::{PlatformResult, check_platform};
use crate::policy::{Expected, Policy, binding, guest, image, keys};
use crate::verdict::{Age, Class, Verdict};

/// Appraises evidence at `now` (Unix seconds). Without `endorsements`, the refusal names the FMSPC.
pub fn appraise(
    evidence: &Evidence<'_>,
    endorsements: Option<&Endorsements>,
    expected: &Expected,
    policy: &Policy,
    roots: &TrustRoots,
    now: u64,
) -> Verdict {
    let mut checks = Checklist::default();
    let fits = sizes(&mut checks, evidence);
    let verifier = fits.then(|| Verifier::parse(&mut checks, evidence.quote));
    let Some(verifier) = verifier.flatten() else {
        return conclude(checks, None, expected, policy, now);
    };
    verifier.reject_published(&mut checks);
    let result = check_platform(&mut checks, &verifier, endorsements, policy, roots, now);
    let (trust, td) = (result.trust, &result.td);
    let (data, statement) = (&td.report_data, evidence.statement);
    let bound = binding::verify(&mut checks, trust, data, statement, expected, policy, now);
    let pinned = image::verify(&mut checks, trust, td, evidence, policy);
    let guest = guest::verify(&mut checks, trust, td, pinned, evidence, expected, policy);
    keys::verify(&mut checks, bound, guest.as_ref(), evidence, policy);
    conclude(checks, Some(result), expected, policy, now)
}

/// Rejects oversized input before it is parsed.
fn sizes(checks: &mut Checklist, evidence: &Evidence<'_>) -> bool {
    let length = |text: Option<&str>| text.map_or(0, str::len);
    let parts = [
        ("size of the quote", evidence.quote.len(), QUOTE_MAX),
        ("size of the event log", evidence.event_log.len(), LOG_MAX),
        (
            "size of the compose text",
            length(evidence.compose),
            COMPOSE_MAX,
        ),
        (
            "size of vm_config",
            length(evidence.vm_config),
            VM_CONFIG_MAX,
        ),
    ];
    let mut fit = true;
    for (name, found, max) in parts {
        if found > max {
            let (expected, found) = (format!("at most {max} bytes"), format!("{found} bytes"));
            let line = Line::new("quote", name, expected, found);
            fit = checks.record(Trust::Proven, line, false);
        }
    }
    fit
}

fn conclude(
    checks: Checklist,
    result: Option<PlatformResult>,
    expected: &Expected,
    policy: &Policy,
    now: u64,
) -> Verdict {
    let Checklist { list, reason } = checks;
    let (class, platform, tcb) =
        result.map_or((None, None, None), |it| (it.class, it.platform, it.tcb));
    let grace_end = tcb.and_then(|it| grace_end(&it.outdated, policy.out_of_date_grace_s));
    let class = match (reason, class) {
        (Some(reason), _) => Class::Refused(reason),
        (None, None) => Class::Refused(Reason::UnknownRoot),
        (None, Some(RootClass::Hardware)) => Class::Verified,
        (None, Some(RootClass::Simulator)) => Class::Simulated,
    };
    let valid_until = match (&class, &platform, expected.nonce_time) {
        (Class::Refused(_), _, _) | (_, None, _) | (_, _, None) => 0,
        (Class::Verified | Class::Simulated, Some(platform), Some(time)) => platform
            .collateral_until
            .min(grace_end.unwrap_or(u64::MAX))
            .min(expected.registered_until.unwrap_or(u64::MAX))
            .min(now.saturating_add(policy.verdict_lifetime_s))
            .min(time.saturating_add(policy.max_age_s)),
    };
    Verdict::new(class, list, platform, valid_until, Age::of(expected))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::event_log::LogRefused;
    use crate::parse::quote;
    use crate::policy::Own;
    use sha2::{Digest, Sha256};

    struct Shown {
        quote: Vec<u8>,
        log: String,
        compose: String,
    }

    impl Shown {
        fn evidence(&self) -> Evidence<'_> {
            Evidence {
                quote: &self.quote,
                event_log: &self.log,
                compose: Some(&self.compose),
                vm_config: None,
                statement: None,
                key_chain: None,
            }
        }
    }

    fn shown() -> Shown {
        let file: serde_json::Value =
            serde_json::from_str(include_str!("../testdata/simulated.json")).unwrap();
        let text = |name: &str| file[name].as_str().unwrap().to_owned();
        Shown {
            quote: hex::decode(text("quote")).unwrap(),
            log: text("event_log"),
            compose: text("app_compose"),
        }
    }

    #[test]
    fn own_identity_is_read_only_from_consistent_evidence() {
        let good = shown();
        let own = Own::of(&good.evidence()).unwrap();
        let hash: [u8; 32] = Sha256::digest(&good.compose).into();
        assert_eq!(own.compose_hash, hash);
        assert_eq!(own.measured.rtmr0, None);

        let mut other = shown();
        other.quote[530] ^= 1;
        let refused = Own::of(&other.evidence());
        assert_eq!(refused, Err(Reason::Check("RTMR3")));
        let mut other = shown();
        other.compose.push(' ');
        let refused = Own::of(&other.evidence());
        assert_eq!(refused, Err(Reason::Check("compose text")));
        let mut other = shown();
        other.log.clear();
        let refused = Own::of(&other.evidence());
        assert!(matches!(
            refused,
            Err(Reason::Log(LogRefused::Shape { .. }))
        ));
    }

    #[test]
    fn oversized_evidence_is_refused_before_parsing() {
        let long = "x".repeat(10 * 1024 * 1024);
        /// What is made long, and the name under which it is refused.
        type Change = (fn(&mut Evidence<'_>, &'static str), &'static str);
        let changes: [Change; 4] = [
            (|e, text| e.quote = text.as_bytes(), "size of the quote"),
            (|e, text| e.event_log = text, "size of the event log"),
            (|e, text| e.compose = Some(text), "size of the compose text"),
            (|e, text| e.vm_config = Some(text), "size of vm_config"),
        ];
        let long: &'static str = Box::leak(long.into_boxed_str());
        for (change, name) in changes {
            let good = shown();
            let mut evidence = good.evidence();
            change(&mut evidence, long);
            let (expected, policy) = (Expected::default(), Policy::default());
            let verdict = appraise(
                &evidence,
                None,
                &expected,
                &policy,
                &policy.trust_roots(),
                1,
            );
            let refused =
                matches!(verdict.class(), Class::Refused(Reason::Check(found)) if *found == name);
            assert!(refused, "{name}: {verdict}");
            assert_eq!(verdict.checks().len(), 1);
        }
    }

    #[test]
    fn missing_collateral_error_names_the_processor_family() {
        let good = shown();
        let root = quote::parse(&good.quote).unwrap().root_hash();
        let policy = Policy {
            insecure_simulator_root: Some(root),
            ..Policy::default()
        };
        let (expected, roots) = (Expected::default(), policy.trust_roots());
        let verdict = appraise(&good.evidence(), None, &expected, &policy, &roots, 1);
        let named = matches!(verdict.class(), Class::Refused(Reason::NoEndorsements { fmspc, .. })
            if fmspc.starts_with("ff5349"));
        assert!(named, "{verdict}");
        let production = TrustRoots::production();
        let verdict = appraise(&good.evidence(), None, &expected, &policy, &production, 1);
        let refused = &Class::Refused(Reason::SimulatorNotAllowed);
        assert_eq!(verdict.class(), refused);
    }
}
