//! Parser of TDX quotes, versions 4 and 5: bytes to fields, with strict framing.
//!
//! A byte that carries no claim has one allowed value. Only the zero padding and the certificates' line endings may
//! vary, so flipping one bit never yields the same quote. No signature is checked here.
//!
//! ```text
//! v4   header 48 ‖ body 584 ‖ signature data
//! v5   header 48 ‖ body type (2) ‖ its length (4) ‖ body 584 (TD 1.0), 648 (TD 1.5) or 885 (TD 1.5 ex) ‖ signature data
//! ```

use crate::parse::endorsements::{PckCa, PlatformId};
use crate::text::printable;
use dcap_qvl::config::{self, Config, ParsedCert, X509Codec};
use dcap_qvl::configs::RingConfig;
use pem_rfc7468::LineEnding;
use sha2::{Digest, Sha256};
use std::fmt;

/// The size limit. Real quotes have about 5 KB.
pub const QUOTE_MAX: usize = 16 * 1024;
/// Zero bytes that may follow a quote (the buffer of the quoting service).
const PADDING_MAX: usize = 4 * 1024;
const QE_VENDOR: [u8; 16] = [
    0x93, 0x9A, 0x72, 0x33, 0xF7, 0x9C, 0x4C, 0xA9, 0x94, 0x0A, 0x0D, 0xB3, 0x95, 0x7F, 0x06, 0x07,
];
/// Attestation key, quote signature and the head of the certification data.
const SIGNATURE_HEAD: usize = 64 + 64 + 2 + 4;

/// Bytes before the report data, in the body.
const BEFORE_REPORT_DATA: usize = 520;

/// A parsed quote. Nothing in it is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quote {
    /// 4 or 5.
    pub version: u16,
    /// Which fields the body has.
    pub body: BodyType,
    /// 20 bytes that the quoting service fills as it likes.
    pub user_data: [u8; 20],
    /// TDX module and platform versions.
    pub tee_tcb_svn: [u8; 16],
    /// Measurement of the TDX module.
    pub mr_seam: [u8; 48],
    /// Signer of the TDX module; zero for Intel's.
    pub mr_signer_seam: [u8; 48],
    /// Attributes of the TDX module.
    pub seam_attributes: [u8; 8],
    /// Attributes of the guest; bit 0 of the first byte means that it can be debugged.
    pub td_attributes: [u8; 8],
    /// Processor features of the guest.
    pub xfam: [u8; 8],
    /// Measurement of the guest's firmware.
    pub mr_td: [u8; 48],
    /// Set at launch; dstack writes 01 ‖ compose hash ‖ zeros.
    pub mr_config_id: [u8; 48],
    /// Set at launch.
    pub mr_owner: [u8; 48],
    /// Set at launch.
    pub mr_owner_config: [u8; 48],
    /// Runtime registers 0 to 3.
    pub rtmr: [[u8; 48]; 4],
    /// What the guest wanted quoted.
    pub report_data: [u8; 64],
    /// From TD 1.5 on: versions of the TDX module that runs now, which may be newer than at launch.
    pub tee_tcb_svn2: Option<[u8; 16]>,
    /// From TD 1.5 on: service TDs that are bound to the guest.
    pub mr_service_td: Option<[u8; 48]>,
    /// Zero bytes behind the quote.
    pub padding: usize,
    /// PCK leaf, PCK CA, root; DER.
    pub certificates: [Vec<u8>; 3],
    /// SHA-256 of the quote without padding and with zeros for the report data: recognises published quotes.
    pub shape: [u8; 32],
}

/// The forms of the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyType {
    /// 584 bytes, the only one in version 4.
    Td10,
    /// 648 bytes.
    Td15,
    /// 885 bytes.
    Td15Ex,
}

impl Quote {
    /// Whether the host can debug the guest.
    pub fn is_debug(&self) -> bool {
        let [first, ..] = self.td_attributes;
        first & 1 != 0
    }

    /// SHA-256 of the root certificate that the quote brings along.
    pub fn root_hash(&self) -> [u8; 32] {
        let [_, _, root] = &self.certificates;
        Sha256::digest(root).into()
    }
}

