//! Verifies a quote's signatures, certificates, revocation and TCB levels with dcap-qvl, and hides its types.
//!
//! The caller chooses the one root. Certificates come from the quote, never from the collateral. Debug and service TDs
//! are never allowed. `claims_only` disables only dcap-qvl's policy, which its source applies after verification. Ours
//! is in `policy::tcb`, which reports the expected and found values.

use crate::checks::PlatformFault;
use crate::date::{self, utc};
use crate::parse::endorsements::{Endorsements, EndorsementsRefused};
use crate::parse::quote::Quote;
use crate::platform::{Attested, Outdated, Platform, Report};
use crate::text::printable;
use dcap_qvl::configs::RingConfig;
use dcap_qvl::quote::TDReport10;
use dcap_qvl::verify::QuoteVerifier;
use dcap_qvl::{
    PckCertFlag, QeIdentity, QuoteClaims, QuoteCollateralV3, QuotePolicy, TcbInfo, TcbStatus,
};
use sha2::{Digest, Sha256};

impl From<&Quote> for Report {
    fn from(quote: &Quote) -> Self {
        Self {
            mr_signer_seam: quote.mr_signer_seam,
            td_attributes: quote.td_attributes,
            xfam: quote.xfam,
            mr_td: quote.mr_td,
            mr_config_id: quote.mr_config_id,
            rtmr: quote.rtmr,
            report_data: quote.report_data,
        }
    }
}

impl From<&TDReport10> for Report {
    fn from(report: &TDReport10) -> Self {
        Self {
            mr_signer_seam: report.mr_signer_seam,
            td_attributes: report.td_attributes,
            xfam: report.xfam,
            mr_td: report.mr_td,
            mr_config_id: report.mr_config_id,
            rtmr: [report.rt_mr0, report.rt_mr1, report.rt_mr2, report.rt_mr3],
            report_data: report.report_data,
        }
    }
}

/// The TCB levels that dcap-qvl matched.
struct Levels<'a>(&'a QuoteClaims);

impl Levels<'_> {
    /// The levels that make this platform out of date. `collateral` is the one that the quote was verified with.
    ///
    /// As in Intel's appraisal, the platform is taken at launch, and one that only needs a relaunch is not out of date.
    fn outdated(&self, collateral: &Endorsements) -> Vec<Outdated> {
        // A level without a usable date gets no grace period.
        let no_grace = vec![Outdated {
            date: 0,
            successor: None,
        }];
        let relaunch = matches!(
            self.0.tcb.status,
            TcbStatus::TDRelaunchAdvised | TcbStatus::TDRelaunchAdvisedConfigurationNeeded
        );
        let launch = &self.0.platform.tcb_level;
        let mut outdated = Vec::new();
        if out_of_date(launch.tcb_status) && !relaunch {
            let levels = self.platform_and_module(collateral);
            outdated.extend(levels.unwrap_or_else(|| no_grace.clone()));
        }
        let enclave = &self.0.qe.tcb_level;
        if out_of_date(enclave.tcb_status) {
            let identity: Option<QeIdentity> = serde_json::from_str(&collateral.qe_identity).ok();
            let level = identity.and_then(|identity| {
                let dates = identity.tcb_levels.iter().map(|level| &level.tcb_date);
                dated(&enclave.tcb_date, dates)
            });
            outdated.extend(level.map_or_else(|| no_grace.clone(), |level| vec![level]));
        }
        outdated
    }

    /// dcap-qvl merges the levels of the platform and of the TDX module. Their successors are in separate lists.
    fn platform_and_module(&self, collateral: &Endorsements) -> Option<Vec<Outdated>> {
        let info: TcbInfo = serde_json::from_str(&collateral.tcb_info).ok()?;
        let mut outdated = Vec::new();
        let matched = &self.0.platform.tcb_level.tcb;
        let platform = info.tcb_levels.iter().find(|level| level.tcb == *matched)?;
        if out_of_date(platform.tcb_status) {
            let dates = info.tcb_levels.iter().map(|level| &level.tcb_date);
            outdated.push(dated(&platform.tcb_date, dates)?);
        }
        let [svn, version, ..] = self.0.report.as_td10()?.tee_tcb_svn;
        let id = format!("TDX_{version:02X}");
        let mut modules = info.tdx_module_identities.iter();
        if let Some(module) = modules.find(|module| module.id.eq_ignore_ascii_case(&id)) {
            let levels = &module.tcb_levels;
            let level = levels.iter().find(|level| level.tcb.isvsvn <= svn)?;
            if out_of_date(level.tcb_status) {
                let dates = levels.iter().map(|level| &level.tcb_date);
                outdated.push(dated(&level.tcb_date, dates)?);
            }
        }
        (!outdated.is_empty()).then_some(outdated)
    }

    /// Intel's appraisal ignores the date of a quoting enclave that also needs configuration, and of a TDX module that
    /// became outdated through an update under the running guest. Neither gets a grace period.
    fn may_have_grace(&self) -> bool {
        let platform = &self.0.platform;
        let worse_now = platform.current_tcb_level.as_ref().is_some_and(|now| {
            out_of_date(now.tcb_status) && !out_of_date(platform.tcb_level.tcb_status)
        });
        let enclave = self.0.qe.tcb_level.tcb_status;
        !worse_now && enclave != TcbStatus::OutOfDateConfigurationNeeded
    }

    /// Whether any part is out of date.
    fn is_out_of_date(&self) -> bool {
        out_of_date(self.0.tcb.status) || self.parts().any(|(_, status)| out_of_date(status))
    }

    /// The components that Intel's overall status ignores unless they are OutOfDate or Revoked.
    fn parts(&self) -> impl Iterator<Item = (&'static str, TcbStatus)> {
        let now = self.0.platform.current_tcb_level.iter();
        let enclave = ("quoting enclave", self.0.qe.tcb_level.tcb_status);
        now.map(|level| ("TDX module now", level.tcb_status))
            .chain([enclave])
    }
}

