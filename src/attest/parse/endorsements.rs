//! Intel's signed collateral for one processor family, which RFC 9334 calls endorsements.
//!
//! The two signed JSON texts are kept byte for byte, and are untrusted until verified under a trust root. The format is
//! dcap-qvl's `QuoteCollateralV3`. A PCK chain in it is dropped, because it would replace the quote's.

use crate::text::printable;
use serde::{Deserialize, Serialize};

/// Longest JSON form.
pub const ENDORSEMENTS_MAX: usize = 128 * 1024;

/// Collateral for one FMSPC, one PCK CA and the TEE type TDX.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endorsements {
    /// PEM, PCK CA then root. Not used by the verification.
    pub pck_crl_issuer_chain: String,
    /// CRL of the root, DER in hex.
    pub root_ca_crl: String,
    /// CRL of the PCK CA, DER in hex.
    pub pck_crl: String,
    /// PEM, TCB signer then root.
    pub tcb_info_issuer_chain: String,
    /// The inner JSON object exactly as it was signed.
    pub tcb_info: String,
    /// r ‖ s, 64 bytes in hex.
    pub tcb_info_signature: String,
    /// PEM, TCB signer then root.
    pub qe_identity_issuer_chain: String,
    /// The inner JSON object exactly as it was signed.
    pub qe_identity: String,
    /// r ‖ s, 64 bytes in hex.
    pub qe_identity_signature: String,
}

/// The processors that collateral applies to. Caches use it as their key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlatformId {
    /// Family of the processor.
    pub fmspc: [u8; 6],
    /// Which of Intel's intermediate CAs issued the PCK certificate.
    pub ca: PckCa,
}

/// The issuer of PCK certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PckCa {
    /// For platforms with several processors.
    Platform,
    /// For single processors.
    Processor,
}

/// Why collateral was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndorsementsRefused {
    /// Too long.
    #[error("the collateral is larger than the limit of {ENDORSEMENTS_MAX} bytes ({0} bytes read)")]
    TooLong(usize),
    /// Not the JSON form.
    #[error("the collateral is not valid JSON in dcap-qvl's QuoteCollateralV3 format: {0}")]
    Json(String),
}

impl Endorsements {
    /// Bytes of all its texts.
    pub(crate) fn length(&self) -> usize {
        let Self {
            pck_crl_issuer_chain,
            root_ca_crl,
            pck_crl,
            tcb_info_issuer_chain,
            tcb_info,
            tcb_info_signature,
            qe_identity_issuer_chain,
            qe_identity,
            qe_identity_signature,
        } = self;
        [
            pck_crl_issuer_chain,
            root_ca_crl,
            pck_crl,
            tcb_info_issuer_chain,
            tcb_info,
            tcb_info_signature,
            qe_identity_issuer_chain,
            qe_identity,
            qe_identity_signature,
        ]
        .iter()
        .map(|text| text.len())
        .sum()
    }

    /// From the JSON form.
    pub fn parse(json: &str) -> Result<Self, EndorsementsRefused> {
        if json.len() > ENDORSEMENTS_MAX {
            return Err(EndorsementsRefused::TooLong(json.len()));
        }
        serde_json::from_str(json.trim_start_matches('\u{feff}'))
            .map_err(|why| EndorsementsRefused::Json(printable(&why.to_string())))
    }
}