/// Why a quote is malformed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuoteRefused {
    /// It exceeds the size limit.
    #[error("the quote has {found} bytes; the limit is {QUOTE_MAX}")]
    TooLarge {
        /// Its length.
        found: usize,
    },
    /// It ends inside a field.
    #[error("the quote is truncated: {field} needs {expected} bytes, but {found} are left")]
    Short {
        /// The field.
        field: &'static str,
        /// Its length.
        expected: usize,
        /// What is left.
        found: usize,
    },
    /// A field that has one allowed value has another.
    #[error("invalid {field} in the quote: expected {expected}, found {found}")]
    Field {
        /// The field.
        field: &'static str,
        /// The value.
        expected: String,
        /// The value found.
        found: String,
    },
    /// The PCK certificate does not say which platform it is for.
    #[error(
        "the quote's PCK certificate needs an FMSPC and a Platform or Processor CA as issuer: {found}"
    )]
    Pck {
        /// The value found.
        found: String,
    },
    /// The certificates are not written in the one way we accept.
    #[error("the quote must hold 3 PEM certificates in canonical form, but holds {found}")]
    Certificates {
        /// The value found.
        found: String,
    },
}

/// Parses a quote.
pub fn parse(bytes: &[u8]) -> Result<Quote, QuoteRefused> {
    if bytes.len() > QUOTE_MAX {
        return Err(QuoteRefused::TooLarge { found: bytes.len() });
    }
    let mut reader = Reader(bytes);
    let (version, user_data) = header(&mut reader)?;
    let kind = if version == 5 {
        body_type(&mut reader)?
    } else {
        BodyType::Td10
    };
    let before = bytes.len().saturating_sub(reader.0.len()) + BEFORE_REPORT_DATA;
    let mut quote = body(&mut reader, version, user_data, kind)?;

    let signed_len = reader.length("length of the signature data")?;
    let (signed, padding) = reader.split("signature data", signed_len)?;
    if padding.len() > PADDING_MAX || padding.iter().any(|byte| *byte != 0) {
        let expected = format!("at most {PADDING_MAX} zero bytes");
        return Err(field(
            "end",
            expected,
            format!("{} bytes, not all zero or too many", padding.len()),
        ));
    }
    quote.certificates = certification(signed)?;
    quote.padding = padding.len();
    quote.shape = shape(bytes, before, padding.len());
    Ok(quote)
}

/// The platform of the quote's PCK certificate, by which collateral is requested. Nothing is verified.
pub fn platform_id(bytes: &[u8]) -> Result<PlatformId, QuoteRefused> {
    let [leaf, _, _] = &parse(bytes)?.certificates;
    pck_platform(leaf).map_err(|found| QuoteRefused::Pck { found })
}

/// The same quote with zeros for the report data; `None` if it ends before.
pub(crate) fn without_report_data(bytes: &[u8], version: u16) -> Option<Vec<u8>> {
    let at = 48 + if version == 5 { 6 } else { 0 } + BEFORE_REPORT_DATA;
    let mut zeroed = bytes.to_vec();
    zeroed.get_mut(at..at + 64)?.fill(0);
    Some(zeroed)
}

fn header(reader: &mut Reader<'_>) -> Result<(u16, [u8; 20]), QuoteRefused> {
    let version = u16::from_le_bytes(reader.take("version")?);
    if !matches!(version, 4 | 5) {
        return Err(field("version", "4 or 5", version));
    }
    reader.exactly("attestation key type (ECDSA P-256)", [2, 0])?;
    reader.exactly("TEE type (TDX)", [0x81, 0, 0, 0])?;
    // The mock hardware of dstack's simulator writes a 1 here. The quote's signature covers these bytes.
    let reserved: [u8; 4] = reader.take("reserved header bytes")?;
    if !matches!(reserved, [0 | 1, 0, 0, 0]) {
        let expected = "00000000 or 01000000";
        return Err(field(
            "reserved header bytes",
            expected,
            hex::encode(reserved),
        ));
    }
    reader.exactly("vendor of the quoting enclave", QE_VENDOR)?;
    Ok((version, reader.take("user data")?))
}

/// What version 5 says between header and body.
fn body_type(reader: &mut Reader<'_>) -> Result<BodyType, QuoteRefused> {
    let (kind, len) = match u16::from_le_bytes(reader.take("body type")?) {
        2 => (BodyType::Td10, 584),
        3 => (BodyType::Td15, 648),
        4 => (BodyType::Td15Ex, 885),
        other => return Err(field("body type", "2, 3 or 4 (TDX)", other)),
    };
    reader.exact_length("length of the body", len)?;
    Ok(kind)
}

