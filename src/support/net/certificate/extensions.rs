//! Reads dstack's certificate extensions. Each is an OCTET STRING. Nothing here verifies a certificate.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha2::{Digest, Sha512};
use synod_wire::Address;
use x509_cert::Certificate;
use x509_cert::der::asn1::OctetString;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Decode, Encode};

const QUOTE: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.62397.1.1");
const EVENT_LOG: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.62397.1.2");
const APP_ID: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.62397.1.3");
const EVIDENCE: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.62397.1.8");
const APP_EPOCH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.62397.1.10");

/// The evidence in an RA-TLS certificate.
#[derive(Debug)]
#[non_exhaustive]
pub struct RaTls {
    /// The quote, and what explains its measurements.
    pub evidence: RaTlsEvidence,
    /// What the quote must contain to vouch for this certificate's key.
    pub report_data: [u8; 64],
}

/// The two forms in which dstack puts evidence into a certificate.
#[derive(Debug)]
pub enum RaTlsEvidence {
    /// One extension, in the format of the guest agent's `Attest`.
    Attestation(Vec<u8>),
    /// The older form of dstack 0.5, with two extensions.
    Separate {
        /// A TDX quote.
        quote: Vec<u8>,
        /// A JSON array, as `GetQuote` returns it.
        event_log: String,
    },
}

/// Why a file is no RA-TLS certificate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NoRaTls {
    /// It does not parse.
    #[error("the certificate is truncated or is not X.509. Save it again, as PEM or DER")]
    Malformed,
    /// It is an ordinary certificate.
    #[error(
        "the first certificate has no evidence (extension {EVIDENCE} or {QUOTE}). Pass the leaf that GetTlsKey returns with usage_ra_tls"
    )]
    NoEvidence,
    /// It has the older form's quote, without an event log that can be read.
    #[error(
        "the certificate has dstack 0.5's older format, and its event log (extension {EVENT_LOG}) is missing or \
         compressed. Pass a GetQuote response instead"
    )]
    NoEventLog,
}

impl RaTls {
    /// Reads the first certificate of a chain.
    pub fn from_pem(text: &str) -> Result<Self, NoRaTls> {
        let lines = Vec::from_iter(text.lines().map(str::trim)).join("\n");
        Self::from_der(
            &CertificateDer::from_pem_slice(lines.as_bytes()).map_err(|_| NoRaTls::Malformed)?,
        )
    }

    /// Reads one certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, NoRaTls> {
        let certificate = Certificate::from_der(der).map_err(|_| NoRaTls::Malformed)?;
        let key = certificate
            .tbs_certificate()
            .subject_public_key_info()
            .to_der();
        let hash = Sha512::new_with_prefix("ratls-cert:")
            .chain_update(key.map_err(|_| NoRaTls::Malformed)?);
        Ok(Self {
            evidence: evidence(der)?,
            report_data: hash.finalize().into(),
        })
    }
}

fn evidence(der: &[u8]) -> Result<RaTlsEvidence, NoRaTls> {
    if let Some(attestation) = content(der, EVIDENCE) {
        return Ok(RaTlsEvidence::Attestation(attestation));
    }
    let quote = content(der, QUOTE).ok_or(NoRaTls::NoEvidence)?;
    // Compressed data is not UTF-8.
    let event_log = content(der, EVENT_LOG).and_then(|it| String::from_utf8(it).ok());
    Ok(RaTlsEvidence::Separate {
        quote,
        event_log: event_log.ok_or(NoRaTls::NoEventLog)?,
    })
}

pub(super) fn app_id(der: &[u8]) -> Option<Address> {
    content(der, APP_ID)?.try_into().ok().map(Address)
}

/// The app epoch in which the KMS issued a certificate. No certificate shows the root epoch.
pub(super) fn app_epoch(der: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(
        content(der, APP_EPOCH)?.try_into().ok()?,
    ))
}

/// `None` unless the extension appears exactly once.
fn content(der: &[u8], id: ObjectIdentifier) -> Option<Vec<u8>> {
    let certificate = Certificate::from_der(der).ok()?;
    let extensions = certificate.tbs_certificate().extensions()?;
    let mut found = extensions.iter().filter(|it| it.extn_id == id);
    let only = found.next().filter(|_| found.next().is_none())?;
    Some(
        OctetString::from_der(only.extn_value.as_bytes())
            .ok()?
            .as_bytes()
            .to_vec(),
    )
}
