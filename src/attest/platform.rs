//! The platform under a guest: framing, root, signatures and the state of processor, firmware and TDX module.
//!
//! Rule: a root is chosen by the exact bytes of the quote's third certificate; without one nothing is verified. Everything
//! after the signatures is read from what the verifier returned, not from what we parsed.

use crate::anchor::{self, Anchor, AnchorClass, Anchors};
use crate::bench::{Bench, Ground, Line, one_of};
use crate::date::{day, utc};
use crate::dcap::{self, Attested, Refusal, Td};
use crate::endorsements::{ENDORSEMENTS_MAX, Endorsements, EndorsementsRefused};
use crate::policy::Policy;
use crate::quote::{self, Quote};
use crate::tcb::{self, Outdated};
use crate::verdict::{Check, Platform, PlatformFault, ROOT, Reason};
use sha2::{Digest, Sha384};

/// A quote that everybody can download, by its shape: what the public simulator of dstack serves.
const DSTACK_FIXTURE: [u8; 32] = [
    0x0c, 0x69, 0x9d, 0xd4, 0x53, 0x3f, 0x61, 0xdf, 0xee, 0x82, 0x16, 0x34, 0xcf, 0x1b, 0xcd, 0x00,
    0xf0, 0x6b, 0x4d, 0xba, 0xab, 0x72, 0x0c, 0x5d, 0x61, 0x74, 0x34, 0x1d, 0x90, 0xf7, 0x6b, 0x92,
];
/// What a root certificate of a simulator says about itself.
const NOT_INTEL: &[u8] = b"NOT INTEL";
/// XFAM: x87 and SSE are always on, and these are all features that a TD can have (as go-tdx-guest checks).
const XFAM_FIXED_1: u64 = 0x3;
const XFAM_FIXED_0: u64 = 0x6_DBE7;
/// TD attributes: bits 0 to 7 (debug, profiling), 17 (service TD) and 29 (migration) are off, 28 (SEPT_VE_DISABLE) is on.
const ATTRIBUTES_OFF: u64 = 0xFF | 1 << 17 | 1 << 29;
const ATTRIBUTES_ON: u64 = 1 << 28;
const PART: &str = "platform";

/// What a quote and collateral prove about the platform alone: not whose quote it is, nor what runs in the guest. No
/// [`crate::Verdict`], which only [`crate::appraise`] makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlatformJudged {
    /// The first thing that was wrong; `None` = the platform passed.
    pub reason: Option<Reason>,
    /// All comparisons.
    pub checks: Vec<Check>,
    /// Known once the signatures held.
    pub platform: Option<Platform>,
    /// What stands behind the root, if it counts.
    pub class: Option<AnchorClass>,
}

/// The step of [`crate::appraise`] that needs no event log.
pub fn judge_platform(
    quote: &[u8],
    endorsements: Option<&Endorsements>,
    policy: &Policy,
    anchors: &Anchors,
    now: u64,
) -> PlatformJudged {
    let mut bench = Bench::default();
    let standing = framing(&mut bench, quote)
        .map(|read| judge(&mut bench, quote, &read, endorsements, policy, anchors, now));
    let (platform, class) = standing.map_or((None, None), |s| (s.platform, s.class));
    PlatformJudged {
        reason: bench.reason,
        checks: bench.checks,
        platform,
        class,
    }
}

/// What the rest of an appraisal stands on.
pub(crate) struct Standing {
    /// Proven if the signatures held.
    pub(crate) ground: Ground,
    pub(crate) td: Td,
    pub(crate) platform: Option<Platform>,
    pub(crate) class: Option<AnchorClass>,
    /// Known once the signatures held.
    pub(crate) tcb: Option<Tcb>,
}

/// The platform's TCB under the policy.
pub(crate) struct Tcb {
    /// The policy allows its status and advisories, apart from the end of a grace period.
    pub(crate) allowed: bool,
    pub(crate) outdated: Vec<Outdated>,
}

