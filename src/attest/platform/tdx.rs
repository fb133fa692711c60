//! Verifies an Intel TDX quote: its framing, trust root, signatures and fixed security settings.
//!
//! Nothing is verified without a trust root. Later checks read what dcap-qvl returned, not what our parser read.

mod dcap;

use crate::checks::{Checklist, Line, PlatformFault, ROOT, Reason, Trust};
use crate::date::utc;
use crate::parse::endorsements::{ENDORSEMENTS_MAX, Endorsements, EndorsementsRefused};
use crate::parse::quote::{self, Quote};
use crate::platform::{Attested, Report, RootClass, TrustRoot, TrustRoots};
use crate::text::one_of;
use dcap::Refusal;
use sha2::{Digest, Sha384};

/// The `shape` hash of the published quote that dstack's simulator serves.
const DSTACK_FIXTURE: [u8; 32] = [
    0x0c, 0x69, 0x9d, 0xd4, 0x53, 0x3f, 0x61, 0xdf, 0xee, 0x82, 0x16, 0x34, 0xcf, 0x1b, 0xcd, 0x00,
    0xf0, 0x6b, 0x4d, 0xba, 0xab, 0x72, 0x0c, 0x5d, 0x61, 0x74, 0x34, 0x1d, 0x90, 0xf7, 0x6b, 0x92,
];
/// The marker in a simulator's root certificate.
const NOT_INTEL: &[u8] = b"NOT INTEL";
/// XFAM: x87 and SSE are always on, and these are all features that a TD can have (as go-tdx-guest checks).
const XFAM_FIXED_1: u64 = 0x3;
const XFAM_FIXED_0: u64 = 0x6_DBE7;
/// TD attributes: bits 0 to 7 (debug, profiling), 17 (service TD) and 29 (migration) are off, 28 (SEPT_VE_DISABLE) is on.
const ATTRIBUTES_OFF: u64 = 0xFF | 1 << 17 | 1 << 29;
const ATTRIBUTES_ON: u64 = 1 << 28;
const PART: &str = "platform";

/// A well-formed quote that is not verified yet.
pub(crate) struct Verifier<'a> {
    bytes: &'a [u8],
    quote: Quote,
}

impl<'a> Verifier<'a> {
    /// Checks the framing. Returns `None` if the quote is malformed.
    pub(crate) fn parse(checks: &mut Checklist, bytes: &'a [u8]) -> Option<Self> {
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
                checks.record(Trust::Proven, line(found), true);
                Some(Self { bytes, quote })
            }
            Err(refused) => {
                let line = line(refused.to_string());
                checks.record_as(Trust::Proven, line, false, Reason::Quote(refused));
                None
            }
        }
    }

    /// Rejects a published sample. Its signatures may be valid, but anyone can present it.
    pub(crate) fn reject_published(&self, checks: &mut Checklist) {
        let published = self.quote.shape == DSTACK_FIXTURE;
        let found = if published {
            "the recorded quote of dstack's public simulator"
        } else {
            "no known sample"
        };
        let expected = "not a published sample quote";
        let line = Line::new("quote", "published quote", expected, found);
        checks.record_as(Trust::Proven, line, !published, Reason::DstackFixture);
    }

    /// Selects the root. This comes first, because signatures under an unknown root prove nothing.
    pub(crate) fn trust_root(
        &self,
        checks: &mut Checklist,
        roots: &TrustRoots,
    ) -> Option<TrustRoot> {
        let hash = self.quote.root_hash();
        let [_, _, certificate] = &self.quote.certificates;
        let root = roots.find(&hash);
        let reason = if certificate
            .windows(NOT_INTEL.len())
            .any(|window| window == NOT_INTEL)
        {
            Reason::SimulatorNotAllowed
        } else {
            Reason::UnknownRoot
        };
        let expected = one_of(roots.iter().map(|root| root.to_string()));
        let found = root.map_or_else(|| hex::encode(hash), |root| root.to_string());
        let line = Line::new("quote", ROOT, expected, found);
        checks.record_as(Trust::Proven, line, root.is_some(), reason);
        root
    }

    /// Verifies the quote with dcap-qvl, and checks that it used the selected root.
    pub(crate) fn verify(
        &self,
        checks: &mut Checklist,
        endorsements: Option<&Endorsements>,
        root: TrustRoot,
        now: u64,
    ) -> Option<Attested> {
        let Self { bytes, quote } = self;
        let endorsements = collateral(checks, quote, endorsements)?;
        let [_, _, der] = &quote.certificates;
        let expected = "valid signatures, certificates and collateral, and a known TCB level";
        let line = |found: String| Line::new(PART, "signatures", expected, found);
        let attested = match dcap::verify(bytes, endorsements, der, now) {
            Ok(attested) => attested,
            Err(Refusal::Endorsements(refused)) => {
                let line = line(refused.to_string());
                checks.record_as(Trust::Proven, line, false, Reason::Endorsements(refused));
                return None;
            }
            Err(Refusal::Platform(what, found)) => {
                // dcap-qvl matches the TCB level in the same call as it verifies the signatures.
                let line = line(match what == PlatformFault::Tcb {
                    true => format!("a TCB problem, not a bad signature: {found}"),
                    false => found.clone(),
                });
                // Some simulators replay a real quote with other report data. Detecting that only changes the reason.
                let zeroed = what == PlatformFault::QuoteSignature
                    && root.class == RootClass::Hardware
                    && quote::without_report_data(bytes, quote.version)
                        .is_some_and(|it| dcap::verify(&it, endorsements, der, now).is_ok());
                let reason = if zeroed {
                    Reason::DstackFixture
                } else {
                    Reason::Platform { what, found }
                };
                checks.record_as(Trust::Proven, line, false, reason);
                return None;
            }
        };
        let same = attested.td == Report::from(quote);
        let found = if same {
            format!("all valid at {}", utc(now))
        } else {
            "dcap-qvl and Synod read different measurements from this quote".to_owned()
        };
        let key = public_key(der).map_or_else(
            || "no P-256 key in the root certificate".to_owned(),
            |key| hex::encode(Sha384::digest(key)),
        );
        let root_line = Line::new(PART, "root key", key, &attested.platform.root_key_id);
        let held = checks.record(Trust::Proven, line(found), same);
        let rooted = checks.equal(Trust::Proven.and(held), root_line);
        rooted.then_some(attested)
    }

    /// Checks the trust domain's settings and the TDX module's signer. No policy can relax these.
    pub(crate) fn check_settings(checks: &mut Checklist, td: &Report, root: Option<RootClass>) {
        let xfam = u64::from_le_bytes(td.xfam);
        let line = Line::new(
            PART,
            "XFAM",
            format!("bits {XFAM_FIXED_1:#x} set, none outside {XFAM_FIXED_0:#x}"),
            format!("{xfam:#x}"),
        );
        let holds = xfam & XFAM_FIXED_1 == XFAM_FIXED_1 && xfam & !XFAM_FIXED_0 == 0;
        // dstack's development mode leaves the field empty in its mock quotes.
        if xfam == 0 && root == Some(RootClass::Simulator) {
            checks.unset(line);
        } else {
            checks.record(Trust::Proven, line, holds);
        }

        let attributes = u64::from_le_bytes(td.td_attributes);
        let line = Line::new(
            PART,
            "TD attributes",
            "SEPT_VE_DISABLE; no debugging, profiling, migration or service TD",
            format!("{attributes:#x}"),
        );
        let holds = attributes & ATTRIBUTES_ON == ATTRIBUTES_ON && attributes & ATTRIBUTES_OFF == 0;
        checks.record(Trust::Proven, line, holds);

        let line = Line::new(
            PART,
            "signer of the TDX module",
            "zeros (Intel's own module)",
            hex::encode(td.mr_signer_seam),
        );
        checks.record(Trust::Proven, line, td.mr_signer_seam == [0; 48]);
    }

    /// What the quote claims. A check that reads it must not pass.
    pub(crate) fn unverified_report(&self) -> Report {
        Report::from(&self.quote)
    }
}