fn body(
    reader: &mut Reader<'_>,
    version: u16,
    user_data: [u8; 20],
    kind: BodyType,
) -> Result<Quote, QuoteRefused> {
    let mut quote = Quote {
        version,
        body: kind,
        user_data,
        tee_tcb_svn: reader.take("TEE_TCB_SVN")?,
        mr_seam: reader.take("MRSEAM")?,
        mr_signer_seam: reader.take("MRSIGNERSEAM")?,
        seam_attributes: reader.take("SEAM attributes")?,
        td_attributes: reader.take("TD attributes")?,
        xfam: reader.take("XFAM")?,
        mr_td: reader.take("MRTD")?,
        mr_config_id: reader.take("MRCONFIGID")?,
        mr_owner: reader.take("MROWNER")?,
        mr_owner_config: reader.take("MROWNERCONFIG")?,
        rtmr: [
            reader.take("RTMR0")?,
            reader.take("RTMR1")?,
            reader.take("RTMR2")?,
            reader.take("RTMR3")?,
        ],
        report_data: reader.take("REPORTDATA")?,
        tee_tcb_svn2: None,
        mr_service_td: None,
        padding: 0,
        certificates: Default::default(),
        shape: [0; 32],
    };
    if kind != BodyType::Td10 {
        quote.tee_tcb_svn2 = Some(reader.take("TEE_TCB_SVN2")?);
        quote.mr_service_td = Some(reader.take("MRSERVICETD")?);
    }
    if kind == BodyType::Td15Ex {
        let _: [u8; 237] = reader.take("fields of TD 1.5 ex")?;
    }
    Ok(quote)
}

/// Signature, attestation key, quoting enclave's report and, at the end, the certificates.
fn certification(signed: &[u8]) -> Result<[Vec<u8>; 3], QuoteRefused> {
    let mut reader = Reader(signed);
    let _: [u8; 64] = reader.take("quote signature")?;
    let _: [u8; 64] = reader.take("attestation key")?;
    reader.exactly("type of the outer certification data", [6, 0])?;
    reader.exact_length(
        "length of the outer certification data",
        signed.len().saturating_sub(SIGNATURE_HEAD),
    )?;
    let _: [u8; 384] = reader.take("report of the quoting enclave")?;
    let _: [u8; 64] = reader.take("signature over that report")?;
    reader.exactly("length of the authentication data", [32, 0])?;
    let _: [u8; 32] = reader.take("authentication data")?;
    reader.exactly("type of the inner certification data", [5, 0])?;
    reader.exact_length(
        "length of the certificates",
        reader.0.len().saturating_sub(4),
    )?;
    certificates(reader.0)
}

/// Three certificates, re-encoded and compared: 64 columns, one kind of line end, a final one, then at most one NUL.
fn certificates(bytes: &[u8]) -> Result<[Vec<u8>; 3], QuoteRefused> {
    let refused = |found: &str| QuoteRefused::Certificates {
        found: found.to_owned(),
    };
    let text = std::str::from_utf8(bytes.strip_suffix(&[0]).unwrap_or(bytes))
        .map_err(|_| refused("bytes that are not UTF-8"))?;
    let ending = if text.contains('\r') {
        LineEnding::CRLF
    } else {
        LineEnding::LF
    };
    let mut ders = Vec::new();
    let mut again = String::new();
    for part in text
        .split_inclusive("-----END CERTIFICATE-----")
        .filter(|part| part.contains("-----BEGIN"))
    {
        let (label, der) = pem_rfc7468::decode_vec(part.trim_start().as_bytes())
            .map_err(|error| refused(&error.to_string()))?;
        again += &pem_rfc7468::encode_string(label, ending, &der)
            .map_err(|error| refused(&error.to_string()))?;
        ders.push(der);
        if ders.len() > 3 {
            return Err(refused("more than 3"));
        }
    }
    let count = ders.len();
    let certificates = ders.try_into().map_err(|_| refused(&format!("{count}")))?;
    if again != text || again.matches("-----BEGIN CERTIFICATE-----").count() != 3 {
        return Err(refused("a non-canonical encoding"));
    }
    Ok(certificates)
}