/// The level of this date, among the dates of all levels of its component.
fn dated<'a>(date: &str, all: impl Iterator<Item = &'a String>) -> Option<Outdated> {
    let date = date::parse(date)?;
    let all = all.filter_map(|other| date::parse(other));
    let successor = all.filter(|other| *other > date).min();
    Some(Outdated { date, successor })
}

fn out_of_date(status: TcbStatus) -> bool {
    matches!(
        status,
        TcbStatus::OutOfDate | TcbStatus::OutOfDateConfigurationNeeded
    )
}

/// Why a quote did not pass.
pub(super) enum Refusal {
    /// Malformed collateral.
    Endorsements(EndorsementsRefused),
    /// The category and text of dcap-qvl's error.
    Platform(PlatformFault, String),
}

/// Verifies a quote under this root at `now` (unix seconds).
pub(super) fn verify(
    quote: &[u8],
    endorsements: &Endorsements,
    root: &[u8],
    now: u64,
) -> Result<Attested, Refusal> {
    let collateral = collateral(endorsements).map_err(Refusal::Endorsements)?;
    let claims = QuoteVerifier::<RingConfig>::new_with_config(root.to_vec())
        .verify_with_policy(quote, collateral, now, &QuotePolicy::claims_only(now))
        .map_err(|error| {
            let text = printable(&format!("{error:#}"));
            Refusal::Platform(class(&text), readable(without_input(&text)))
        })?;
    let report = claims.report.as_td10().ok_or_else(|| {
        Refusal::Platform(PlatformFault::Other, "no TDX report in the quote".into())
    })?;
    let ppid_hash: [u8; 32] = Sha256::digest(&claims.platform.pck.ppid).into();
    let levels = Levels(&claims);
    let degraded = levels.parts().filter(|(_, it)| *it != TcbStatus::UpToDate);
    Ok(Attested {
        td: report.into(),
        platform: platform(&claims, &ppid_hash),
        ppid_hash,
        outdated: levels.outdated(endorsements),
        degraded: degraded.map(|(part, it)| (part, it.to_string())).collect(),
        is_out_of_date: levels.is_out_of_date(),
        may_have_grace: levels.may_have_grace(),
    })
}

fn platform(claims: &QuoteClaims, ppid_hash: &[u8; 32]) -> Platform {
    let mut advisories: Vec<String> = Vec::new();
    let current = claims.platform.current_tcb_level.iter();
    let named = current
        .flat_map(|level| &level.advisory_ids)
        .chain(&claims.tcb.advisory_ids);
    for advisory in named.map(|advisory| printable(advisory)) {
        if !advisories.contains(&advisory) {
            advisories.push(advisory);
        }
    }
    advisories.sort();
    let pck = &claims.platform.pck;
    Platform {
        tcb_status: claims.tcb.status.to_string(),
        advisories,
        tcb_date: claims.platform.tcb_date_tag,
        evaluation_number: claims.tcb.eval_data_number,
        fmspc: hex::encode(pck.fmspc),
        ppid_hash: hex::encode(ppid_hash),
        root_key_id: hex::encode(&claims.platform.root_key_id),
        flags: [pck.dynamic_platform, pck.cached_keys, pck.smt_enabled].map(flag),
        collateral_until: claims.earliest_expiration_date,
    }
}