/// `quote` is what was read from `bytes`.
pub(crate) fn judge(
    bench: &mut Bench,
    bytes: &[u8],
    quote: &Quote,
    endorsements: Option<&Endorsements>,
    policy: &Policy,
    anchors: &Anchors,
    now: u64,
) -> Standing {
    let anchor = root(bench, quote, anchors);
    let attested = anchor.and_then(|anchor| {
        let endorsements = collateral(bench, quote, endorsements)?;
        let attested = signatures(bench, bytes, quote, endorsements, anchor, now)?;
        let outdated = attested.outdated(endorsements);
        Some((attested, outdated))
    });
    let class = anchor.map(|anchor| anchor.class);
    let Some((attested, outdated)) = attested else {
        let line = Line::new(PART, "TCB status", allowed_statuses(policy), "unknown");
        bench.unreached(line);
        return Standing {
            ground: Ground::Unproven,
            td: Td::from(quote),
            platform: None,
            class,
            tcb: None,
        };
    };
    let allowed = status(bench, &attested, &outdated, policy, now)
        & advisories(bench, &attested.platform, policy);
    state(bench, &attested, policy);
    guest_settings(bench, &attested.td);
    Standing {
        ground: Ground::Proven,
        td: attested.td,
        platform: Some(attested.platform),
        class,
        tcb: Some(Tcb { allowed, outdated }),
    }
}

/// The quote, if there is one to go on with.
pub(crate) fn framing(bench: &mut Bench, bytes: &[u8]) -> Option<Quote> {
    let expected = "a well-formed TDX quote of version 4 or 5";
    let line = |found: String| Line::new("quote", "framing", expected, found);
    match quote::parse(bytes) {
        Ok(quote) => {
            let found = format!(
                "version {}, {} bytes, {} bytes of padding",
                quote.version,
                bytes.len().saturating_sub(quote.padding),
                quote.padding
            );
            bench.judge(Ground::Proven, line(found), true);
            Some(quote)
        }
        Err(refused) => {
            let line = line(refused.to_string());
            bench.judge_as(Ground::Proven, line, false, Reason::Quote(refused));
            None
        }
    }
}

/// Whether everybody can download this quote. Its signatures may hold; it is nobody's all the same.
pub(crate) fn published(bench: &mut Bench, quote: &Quote) {
    let published = quote.shape == DSTACK_FIXTURE;
    let found = if published {
        "the recorded quote of dstack's public simulator"
    } else {
        "no known sample"
    };
    let expected = "not a published sample quote";
    let line = Line::new("quote", "published quote", expected, found);
    bench.judge_as(Ground::Proven, line, !published, Reason::DstackFixture);
}

/// Before any signature, because nothing else counts if the root does not.
fn root(bench: &mut Bench, quote: &Quote, anchors: &Anchors) -> Option<Anchor> {
    let hash = quote.root_hash();
    let [_, _, certificate] = &quote.certificates;
    let anchor = anchors.find(&hash);
    let reason = if certificate
        .windows(NOT_INTEL.len())
        .any(|window| window == NOT_INTEL)
    {
        Reason::SimulatorNotAllowed
    } else {
        Reason::UnknownRoot
    };
    let expected = one_of(anchors.iter().map(|anchor| anchor.to_string()));
    let found = anchor.map_or_else(|| hex::encode(hash), |anchor| anchor.to_string());
    let line = Line::new("quote", ROOT, expected, found);
    bench.judge_as(Ground::Proven, line, anchor.is_some(), reason);
    anchor
}