/// Hash without padding and report data.
fn shape(bytes: &[u8], before: usize, padding: usize) -> [u8; 32] {
    let quote = bytes
        .split_at_checked(bytes.len().saturating_sub(padding))
        .map_or(bytes, |(quote, _)| quote);
    let (head, rest) = quote.split_at_checked(before).unwrap_or((quote, &[]));
    let tail = rest.split_at_checked(64).map_or(&[][..], |(_, tail)| tail);
    Sha256::new_with_prefix(head)
        .chain_update([0; 64])
        .chain_update(tail)
        .finalize()
        .into()
}

fn field(
    field: &'static str,
    expected: impl fmt::Display,
    found: impl fmt::Display,
) -> QuoteRefused {
    QuoteRefused::Field {
        field,
        expected: expected.to_string(),
        found: found.to_string(),
    }
}

/// Takes fields from the front; never reads past the end.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], QuoteRefused> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(QuoteRefused::Short {
            field,
            expected: N,
            found: self.0.len(),
        })?;
        self.0 = rest;
        Ok(*head)
    }

    fn split(
        &mut self,
        field: &'static str,
        len: usize,
    ) -> Result<(&'a [u8], &'a [u8]), QuoteRefused> {
        self.0.split_at_checked(len).ok_or(QuoteRefused::Short {
            field,
            expected: len,
            found: self.0.len(),
        })
    }

    fn exactly<const N: usize>(
        &mut self,
        name: &'static str,
        expected: [u8; N],
    ) -> Result<(), QuoteRefused> {
        let found: [u8; N] = self.take(name)?;
        if found == expected {
            Ok(())
        } else {
            Err(field(name, hex::encode(expected), hex::encode(found)))
        }
    }

    fn length(&mut self, field: &'static str) -> Result<usize, QuoteRefused> {
        Ok(u32::from_le_bytes(self.take(field)?) as usize)
    }

    fn exact_length(&mut self, name: &'static str, expected: usize) -> Result<(), QuoteRefused> {
        let found = self.length(name)?;
        if found == expected {
            Ok(())
        } else {
            Err(field(name, expected, found))
        }
    }
}