fn flag(flag: PckCertFlag) -> Option<bool> {
    match flag {
        PckCertFlag::True => Some(true),
        PckCertFlag::False => Some(false),
        PckCertFlag::Undefined => None,
    }
}

/// Omits the PCK chain, because it would replace the quote's.
fn collateral(from: &Endorsements) -> Result<QuoteCollateralV3, EndorsementsRefused> {
    let bytes = |name: &str, text: &str| {
        hex::decode(text).map_err(|_| EndorsementsRefused::Json(format!("{name} is not hex")))
    };
    let signature = |name: &str, text: &str| match bytes(name, text)? {
        signature if signature.len() == 64 => Ok(signature),
        other => {
            let found = format!("{name} has {} bytes instead of 64", other.len());
            Err(EndorsementsRefused::Json(found))
        }
    };
    Ok(QuoteCollateralV3 {
        pck_crl_issuer_chain: from.pck_crl_issuer_chain.clone(),
        root_ca_crl: bytes("root_ca_crl", &from.root_ca_crl)?,
        pck_crl: bytes("pck_crl", &from.pck_crl)?,
        tcb_info_issuer_chain: from.tcb_info_issuer_chain.clone(),
        tcb_info: from.tcb_info.clone(),
        tcb_info_signature: signature("tcb_info_signature", &from.tcb_info_signature)?,
        qe_identity_issuer_chain: from.qe_identity_issuer_chain.clone(),
        qe_identity: from.qe_identity.clone(),
        qe_identity_signature: signature("qe_identity_signature", &from.qe_identity_signature)?,
        pck_certificate_chain: None,
    })
}

/// Error phrases of dcap-qvl 0.7.1 and its webpki. The first match wins, so those that may quote input come first. An
/// unlisted error is [`PlatformFault::Other`], which still refuses.
const PHRASES: [(&str, PlatformFault); 45] = [
    ("Failed to decode TcbInfo", PlatformFault::SignedCollateral),
    (
        "Failed to decode QeIdentity",
        PlatformFault::SignedCollateral,
    ),
    ("Failed to parse TCB Info", PlatformFault::SignedCollateral),
    (
        "Failed to parse QE Identity",
        PlatformFault::SignedCollateral,
    ),
    ("CertRevoked", PlatformFault::Revoked),
    ("UnknownRevocationStatus", PlatformFault::RevocationList),
    ("CrlExpired", PlatformFault::Validity),
    ("CrlSignature", PlatformFault::RevocationList),
    ("CRL", PlatformFault::RevocationList),
    ("CertExpired", PlatformFault::Validity),
    ("CertNotValidYet", PlatformFault::Validity),
    ("InvalidCertValidity", PlatformFault::Validity),
    ("TCBInfo expired", PlatformFault::Validity),
    ("QE Identity expired", PlatformFault::Validity),
    ("issue date is in the future", PlatformFault::Validity),
    (
        "issued directly by the root",
        PlatformFault::SignedCollateral,
    ),
    ("CaUsedAsEndEntity", PlatformFault::SignedCollateral),
    (
        "Signature is invalid for tcb_info",
        PlatformFault::SignedCollateral,
    ),
    (
        "Signature is invalid for qe_identity",
        PlatformFault::SignedCollateral,
    ),
    ("Unsupported QE Identity", PlatformFault::SignedCollateral),
    (
        "Signature is invalid for qe_report",
        PlatformFault::QuotingEnclave,
    ),
    ("QE report", PlatformFault::QuotingEnclave),
    ("QE auth data", PlatformFault::QuotingEnclave),
    ("QE MRSIGNER", PlatformFault::QuotingEnclave),
    ("QE ISVPRODID", PlatformFault::QuotingEnclave),
    ("QE MISCSELECT", PlatformFault::QuotingEnclave),
    ("QE ATTRIBUTES", PlatformFault::QuotingEnclave),
    (
        "ISV enclave report signature",
        PlatformFault::QuoteSignature,
    ),
    ("Fmspc mismatch", PlatformFault::Tcb),
    ("TCB info in the collateral", PlatformFault::Tcb),
    ("No matching TCB level", PlatformFault::Tcb),
    ("TDX module", PlatformFault::Tcb),
    ("tdxModule", PlatformFault::Tcb),
    ("TCB status", PlatformFault::Tcb),
    ("component count mismatch", PlatformFault::Tcb),
    ("QE ISVSVN", PlatformFault::Tcb),
    ("No TCB levels found", PlatformFault::Tcb),
    ("Debug mode", PlatformFault::Attributes),
    ("TD profiling", PlatformFault::Attributes),
    ("TD attributes", PlatformFault::Attributes),
    ("TD migration", PlatformFault::Attributes),
    ("SERVTD_EXT", PlatformFault::Attributes),
    ("SEPT_VE_DISABLE", PlatformFault::Attributes),
    ("MR service TD", PlatformFault::Attributes),
    ("ertificate", PlatformFault::Chain),
];

