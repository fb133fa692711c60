//! Appraisal of a quote that comes without an event log.
//!
//! A quote alone shows the platform, the report data and the boot measurements. It does not show which application
//! runs, so the verdict is always a refusal. The checks that need the event log are listed as not reached.

use crate::anchor::Anchors;
use crate::bench::{Bench, Ground, Line};
use crate::dcap::Td;
use crate::endorsements::Endorsements;
use crate::policy::Policy;
use crate::verdict::{Age, Class, Evidence, Expected, Outcome, Reason, Verdict};
use crate::{binding, image, platform};

/// Name of the check that a bare quote always fails. It is the verdict's reason only if no other check failed.
pub const COMPLETENESS: &str = "completeness";

/// Checks what a quote alone can show, at `now` (unix seconds). The verdict is never admissible.
pub fn appraise(
    quote: &[u8],
    endorsements: Option<&Endorsements>,
    expected: &Expected,
    policy: &Policy,
    anchors: &Anchors,
    now: u64,
) -> Verdict {
    let mut bench = Bench::default();
    let platform = platform::framing(&mut bench, quote).and_then(|parsed| {
        platform::published(&mut bench, &parsed);
        let standing = platform::judge(
            &mut bench,
            quote,
            &parsed,
            endorsements,
            policy,
            anchors,
            now,
        );
        let (ground, td) = (standing.ground, &standing.td);
        binding::judge(
            &mut bench,
            ground,
            &td.report_data,
            None,
            expected,
            policy,
            now,
        );
        measurements(&mut bench, ground, td, quote, policy);
        missing(&mut bench, td);
        standing.platform
    });
    let age = match expected.nonce_time {
        Some(_) => Age::Known,
        None => Age::Unknown,
    };
    let reason = bench.reason.unwrap_or(Reason::Check(COMPLETENESS));
    Verdict::new(Class::Refused(reason), bench.checks, platform, 0, age)
}

fn measurements(bench: &mut Bench, ground: Ground, td: &Td, quote: &[u8], policy: &Policy) {
    let evidence = Evidence {
        quote,
        event_log: "",
        compose: None,
        vm_config: None,
        statement: None,
        key_chain: None,
    };
    let earlier_reason = bench.reason.clone();
    let pinned = image::judge(bench, ground, td, &evidence, policy);
    // the image may well have an allowed hash, but the proof of that is in `vm_config`
    if !pinned.image
        && !policy.os_image_hashes.is_empty()
        && let Some(check) = bench.checks.last_mut()
    {
        check.outcome = Outcome::NotReached;
        bench.reason = earlier_reason;
    }
}

fn missing(bench: &mut Bench, td: &Td) {
    let [rtmr0, rtmr1, rtmr2, rtmr3] = &td.rtmr;
    for (name, value) in [
        ("RTMR3", rtmr3),
        ("RTMR0", rtmr0),
        ("RTMR1", rtmr1),
        ("RTMR2", rtmr2),
        ("MRCONFIGID", &td.mr_config_id),
    ] {
        let expected = "the value computed from the event log";
        bench.unreached(Line::new("guest", name, expected, hex::encode(value)));
    }
    for name in [
        "event log",
        "compose text",
        "compose hash",
        "app id",
        "instance id",
        "key provider",
    ] {
        bench.unreached(Line::new("guest", name, "an event log", "none"));
    }
    let line = Line::new(
        "guest",
        COMPLETENESS,
        "a quote with its event log",
        "a bare quote",
    );
    bench.judge(Ground::Proven, line, false);
    bench.unreached(Line::new("keys", "key chain", "a node's key chain", "none"));
}
