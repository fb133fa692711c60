//! Reads the platform, validity period and version numbers of collateral, before it is verified.
//!
//! These values only decide what to return from the cache and when to fetch again, and must not be trusted. Certificate
//! expiry is ignored, because the certificates outlive what they sign.

use crate::CollateralError;
use serde::Deserialize;
use synod_attest::{Endorsements, PlatformId};
use x509_cert::{
    crl::CertificateList,
    der::{DateTime, Decode, asn1::Uint},
};

/// `id-ce-cRLNumber`.
const CRL_NUMBER: &str = "2.5.29.20";
/// The most characters of untrusted text that an error quotes.
const SHOWN_MAX: usize = 80;

/// The unverified metadata of collateral.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The processors that the TCB info is about.
    pub fmspc: [u8; 6],
    /// The time from which all parts are valid, in Unix seconds.
    pub from: u64,
    /// The first second at which one part is no longer valid.
    pub until: u64,
    /// Lower `tcbEvaluationDataNumber` of TCB info and QE identity.
    pub evaluation_number: u32,
    /// Number of the root's revocation list.
    pub root_crl_number: u64,
    /// Number of the PCK CA's revocation list.
    pub pck_crl_number: u64,
    /// `issueDate` of the TCB info. All four dates are in Unix seconds.
    pub tcb_info_date: u64,
    /// `issueDate` of the QE identity.
    pub qe_identity_date: u64,
    /// `thisUpdate` of the root's revocation list.
    pub root_crl_date: u64,
    /// `thisUpdate` of the PCK CA's revocation list.
    pub pck_crl_date: u64,
}

/// A parse error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unreadable {
    pub expected: String,
    pub found: String,
}

/// The fields that are read from the TCB info and the QE identity. The verifier reads the rest.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Signed {
    issue_date: String,
    next_update: String,
    tcb_evaluation_data_number: u32,
    fmspc: Option<String>,
}

/// The fields that are read from a revocation list.
struct Revocations {
    from: u64,
    until: u64,
    number: u64,
}

impl Facts {
    pub(crate) fn read(endorsements: &Endorsements) -> Result<Self, Unreadable> {
        let tcb = signed("TCB info", &endorsements.tcb_info)?;
        let qe = signed("QE identity", &endorsements.qe_identity)?;
        let root = revocations("the root's CRL", &endorsements.root_ca_crl)?;
        let pck = revocations("the PCK CA's CRL", &endorsements.pck_crl)?;
        let (tcb_from, tcb_until) = window("TCB info", &tcb)?;
        let (qe_from, qe_until) = window("QE identity", &qe)?;
        let mut fmspc = [0; 6];
        let reported = tcb.fmspc.unwrap_or_default();
        hex::decode_to_slice(&reported, &mut fmspc)
            .map_err(|_| unreadable("TCB info with fmspc, 12 hex digits", &reported))?;
        Ok(Self {
            fmspc,
            from: tcb_from.max(qe_from).max(root.from).max(pck.from),
            until: tcb_until.min(qe_until).min(root.until).min(pck.until),
            evaluation_number: tcb
                .tcb_evaluation_data_number
                .min(qe.tcb_evaluation_data_number),
            root_crl_number: root.number,
            pck_crl_number: pck.number,
            tcb_info_date: tcb_from,
            qe_identity_date: qe_from,
            root_crl_date: root.from,
            pck_crl_date: pck.from,
        })
    }

    /// Less than a third of the validity is left.
    pub(crate) fn is_ageing(&self, now: u64) -> bool {
        self.until.saturating_sub(now) < self.until.saturating_sub(self.from) / 3
    }
}

fn signed(what: &str, text: &str) -> Result<Signed, Unreadable> {
    serde_json::from_str(text)
        .map_err(|why| unreadable(&format!("{what} with dates and number"), &why.to_string()))
}

/// The validity period, with an exclusive end. Unlike in a revocation list, `nextUpdate` here is the last valid second.
fn window(what: &str, signed: &Signed) -> Result<(u64, u64), Unreadable> {
    let read = |text: &str| {
        let date: DateTime = text
            .parse()
            .map_err(|_| unreadable(&format!("{what} with dates as 2026-11-21T12:00:00Z"), text))?;
        Ok(date.unix_duration().as_secs())
    };
    Ok((
        read(&signed.issue_date)?,
        read(&signed.next_update)?.saturating_add(1),
    ))
}

fn revocations(what: &str, hex_der: &str) -> Result<Revocations, Unreadable> {
    let fault =
        |found: &str| unreadable(&format!("{what} as DER with number and nextUpdate"), found);
    let der = hex::decode(hex_der).map_err(|why| fault(&why.to_string()))?;
    let list = revocation_list(&der)
        .map_err(|why| fault(&why))?
        .tbs_cert_list;
    let until = list.next_update.ok_or_else(|| fault("no nextUpdate"))?;
    let number = list
        .crl_extensions
        .iter()
        .flatten()
        .find(|extension| extension.extn_id.to_string() == CRL_NUMBER)
        .ok_or_else(|| fault("no number"))?;
    let number =
        Uint::from_der(number.extn_value.as_bytes()).map_err(|why| fault(&why.to_string()))?;
    Ok(Revocations {
        from: list.this_update.to_unix_duration().as_secs(),
        until: until.to_unix_duration().as_secs(),
        number: small(number.as_bytes()).ok_or_else(|| fault("a number of more than 64 bits"))?,
    })
}