fn collateral<'a>(
    checks: &mut Checklist,
    quote: &Quote,
    endorsements: Option<&'a Endorsements>,
) -> Option<&'a Endorsements> {
    let [leaf, _, _] = &quote.certificates;
    let fmspc = || {
        quote::pck_platform(leaf).map_or_else(|_| "unknown".to_owned(), |id| hex::encode(id.fmspc))
    };
    let Some(endorsements) = endorsements else {
        let fmspc = fmspc();
        let expected = format!("collateral for FMSPC {fmspc}");
        let reason = Reason::NoEndorsements {
            fmspc,
            remedy: "pass --collateral with a file or the URL of Intel's PCS or a PCCS",
        };
        let line = Line::new(PART, "collateral", expected, "none");
        checks.record_as(Trust::Proven, line, false, reason);
        return None;
    };
    let found = endorsements.length();
    if found > ENDORSEMENTS_MAX {
        let refused = EndorsementsRefused::TooLong(found);
        let expected = format!("at most {ENDORSEMENTS_MAX} bytes");
        let line = Line::new(PART, "collateral", expected, format!("{found} bytes"));
        checks.record_as(Trust::Proven, line, false, Reason::Endorsements(refused));
        return None;
    }
    Some(endorsements)
}

/// The uncompressed P-256 key (65 bytes) of a DER certificate. The key's header must occur exactly once.
fn public_key(certificate: &[u8]) -> Option<&[u8]> {
    /// id-ecPublicKey's curve prime256v1, then BIT STRING of 66 bytes, none unused.
    const HEADER: [u8; 13] = [
        0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
    ];
    let mut places = certificate
        .windows(HEADER.len())
        .enumerate()
        .filter(|(_, window)| *window == HEADER)
        .map(|(at, _)| at + HEADER.len());
    match (places.next(), places.next()) {
        (Some(at), None) => certificate
            .get(at..at + 65)
            .filter(|key| key.first() == Some(&4)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_xfam_passes_only_under_a_simulator_root() {
        let mock = Report {
            mr_signer_seam: [0; 48],
            td_attributes: ATTRIBUTES_ON.to_le_bytes(),
            xfam: [0; 8],
            mr_td: [0; 48],
            mr_config_id: [0; 48],
            rtmr: [[0; 48]; 4],
            report_data: [0; 64],
        };
        for (root, reason) in [
            (RootClass::Simulator, None),
            (RootClass::Hardware, Some(Reason::Check("XFAM"))),
        ] {
            let mut checks = Checklist::default();
            Verifier::check_settings(&mut checks, &mock, Some(root));
            assert_eq!(checks.reason, reason);
        }
    }
}