fn collateral<'a>(
    bench: &mut Bench,
    quote: &Quote,
    endorsements: Option<&'a Endorsements>,
) -> Option<&'a Endorsements> {
    let [leaf, _, _] = &quote.certificates;
    let fmspc = || {
        dcap::platform_id(leaf).map_or_else(|_| "unknown".to_owned(), |id| hex::encode(id.fmspc))
    };
    let Some(endorsements) = endorsements else {
        let fmspc = fmspc();
        let expected = format!("collateral for FMSPC {fmspc}");
        let reason = Reason::NoEndorsements {
            fmspc,
            remedy: "pass --collateral with a file or the URL of Intel's PCS or a PCCS",
        };
        let line = Line::new(PART, "collateral", expected, "none");
        bench.judge_as(Ground::Proven, line, false, reason);
        return None;
    };
    let found = endorsements.length();
    if found > ENDORSEMENTS_MAX {
        let refused = EndorsementsRefused::TooLong(found);
        let expected = format!("at most {ENDORSEMENTS_MAX} bytes");
        let line = Line::new(PART, "collateral", expected, format!("{found} bytes"));
        bench.judge_as(Ground::Proven, line, false, Reason::Endorsements(refused));
        return None;
    }
    Some(endorsements)
}

/// Everything that dcap-qvl verifies, and that it did so under the root that was chosen.
fn signatures(
    bench: &mut Bench,
    bytes: &[u8],
    quote: &Quote,
    endorsements: &Endorsements,
    anchor: Anchor,
    now: u64,
) -> Option<Attested> {
    let [_, _, root] = &quote.certificates;
    let expected = "valid signatures, certificates and collateral, and a known TCB level";
    let line = |found: String| Line::new(PART, "signatures", expected, found);
    let attested = match dcap::verify(bytes, endorsements, root, now) {
        Ok(attested) => attested,
        Err(Refusal::Endorsements(refused)) => {
            let line = line(refused.to_string());
            bench.judge_as(Ground::Proven, line, false, Reason::Endorsements(refused));
            return None;
        }
        Err(Refusal::Platform(what, found)) => {
            // dcap-qvl matches the TCB level in the same call as it verifies the signatures.
            let line = line(match what == PlatformFault::Tcb {
                true => format!("a TCB problem, not a bad signature: {found}"),
                false => found.clone(),
            });
            let zeroed = what == PlatformFault::QuoteSignature
                && holds_without_report_data(bytes, quote, endorsements, anchor, now);
            let reason = if zeroed {
                Reason::DstackFixture
            } else {
                Reason::Platform { what, found }
            };
            bench.judge_as(Ground::Proven, line, false, reason);
            return None;
        }
    };
    let same = attested.td == Td::from(quote);
    let found = if same {
        format!("all valid at {}", utc(now))
    } else {
        "dcap-qvl and Synod read different measurements from this quote".to_owned()
    };
    let key = anchor::public_key(root).map_or_else(
        || "no P-256 key in the root certificate".to_owned(),
        |key| hex::encode(Sha384::digest(key)),
    );
    let root_line = Line::new(PART, "root key", key, &attested.platform.root_key_id);
    let held = bench.judge(Ground::Proven, line(found), same);
    let rooted = bench.equal(Ground::Proven.and(held), root_line);
    rooted.then_some(attested)
}

/// A real quote whose report data somebody overwrote, as simulators that replay a recorded one do. For the reason only.
fn holds_without_report_data(
    bytes: &[u8],
    quote: &Quote,
    endorsements: &Endorsements,
    anchor: Anchor,
    now: u64,
) -> bool {
    let [_, _, root] = &quote.certificates;
    anchor.class == AnchorClass::Hardware
        && quote::without_report_data(bytes, quote.version)
            .is_some_and(|zeroed| dcap::verify(&zeroed, endorsements, root, now).is_ok())
}

fn allowed_statuses(policy: &Policy) -> String {
    one_of(policy.tcb_statuses.iter().cloned())
}