/// The platform that a PCK certificate (DER) was issued for.
pub(crate) fn pck_platform(leaf: &[u8]) -> Result<PlatformId, String> {
    let refused = |error: &dyn std::fmt::Display| printable(&format!("{error:#}"));
    let certificate =
        <RingConfig as Config>::X509::from_der(leaf).map_err(|error| refused(&error))?;
    let ca = match certificate.pck_ca() {
        Some(config::PckCa::Platform) => PckCa::Platform,
        Some(config::PckCa::Processor) => PckCa::Processor,
        None => return Err("an issuer that is neither Platform nor Processor CA".to_owned()),
    };
    let fmspc = dcap_qvl::intel::parse_pck_extension_with::<RingConfig>(leaf)
        .map_err(|error| refused(&error))?
        .fmspc;
    Ok(PlatformId { fmspc, ca })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A simulator's quote, version 4. Signatures are not looked at here.
    fn v4() -> Vec<u8> {
        let file: serde_json::Value =
            serde_json::from_str(include_str!("../testdata/simulated.json")).unwrap();
        hex::decode(file["quote"].as_str().unwrap()).unwrap()
    }

    /// The same as version 5 with this body.
    fn v5(kind: u16, len: u32) -> Vec<u8> {
        let v4 = v4();
        let more = vec![7; usize::try_from(len).unwrap().saturating_sub(584)];
        let mut v5 = [
            &v4[..48],
            &kind.to_le_bytes(),
            &len.to_le_bytes(),
            &v4[48..632],
            &more,
            &v4[632..],
        ]
        .concat();
        v5[0] = 5;
        v5
    }

    #[test]
    fn all_quote_body_formats_parse_alike() {
        let four = parse(&v4()).unwrap();
        for (kind, len, body) in [
            (2, 584, BodyType::Td10),
            (3, 648, BodyType::Td15),
            (4, 885, BodyType::Td15Ex),
        ] {
            let five = parse(&v5(kind, len)).unwrap();
            assert_eq!((five.version, five.body), (5, body));
            assert_eq!(five.rtmr, four.rtmr);
            assert_eq!(five.report_data, four.report_data);
            assert_eq!(five.certificates, four.certificates);
            let mut longer = v5(kind, len);
            longer[50] ^= 1;
            assert!(parse(&longer).is_err(), "another length of the same body");
            let later = (body != BodyType::Td10).then_some([7; 16]);
            assert_eq!(five.tee_tcb_svn2, later);
        }
        for (kind, len) in [
            (1, 584),
            (2, 648),
            (3, 584),
            (4, 648),
            (5, 885),
            (0x103, 648),
        ] {
            assert!(parse(&v5(kind, len)).is_err(), "{kind} {len}");
        }
    }

    #[test]
    fn shape_ignores_only_report_data_and_padding() {
        for quote in [v4(), v5(3, 648)] {
            let shape = parse(&quote).unwrap().shape;
            let version = u16::from(quote[0]);
            let at = if version == 5 { 574 } else { 568 };
            let zeroed = without_report_data(&quote, version).unwrap();
            assert_eq!(&zeroed[at..at + 64], [0; 64]);
            assert_eq!(Sha256::digest(&zeroed)[..], shape);
            let mut other = quote.clone();
            other[at] ^= 1;
            other[at + 63] ^= 1;
            other.extend([0; 70]);
            assert_eq!(parse(&other).unwrap().shape, shape);
            for changed in [at - 1, at + 70] {
                let mut other = quote.clone();
                other[changed] ^= 1;
                assert_ne!(parse(&other).unwrap().shape, shape, "{changed}");
            }
        }
    }

    #[test]
    fn padding_must_be_zero_and_bounded() {
        let padded = |byte: u8, len: usize| parse(&[v4(), vec![byte; len]].concat()).is_ok();
        assert!(padded(0, PADDING_MAX));
        assert!(!padded(0, PADDING_MAX + 1));
        assert!(!padded(1, 1));
        let refused = parse(&vec![0; QUOTE_MAX + 1]).unwrap_err();
        assert_eq!(
            refused,
            QuoteRefused::TooLarge {
                found: QUOTE_MAX + 1
            }
        );
        let quote = v4();
        for end in 0..quote.len() {
            assert!(parse(&quote[..end]).is_err(), "{end}");
        }
    }

    #[test]
    fn certificates_must_be_canonical_pem() {
        let quote = v4();
        let (head, pem) = quote.split_at(1258);
        let with = |pem: &[u8]| {
            let mut quote = [head, pem].concat();
            let inner = u32::try_from(pem.len()).unwrap();
            quote[1254..1258].copy_from_slice(&inner.to_le_bytes());
            quote[766..770].copy_from_slice(&(inner + 488).to_le_bytes());
            quote[632..636].copy_from_slice(&(inner + 622).to_le_bytes());
            parse(&quote)
        };
        let text = std::str::from_utf8(pem).unwrap().trim_end_matches('\0');
        assert!(with(pem).is_ok());
        assert!(with(text.as_bytes()).is_ok());
        assert!(with(format!("{text}\0").as_bytes()).is_ok());
        assert!(with(text.replace('\n', "\r\n").as_bytes()).is_ok());
        let first = text.find("-----END").unwrap();
        for bad in [
            format!("{text}\0\0"),
            format!("{text}\n"),
            format!(" {text}"),
            format!("{text}{text}"),
            text.trim_end().to_owned(),
            text.replacen('\n', "\r\n", 1),
            text.replacen('\n', " \n", 1),
            text.replacen("-----\n-----", "-----\n\n-----", 1),
            text.replace("CERTIFICATE", "CERTIFICATA"),
            text[first..].to_owned(),
            text.replacen("-----BEGIN CERTIFICATE-----\n", "", 1),
            String::new(),
        ] {
            let refused = with(bad.as_bytes());
            let certificates = matches!(refused, Err(QuoteRefused::Certificates { .. }));
            assert!(certificates, "{refused:?} {bad}");
        }
    }

    #[test]
    fn platform_is_identified_by_the_pck_certificate() {
        let id = platform_id(&v4()).unwrap();
        assert_eq!(id.fmspc[..3], [0xFF, 0x53, 0x49]);
        assert_eq!(id.ca, PckCa::Platform);
        assert!(platform_id(&[0; 10]).is_err());
    }
}
