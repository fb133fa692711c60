//! Applies the policy to a verified platform: TCB status, grace period, advisories, evaluation number and PPID.

use crate::checks::{Checklist, Line, Trust};
use crate::date::{day, utc};
use crate::parse::endorsements::Endorsements;
use crate::platform::{
    Attested, Outdated, Platform, Report, RootClass, TrustRoots, Verifier, grace_end,
};
use crate::policy::Policy;
use crate::text::one_of;

const PART: &str = "platform";

/// The result of the platform checks, on which all later checks depend.
pub(crate) struct PlatformResult {
    /// Proven if the signatures held.
    pub(crate) trust: Trust,
    pub(crate) td: Report,
    pub(crate) platform: Option<Platform>,
    pub(crate) class: Option<RootClass>,
    /// Present if the signatures are valid.
    pub(crate) tcb: Option<Tcb>,
}

/// The platform's TCB under the policy.
pub(crate) struct Tcb {
    /// The policy allows its status and advisories, apart from the end of a grace period.
    pub(crate) allowed: bool,
    pub(crate) outdated: Vec<Outdated>,
}

/// Verifies the platform, then applies the policy to it.
pub(crate) fn check_platform(
    checks: &mut Checklist,
    verifier: &Verifier<'_>,
    endorsements: Option<&Endorsements>,
    policy: &Policy,
    roots: &TrustRoots,
    now: u64,
) -> PlatformResult {
    let root = verifier.trust_root(checks, roots);
    let attested = root.and_then(|root| verifier.verify(checks, endorsements, root, now));
    let class = root.map(|root| root.class);
    let Some(attested) = attested else {
        let line = Line::new(PART, "TCB status", allowed_statuses(policy), "unknown");
        checks.unreached(line);
        return PlatformResult {
            trust: Trust::Unproven,
            td: verifier.unverified_report(),
            platform: None,
            class,
            tcb: None,
        };
    };
    let allowed =
        status(checks, &attested, policy, now) & advisories(checks, &attested.platform, policy);
    other_rules(checks, &attested, policy);
    Verifier::check_settings(checks, &attested.td, class);
    let outdated = attested.outdated;
    PlatformResult {
        trust: Trust::Proven,
        td: attested.td,
        platform: Some(attested.platform),
        class,
        tcb: Some(Tcb { allowed, outdated }),
    }
}

fn allowed_statuses(policy: &Policy) -> String {
    one_of(policy.tcb_statuses.iter().cloned())
}

/// Checks the TCB status and the grace period. Returns whether the status alone is allowed.
fn status(checks: &mut Checklist, attested: &Attested, policy: &Policy, now: u64) -> bool {
    let platform = &attested.platform;
    let mut expected = allowed_statuses(policy);
    let mut found = format!(
        "{}, TCB date {}, advisories [{}]",
        platform.tcb_status,
        day(platform.tcb_date),
        platform.advisories.join(", ")
    );
    let mut allowed = policy.tcb_statuses.contains(&platform.tcb_status);
    for (part, status) in &attested.degraded {
        if !policy.tcb_statuses.contains(status) {
            allowed = false;
            found += &format!(", {part} {status}");
        }
    }
    let grace_s = policy.out_of_date_grace_s;
    let end = grace_end(&attested.outdated, grace_s);
    if attested.is_out_of_date {
        expected += &format!("; out of date only within out_of_date_grace_s = {grace_s}");
        allowed &= attested.may_have_grace;
    }
    if let Some(end) = end.filter(|_| allowed && grace_s > 0) {
        found += &format!(", grace period until {}", utc(end));
    }
    let line = Line::new(PART, "TCB status", expected, found);
    let in_time = end.is_none_or(|end| now <= end);
    checks.record(Trust::Proven, line, allowed && in_time);
    allowed
}

/// The policy's other rules for the platform.
fn other_rules(checks: &mut Checklist, attested: &Attested, policy: &Policy) {
    let platform = &attested.platform;
    let number = platform.evaluation_number;
    let least = policy.min_evaluation_number;
    let line = Line::new(
        PART,
        "evaluation number",
        format!("at least {least}"),
        number.to_string(),
    );
    if least == 0 {
        checks.unset(line);
    } else {
        checks.record(Trust::Proven, line, number >= least);
    }

    let allowed = policy.ppid_hashes.contains(&attested.ppid_hash);
    let list = policy.ppid_hashes.iter().map(hex::encode);
    let found = platform.ppid_hash.clone();
    if policy.ppid_hashes.is_empty() {
        checks.unset(Line::new(PART, "PPID", "nothing", found));
    } else {
        let line = Line::new(PART, "PPID", one_of(list), found);
        checks.record(Trust::Proven, line, allowed);
    }
    let [dynamic, cached, smt] = platform.flags.map(|flag| match flag {
        Some(true) => "yes",
        Some(false) => "no",
        None => "not stated",
    });
    checks.unset(Line::new(
        PART,
        "flags of the PCK certificate",
        "nothing (cloud platforms commonly set all three)",
        format!("dynamic platform {dynamic}, cached keys {cached}, SMT {smt}"),
    ));
}

fn advisories(checks: &mut Checklist, platform: &Platform, policy: &Policy) -> bool {
    let found = format!("[{}]", platform.advisories.join(", "));
    if policy.refused_advisories.is_empty() {
        checks.unset(Line::new(PART, "advisories", "nothing", found));
        return true;
    }
    let refused = |advisory: &String| {
        let mut list = policy.refused_advisories.iter();
        list.any(|refused| refused.eq_ignore_ascii_case(advisory))
    };
    let passes = !platform.advisories.iter().any(refused);
    let expected = format!("none of [{}]", policy.refused_advisories.join(", "));
    let line = Line::new(PART, "advisories", expected, found);
    checks.record(Trust::Proven, line, passes)
}