/// Checks the TCB status and the grace period. Returns whether the status alone is allowed.
fn status(
    bench: &mut Bench,
    attested: &Attested,
    outdated: &[Outdated],
    policy: &Policy,
    now: u64,
) -> bool {
    let platform = &attested.platform;
    let mut expected = allowed_statuses(policy);
    let mut found = format!(
        "{}, TCB date {}, advisories [{}]",
        platform.tcb_status,
        day(platform.tcb_date),
        platform.advisories.join(", ")
    );
    let parts = attested.not_in(&policy.tcb_statuses);
    let mut allowed = policy.tcb_statuses.contains(&platform.tcb_status) && parts.is_empty();
    for part in parts {
        found += &format!(", {part}");
    }
    let grace_s = policy.out_of_date_grace_s;
    let end = tcb::grace_end(outdated, grace_s);
    if attested.is_out_of_date() {
        expected += &format!("; out of date only within out_of_date_grace_s = {grace_s}");
        allowed &= attested.may_have_grace();
    }
    if let Some(end) = end.filter(|_| allowed && grace_s > 0) {
        found += &format!(", grace period until {}", utc(end));
    }
    let line = Line::new(PART, "TCB status", expected, found);
    let in_time = end.is_none_or(|end| now <= end);
    bench.judge(Ground::Proven, line, allowed && in_time);
    allowed
}

/// The policy's other rules for the platform.
fn state(bench: &mut Bench, attested: &Attested, policy: &Policy) {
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
        bench.open(line);
    } else {
        bench.judge(Ground::Proven, line, number >= least);
    }

    let allowed = policy.ppid_hashes.contains(&attested.ppid_hash);
    let list = policy.ppid_hashes.iter().map(hex::encode);
    let found = platform.ppid_hash.clone();
    if policy.ppid_hashes.is_empty() {
        bench.open(Line::new(PART, "PPID", "nothing", found));
    } else {
        let line = Line::new(PART, "PPID", one_of(list), found);
        bench.judge(Ground::Proven, line, allowed);
    }
    let [dynamic, cached, smt] = platform.flags.map(|flag| match flag {
        Some(true) => "yes",
        Some(false) => "no",
        None => "not stated",
    });
    bench.open(Line::new(
        PART,
        "flags of the PCK certificate",
        "nothing (cloud platforms commonly set all three)",
        format!("dynamic platform {dynamic}, cached keys {cached}, SMT {smt}"),
    ));
}

fn advisories(bench: &mut Bench, platform: &Platform, policy: &Policy) -> bool {
    let found = format!("[{}]", platform.advisories.join(", "));
    if policy.refused_advisories.is_empty() {
        bench.open(Line::new(PART, "advisories", "nothing", found));
        return true;
    }
    let refused = |advisory: &String| {
        let mut list = policy.refused_advisories.iter();
        list.any(|refused| refused.eq_ignore_ascii_case(advisory))
    };
    let passes = !platform.advisories.iter().any(refused);
    let expected = format!("none of [{}]", policy.refused_advisories.join(", "));
    let line = Line::new(PART, "advisories", expected, found);
    bench.judge(Ground::Proven, line, passes)
}

/// How the trust domain is set up, and by which TDX module.
fn guest_settings(bench: &mut Bench, td: &Td) {
    let xfam = u64::from_le_bytes(td.xfam);
    let line = Line::new(
        PART,
        "XFAM",
        format!("bits {XFAM_FIXED_1:#x} set, none outside {XFAM_FIXED_0:#x}"),
        format!("{xfam:#x}"),
    );
    let holds = xfam & XFAM_FIXED_1 == XFAM_FIXED_1 && xfam & !XFAM_FIXED_0 == 0;
    bench.judge(Ground::Proven, line, holds);

    let attributes = u64::from_le_bytes(td.td_attributes);
    let line = Line::new(
        PART,
        "TD attributes",
        "SEPT_VE_DISABLE; no debugging, profiling, migration or service TD",
        format!("{attributes:#x}"),
    );
    let holds = attributes & ATTRIBUTES_ON == ATTRIBUTES_ON && attributes & ATTRIBUTES_OFF == 0;
    bench.judge(Ground::Proven, line, holds);

    let line = Line::new(
        PART,
        "signer of the TDX module",
        "zeros (Intel's own module)",
        hex::encode(td.mr_signer_seam),
    );
    bench.judge(Ground::Proven, line, td.mr_signer_seam == [0; 48]);
}