fn class(text: &str) -> PlatformFault {
    PHRASES
        .iter()
        .find(|(word, _)| text.contains(word))
        .map_or(PlatformFault::Other, |(_, fault)| *fault)
}

/// After these phrases dcap-qvl quotes unsigned input. It is cut off, because verdicts are public.
const QUOTING: [&str; 3] = [
    "Failed to decode TcbInfo",
    "Failed to decode QeIdentity",
    "Failed to parse certs",
];

fn without_input(text: &str) -> &str {
    let end = |context: &&str| text.find(*context).map(|at| at + context.len());
    let end = QUOTING.iter().filter_map(end).min();
    end.and_then(|end| text.get(..end)).unwrap_or(text)
}

/// Rewrites webpki's `CertExpired { time: UnixTime(…), … }` and similar with dates. Other text is unchanged.
fn readable(text: &str) -> String {
    const FORMS: [(&str, &str); 3] = [
        ("CrlExpired", "a revocation list expired on"),
        ("CertExpired", "a certificate expired on"),
        ("CertNotValidYet", "a certificate is not valid before"),
    ];
    let rewrite = |(name, words): (&str, &str)| {
        let (before, from) = text.split_once(name)?;
        let (fields, after) = from.strip_prefix(" { ")?.split_once(" }")?;
        let mut times = fields.split("UnixTime(").skip(1).map(|rest| {
            let (digits, _) = rest.split_once(')')?;
            digits.parse().ok().map(utc)
        });
        let (judged, limit) = (times.next()??, times.next()??);
        Some(format!(
            "{before}{words} {limit}, checked at {judged}{after}"
        ))
    };
    FORMS
        .into_iter()
        .find_map(rewrite)
        .unwrap_or_else(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified_by_their_leading_text() {
        for (text, fault) in [
            (
                "Failed to verify certificate chain: CertRevoked",
                PlatformFault::Revoked,
            ),
            (
                "Failed to verify certificate chain: UnknownIssuer",
                PlatformFault::Chain,
            ),
            (
                "Failed to decode TcbInfo: unknown field `CertRevoked`",
                PlatformFault::SignedCollateral,
            ),
            (
                "QE report validation failed: Debug mode is enabled",
                PlatformFault::QuotingEnclave,
            ),
            ("Debug mode is enabled", PlatformFault::Attributes),
            ("TCB status is invalid: Revoked", PlatformFault::Tcb),
            (
                "Failed: CrlExpired { time: UnixTime(2), next_update: UnixTime(1) }",
                PlatformFault::Validity,
            ),
            ("something new", PlatformFault::Other),
        ] {
            assert_eq!(class(text), fault, "{text}");
        }
    }

    #[test]
    fn errors_omit_unsigned_input() {
        for (text, rewrite) in [
            (
                "Failed to decode TcbInfo: unknown variant `call 555-0100`, expected one of",
                "Failed to decode TcbInfo",
            ),
            (
                "Failed to extract: Failed to parse certs: invalid header: Failed to decode QeIdentity",
                "Failed to extract: Failed to parse certs",
            ),
            ("Fmspc mismatch", "Fmspc mismatch"),
        ] {
            assert_eq!(without_input(text), rewrite);
        }
    }

    #[test]
    fn validity_errors_show_dates_and_other_errors_are_unchanged() {
        let at = |seconds| format!("UnixTime({seconds})");
        let (late, early) = (at(1_771_500_000_u64), at(951_782_400_u64));
        for (name, field, words) in [
            ("CrlExpired", "next_update", "a revocation list expired on"),
            ("CertExpired", "not_after", "a certificate expired on"),
            (
                "CertNotValidYet",
                "not_before",
                "a certificate is not valid before",
            ),
        ] {
            let text = format!("chain: {name} {{ time: {late}, {field}: {early} }}.");
            let rewrite = readable(&text);
            let wanted = format!(
                "chain: {words} 2000-02-29 00:00:00 UTC, checked at 2026-02-19 11:20:00 UTC."
            );
            assert_eq!(rewrite, wanted);
        }
        for text in [
            "CertExpired",
            "CrlExpired { time: UnixTime(x) }",
            "CertExpired { ",
            "other",
        ] {
            assert_eq!(readable(text), text);
        }
    }
}
