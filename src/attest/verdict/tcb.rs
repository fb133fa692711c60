//! Appraisal of the platform alone, including the effect of Intel's TCB updates. It needs no event log.

use crate::checks::{Check, Checklist, PlatformFault, Reason};
use crate::parse::endorsements::Endorsements;
use crate::platform::{Platform, RootClass, TrustRoots, Verifier, grace_end};
use crate::policy::Policy;
use crate::policy::tcb::check_platform;

/// What a quote and collateral prove about the platform, but not about the member or its software. Only
/// [`crate::appraise`] turns that into a [`crate::Verdict`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlatformVerdict {
    /// The first failure, or `None` if the platform passed.
    pub reason: Option<Reason>,
    /// All comparisons.
    pub checks: Vec<Check>,
    /// Present if the signatures are valid.
    pub platform: Option<Platform>,
    /// The class of the root, if it is trusted.
    pub class: Option<RootClass>,
}

/// The step of [`crate::appraise`] that needs no event log.
pub fn verify_platform(
    quote: &[u8],
    endorsements: Option<&Endorsements>,
    policy: &Policy,
    roots: &TrustRoots,
    now: u64,
) -> PlatformVerdict {
    let mut checks = Checklist::default();
    let result = Verifier::parse(&mut checks, quote)
        .map(|parsed| check_platform(&mut checks, &parsed, endorsements, policy, roots, now));
    let (platform, class) = result.map_or((None, None), |s| (s.platform, s.class));
    PlatformVerdict {
        reason: checks.reason,
        checks: checks.list,
        platform,
        class,
    }
}

/// What one set of collateral says about a platform.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Assessment {
    /// Intel's TCB status, or the reason why the platform has none.
    pub status: String,
    /// The advisories that apply to the platform.
    pub advisories: Vec<String>,
    /// Whether the platform is out of date under this collateral, or the policy rejects its status or an advisory.
    pub demoted: bool,
    /// When standard collateral demotes the platform, by Intel's usual schedule. Unix seconds.
    pub demoted_at: Option<u64>,
    /// The end of the grace period, if the policy gives this platform one. Unix seconds; it may be in the past.
    pub grace_until: Option<u64>,
}

/// Assesses a quote's platform under standard or early collateral. Fails if the quote or the collateral does not verify.
pub fn assess(
    quote: &[u8],
    collateral: &Endorsements,
    policy: &Policy,
    roots: &TrustRoots,
    now: u64,
) -> Result<Assessment, Reason> {
    let mut checks = Checklist::default();
    let result = Verifier::parse(&mut checks, quote).map(|parsed| {
        let collateral = Some(collateral);
        check_platform(&mut checks, &parsed, collateral, policy, roots, now)
    });
    let verified = result.and_then(|result| Some((result.platform?, result.tcb?)));
    match (verified, checks.reason) {
        (Some((platform, tcb)), _) => Ok(Assessment {
            status: platform.tcb_status,
            advisories: platform.advisories,
            demoted: !tcb.allowed || !tcb.outdated.is_empty(),
            demoted_at: tcb.outdated.iter().filter_map(|it| it.demoted_at()).min(),
            grace_until: grace_end(&tcb.outdated, policy.out_of_date_grace_s)
                .filter(|_| tcb.allowed && policy.out_of_date_grace_s > 0),
        }),
        // The collateral verified, and revokes the platform or has no level for it.
        (
            None,
            Some(Reason::Platform {
                what: PlatformFault::Tcb,
                found,
            }),
        ) => Ok(Assessment {
            status: found,
            advisories: Vec::new(),
            demoted: true,
            demoted_at: None,
            grace_until: None,
        }),
        (None, reason) => Err(reason.unwrap_or(Reason::UnknownRoot)),
    }
}
