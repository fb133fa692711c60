//! Appraisal of a quote that comes without an event log.
//!
//! A quote alone shows the platform, the report data and the boot measurements. It does not show which application
//! runs, so the verdict is always a refusal. The checks that need the event log are listed as not reached.

use crate::checks::{Checklist, Line, Outcome, Reason, Trust};
use crate::parse::Evidence;
use crate::parse::endorsements::Endorsements;
use crate::platform::{Report, TrustRoots, Verifier};
use crate::policy::tcb::check_platform;
use crate::policy::{Expected, Policy, binding, image};
use crate::verdict::{Age, Class, Verdict};

/// Name of the check that a bare quote always fails. It is the verdict's reason only if no other check failed.
pub const COMPLETENESS: &str = "completeness";

/// Checks what a quote alone can show, at `now` (unix seconds). The verdict is never admissible.
pub fn appraise(
    quote: &[u8],
    endorsements: Option<&Endorsements>,
    expected: &Expected,
    policy: &Policy,
    roots: &TrustRoots,
    now: u64,
) -> Verdict {
    let mut checks = Checklist::default();
    let platform = Verifier::parse(&mut checks, quote).and_then(|verifier| {
        verifier.reject_published(&mut checks);
        let result = check_platform(&mut checks, &verifier, endorsements, policy, roots, now);
        let (trust, td, data) = (result.trust, &result.td, &result.td.report_data);
        binding::verify(&mut checks, trust, data, None, expected, policy, now);
        measurements(&mut checks, trust, td, quote, policy);
        missing(&mut checks, td);
        result.platform
    });
    let age = Age::of(expected);
    let reason = checks.reason.unwrap_or(Reason::Check(COMPLETENESS));
    Verdict::new(Class::Refused(reason), checks.list, platform, 0, age)
}

fn measurements(checks: &mut Checklist, trust: Trust, td: &Report, quote: &[u8], policy: &Policy) {
    let evidence = Evidence {
        quote,
        event_log: "",
        compose: None,
        vm_config: None,
        statement: None,
        key_chain: None,
    };
    let earlier_reason = checks.reason.clone();
    let pinned = image::verify(checks, trust, td, &evidence, policy);
    // the image may well have an allowed hash, but the proof of that is in `vm_config`
    if !pinned.image
        && !policy.os_image_hashes.is_empty()
        && let Some(check) = checks.list.last_mut()
    {
        check.outcome = Outcome::NotReached;
        checks.reason = earlier_reason;
    }
}

fn missing(checks: &mut Checklist, td: &Report) {
    let [rtmr0, rtmr1, rtmr2, rtmr3] = &td.rtmr;
    for (name, value) in [
        ("RTMR3", rtmr3),
        ("RTMR0", rtmr0),
        ("RTMR1", rtmr1),
        ("RTMR2", rtmr2),
        ("MRCONFIGID", &td.mr_config_id),
    ] {
        let expected = "the value computed from the event log";
        checks.unreached(Line::new("guest", name, expected, hex::encode(value)));
    }
    for name in [
        "event log",
        "compose text",
        "compose hash",
        "app id",
        "instance id",
        "key provider",
    ] {
        checks.unreached(Line::new("guest", name, "an event log", "none"));
    }
    let line = Line::new(
        "guest",
        COMPLETENESS,
        "a quote with its event log",
        "a bare quote",
    );
    checks.record(Trust::Proven, line, false);
    checks.unreached(Line::new("keys", "key chain", "a node's key chain", "none"));
}