/// Parses strictly: trailing bytes and unknown fields are errors.
pub(crate) fn revocation_list(der: &[u8]) -> Result<CertificateList, String> {
    CertificateList::from_der(der).map_err(|why| why.to_string())
}

fn small(big_endian: &[u8]) -> Option<u64> {
    if big_endian.len() > 8 {
        return None;
    }
    Some(
        big_endian
            .iter()
            .fold(0, |sum, byte| (sum << 8) | u64::from(*byte)),
    )
}

/// Reads the metadata and checks the platform. The verifier would refuse a wrong one too, but with a vaguer error.
pub(crate) fn about(
    platform: PlatformId,
    endorsements: &Endorsements,
    from: &str,
) -> Result<Facts, CollateralError> {
    let malformed = |expected, found| {
        Err(CollateralError::Malformed {
            from: from.to_owned(),
            expected,
            found,
        })
    };
    match Facts::read(endorsements) {
        Err(why) => malformed(why.expected, why.found),
        Ok(facts) if facts.fmspc != platform.fmspc => malformed(
            format!("collateral for FMSPC {}", crate::fmspc(platform)),
            format!("FMSPC {}", hex::encode(facts.fmspc)),
        ),
        Ok(facts) => Ok(facts),
    }
}

pub(crate) fn unreadable(expected: &str, found: &str) -> Unreadable {
    Unreadable {
        expected: expected.to_owned(),
        found: printable(found),
    }
}

/// Truncates untrusted text and escapes its control characters.
pub(crate) fn printable(text: &str) -> String {
    let shown: String = text.chars().take(SHOWN_MAX).collect();
    let more = if shown.len() < text.len() { "…" } else { "" };
    format!("{}{more}", shown.escape_debug())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::intel;
    use proptest::prelude::*;

    #[test]
    fn intels_collateral_has_the_documented_metadata() {
        let facts = Facts::read(&intel()).unwrap();
        assert_eq!(hex::encode(facts.fmspc), "b0c06f000000");
        assert_eq!((facts.from, facts.until), (1_750_329_147, 1_752_919_235));
        assert_eq!(facts.evaluation_number, 17);
        // These were still 1 a year later: Intel advances only the dates.
        assert_eq!((facts.root_crl_number, facts.pck_crl_number), (1, 1));
        let dates = [
            facts.tcb_info_date,
            facts.qe_identity_date,
            facts.root_crl_date,
            facts.pck_crl_date,
        ];
        // date -u -d '2025-06-19T10:16:03Z' +%s, and so on
        let expected = [1_750_328_163, 1_750_329_147, 1_742_469_717, 1_750_327_235];
        assert_eq!(dates, expected);
        // Ageing starts when less than a third of the validity is left.
        let third = (facts.until - facts.from) / 3;
        assert!(!facts.is_ageing(facts.until - third));
        assert!(facts.is_ageing(facts.until - third + 1));
        assert!(facts.is_ageing(facts.until) && facts.is_ageing(u64::MAX));
    }

    #[test]
    fn parse_error_names_the_invalid_part() {
        let swapped = |from: &str, to: &str| Endorsements {
            tcb_info: intel().tcb_info.replace(from, to),
            ..intel()
        };
        let other = |root_ca_crl: &str| Endorsements {
            root_ca_crl: root_ca_crl.to_owned(),
            ..intel()
        };
        for (endorsements, expected) in [
            (swapped("fmspc", "fmspd"), "fmspc"),
            (swapped("B0C06F000000", "B0C06F00000"), "fmspc"),
            (swapped("nextUpdate", "nextUpdat"), "TCB info with dates"),
            (swapped("-0", "/0"), "TCB info with dates as"),
            (
                swapped(
                    "\"tcbEvaluationDataNumber\":17",
                    "\"tcbEvaluationDataNumber\":-1",
                ),
                "TCB info",
            ),
            (
                Endorsements {
                    qe_identity: String::new(),
                    ..intel()
                },
                "QE identity",
            ),
            (other(""), "the root's CRL"),
            (other("zz"), "the root's CRL"),
            (other("3003020100"), "the root's CRL"),
            (
                other(&format!("{}00", intel().root_ca_crl)),
                "the root's CRL",
            ),
            (
                Endorsements {
                    pck_crl: "30".to_owned(),
                    ..intel()
                },
                "the PCK CA's CRL",
            ),
        ] {
            let why = Facts::read(&endorsements).unwrap_err();
            assert!(why.expected.contains(expected), "{expected}: {why:?}");
        }
    }

    #[test]
    fn a_number_of_more_than_64_bits_is_refused() {
        assert_eq!(small(&[1, 0]), Some(256));
        assert_eq!(small(&[0xff; 8]), Some(u64::MAX));
        assert_eq!(small(&[1; 9]), None);
    }

    #[test]
    fn untrusted_text_is_truncated_and_escaped() {
        assert_eq!(printable("a\u{1b}[2J"), "a\\u{1b}[2J");
        assert!(printable(&"\u{1b}".repeat(1000)).len() < 1000);
    }

    proptest! {
        // Persistence would create a folder in src/, which would be mistaken for a crate.
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn corrupted_revocation_list_never_panics(at in 0usize..400, value in any::<u8>(), cut in 0usize..400) {
            let mut der = hex::decode(intel().root_ca_crl).unwrap();
            let at = at % der.len();
            der[at] = value;
            let _ = revocations("it", &hex::encode(&der));
            der.truncate(cut);
            let _ = revocations("it", &hex::encode(&der));
        }
    }
}
