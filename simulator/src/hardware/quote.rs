//! TDX quotes: version 4, and version 5 with the bodies of TDX 1.0, 1.5 and 1.5 with extensions.
//!
//! The layout matches hardware byte for byte, and any [`TdReport`] can be signed. Two values mark a quote as simulated:
//! the FMSPC in the PCK certificate and the user data in the header.

use super::{Certificate, Hardware};
use crate::keys::{self, KeyProvider};
use p256::ecdsa::{Signature, SigningKey, signature::Signer};
use sha2::{Digest, Sha256, Sha384};

const HEADER_LEN: usize = 48;
const QE_VENDOR: [u8; 16] = [
    0x93, 0x9A, 0x72, 0x33, 0xF7, 0x9C, 0x4C, 0xA9, 0x94, 0x0A, 0x0D, 0xB3, 0x95, 0x7F, 0x06, 0x07,
];
const USER_DATA: &[u8; 20] = b"SIMULATED, NOT INTEL";
/// SEPT_VE_DISABLE and nothing else: no debug, no migration.
const TD_ATTRIBUTES: u64 = 1 << 28;
/// x87, SSE, AVX, AVX-512, PKRU and AMX, as in real guests.
const XFAM: u64 = 0x0006_02E7;

/// Version and body of a quote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QuoteForm {
    /// Version 4, whose body is that of TDX 1.0.
    #[default]
    V4,
    /// Version 5, body type 2: TDX 1.0.
    V5Td10,
    /// Version 5, body type 3: TDX 1.5, with the current TCB and service TDs.
    V5Td15,
    /// Version 5, body type 4: TDX 1.5 plus the fields that later modules add, which are all zero here.
    V5Td15Ex,
}

impl QuoteForm {
    /// Every form.
    pub const ALL: [Self; 4] = [Self::V4, Self::V5Td10, Self::V5Td15, Self::V5Td15Ex];

    /// The body's length in bytes.
    pub fn body_len(self) -> usize {
        match self {
            Self::V4 | Self::V5Td10 => 584,
            Self::V5Td15 => 648,
            Self::V5Td15Ex => 885,
        }
    }

    /// The body's type and length, which follow the header in version 5.
    fn descriptor(self) -> Vec<u8> {
        let kind = match self {
            Self::V4 => return Vec::new(),
            Self::V5Td10 => 2,
            Self::V5Td15 => 3,
            Self::V5Td15Ex => 4,
        };
        typed(kind, self.body_len())
    }
}

/// The TDX module's measurements of a guest, as they appear in a quote. `default()` describes an up-to-date guest with
/// no app measurements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TdReport {
    /// Security versions: \[0\] of the module, \[1\] the module's version, \[2\] of the microcode.
    pub tee_tcb_svn: [u8; 16],
    /// Measurement of the TDX module.
    pub mr_seam: [u8; 48],
    /// Signer of the TDX module; Intel's is zero.
    pub mr_signer_seam: [u8; 48],
    /// Attributes of the TDX module.
    pub seam_attributes: u64,
    /// Bit 0 DEBUG, 28 SEPT_VE_DISABLE, 29 MIGRATABLE.
    pub td_attributes: u64,
    /// The extended processor features that the guest may use.
    pub xfam: u64,
    /// Measurement of the firmware.
    pub mr_td: [u8; 48],
    /// The guest's launch configuration. dstack uses version ‖ hash ‖ zeros.
    pub mr_config_id: [u8; 48],
    /// Id of the guest's owner.
    pub mr_owner: [u8; 48],
    /// Id of the owner's configuration.
    pub mr_owner_config: [u8; 48],
    /// RTMR0 to RTMR3.
    pub rtmr: [[u8; 48]; 4],
    /// Data chosen by the guest.
    pub report_data: [u8; 64],
    /// TDX 1.5 only: the current security versions, after any live updates. `tee_tcb_svn` has those at launch.
    pub tee_tcb_svn2: [u8; 16],
    /// TDX 1.5 only: hash of the service TDs bound to the guest.
    pub mr_service_td: [u8; 48],
}

impl Default for TdReport {
    fn default() -> Self {
        let svn = [5, 1, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let zero = [0; 48];
        Self {
            tee_tcb_svn: svn,
            mr_seam: Sha384::digest(b"dstack-simulator: no TDX module").into(),
            mr_signer_seam: zero,
            seam_attributes: 0,
            td_attributes: TD_ATTRIBUTES,
            xfam: XFAM,
            mr_td: mr_td(),
            mr_config_id: zero,
            mr_owner: zero,
            mr_owner_config: zero,
            rtmr: [zero; 4],
            report_data: [0; 64],
            tee_tcb_svn2: svn,
            mr_service_td: zero,
        }
    }
}

impl TdReport {
    fn body(&self, form: QuoteForm) -> Vec<u8> {
        let mut body = [
            &self.tee_tcb_svn[..],
            &self.mr_seam,
            &self.mr_signer_seam,
            &self.seam_attributes.to_le_bytes(),
            &self.td_attributes.to_le_bytes(),
            &self.xfam.to_le_bytes(),
            &self.mr_td,
            &self.mr_config_id,
            &self.mr_owner,
            &self.mr_owner_config,
            self.rtmr.as_flattened(),
            &self.report_data,
        ]
        .concat();
        match form {
            QuoteForm::V4 | QuoteForm::V5Td10 => {}
            QuoteForm::V5Td15 | QuoteForm::V5Td15Ex => {
                body.extend(self.tee_tcb_svn2);
                body.extend(self.mr_service_td);
            }
        }
        // The extended fields stay zero: VM index, TD id, devices, initial platform, initial and current service TDs.
        body.resize(form.body_len(), 0);
        body
    }
}

/// The simulated firmware's MRTD, which is the hash of a fixed string.
pub fn mr_td() -> [u8; 48] {
    Sha384::digest(b"dstack-simulator: no firmware was measured").into()
}

/// `mr_config_id` version 1: binds the guest's launch to the compose file.
pub(crate) fn mr_config_id(compose_hash: &[u8; 32]) -> [u8; 48] {
    versioned(1, compose_hash)
}

/// `mr_config_id` version 2: also binds the app id and the key provider.
pub(crate) fn mr_config_id_v2(
    compose_hash: &[u8; 32],
    app_id: &[u8; 20],
    provider: KeyProvider,
    provider_id: &[u8],
) -> [u8; 48] {
    let kind = match provider {
        KeyProvider::None => 0,
        KeyProvider::Local => 1,
        KeyProvider::Kms => 2,
        KeyProvider::Tpm => 3,
    };
    versioned(
        2,
        &keys::keccak(&[compose_hash, app_id, &[kind], provider_id]),
    )
}

/// `mr_config_id` version 3: binds a JSON document in the canonical form of RFC 8785.
pub(crate) fn mr_config_id_v3(document: &str) -> [u8; 48] {
    let hash = Sha256::new_with_prefix(b"dstack-mr-config-v3:\0").chain_update(document);
    versioned(3, &hash.finalize().into())
}

/// version ‖ hash ‖ zeros
fn versioned(version: u8, hash: &[u8; 32]) -> [u8; 48] {
    let mut id = [0; 48];
    let (first, rest) = id.split_at_mut(1);
    first.copy_from_slice(&[version]);
    rest.split_at_mut(32).0.copy_from_slice(hash);
    id
}

impl Hardware {
    /// Signs a quote over `report`. The quote includes the PCK certificate chain.
    pub fn quote(&self, form: QuoteForm, report: &TdReport) -> Vec<u8> {
        let mut quote = header(form);
        quote.extend(form.descriptor());
        quote.extend(report.body(form));
        let signature = sign(&self.attestation, &quote);

        let attestation_key = raw_public(&self.attestation);
        let auth_data: Vec<u8> = (0..32).collect();
        let qe_report = self.qe_report(&attestation_key, &auth_data);
        let chain = self.chain_pem(Certificate::Pck);
        let certification = [
            &qe_report[..],
            &sign(self.key(Certificate::Pck), &qe_report),
            &[32, 0],
            &auth_data,
            &typed(5, chain.len()),
            chain.as_bytes(),
        ]
        .concat();
        let signed = [
            &signature[..],
            &attestation_key,
            &typed(6, certification.len()),
            &certification,
        ]
        .concat();
        quote.extend(length(signed.len()));
        quote.extend(signed);
        quote
    }

    /// The quoting enclave's report, whose report data commits to the attestation key.
    fn qe_report(&self, attestation_key: &[u8; 64], auth_data: &[u8]) -> Vec<u8> {
        let mut report = vec![0u8; 384];
        let mut put = |at: usize, bytes: &[u8]| {
            report
                .iter_mut()
                .skip(at)
                .zip(bytes)
                .for_each(|(to, from)| *to = *from)
        };
        put(0, &[5, 1, 2]); // CPU SVN, which verifiers ignore in favour of the PCK certificate's
        put(48, &self.platform().qe_attributes);
        put(64, &Sha256::digest(b"dstack-simulator: no quoting enclave"));
        put(128, &qe_signer());
        put(256, &[2, 0]);
        put(258, &self.platform().qe_isv_svn.to_le_bytes());
        put(
            320,
            &Sha256::new()
                .chain_update(attestation_key)
                .chain_update(auth_data)
                .finalize(),
        );
        report
    }
}

/// MRSIGNER of the quoting enclave.
pub(super) fn qe_signer() -> [u8; 32] {
    Sha256::digest(b"dstack-simulator: signer of no enclave").into()
}

fn header(form: QuoteForm) -> Vec<u8> {
    let version = match form {
        QuoteForm::V4 => 4u8,
        QuoteForm::V5Td10 | QuoteForm::V5Td15 | QuoteForm::V5Td15Ex => 5,
    };
    let fixed = [version, 0, 2, 0, 0x81, 0, 0, 0, 0, 0, 0, 0]; // ECDSA P-256, TDX, SVNs zero
    let header = [&fixed[..], &QE_VENDOR, USER_DATA].concat();
    assert_eq!(header.len(), HEADER_LEN, "a quote header is 48 bytes");
    header
}

fn raw_public(key: &SigningKey) -> [u8; 64] {
    let mut raw = [0; 64];
    raw.copy_from_slice(
        key.verifying_key()
            .to_sec1_point(false)
            .as_bytes()
            .split_at(1)
            .1,
    );
    raw
}

/// r ‖ s
pub(super) fn sign(key: &SigningKey, message: &[u8]) -> [u8; 64] {
    let signature: Signature = key.sign(message);
    signature.to_bytes().into()
}

fn typed(kind: u16, len: usize) -> Vec<u8> {
    [&kind.to_le_bytes()[..], &length(len)].concat()
}

fn length(len: usize) -> [u8; 4] {
    u32::try_from(len)
        .expect("a simulated quote has a few kilobytes")
        .to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use p256::ecdsa::{VerifyingKey, signature::Verifier};

    fn check(key: &VerifyingKey, message: &[u8], signature: &[u8]) -> bool {
        key.verify(message, &Signature::from_slice(signature).unwrap())
            .is_ok()
    }

    #[test]
    fn mr_config_id_v2_depends_on_every_input() {
        let id = mr_config_id_v2(&[1; 32], &[2; 20], KeyProvider::Kms, b"id");
        let text = [&[1; 32][..], &[2; 20], &[2], b"id"].concat();
        assert_eq!(id[0], 2);
        assert_eq!(id[1..33], keys::keccak(&[&text]));
        assert_eq!(id[33..], [0; 15]);
        for other in [
            mr_config_id_v2(&[9; 32], &[2; 20], KeyProvider::Kms, b"id"),
            mr_config_id_v2(&[1; 32], &[9; 20], KeyProvider::Kms, b"id"),
            mr_config_id_v2(&[1; 32], &[2; 20], KeyProvider::Tpm, b"id"),
            mr_config_id_v2(&[1; 32], &[2; 20], KeyProvider::Kms, b""),
        ] {
            assert_ne!(id, other);
        }
    }

    #[test]
    fn signatures_verify_in_every_quote_form_and_detect_a_flipped_bit() {
        let hardware = Hardware::new(&[1; 32]).unwrap();
        let report = TdReport {
            mr_config_id: mr_config_id(&[9; 32]),
            rtmr: [[7; 48]; 4],
            report_data: [0x42; 64],
            tee_tcb_svn2: [8; 16],
            mr_service_td: [6; 48],
            ..TdReport::default()
        };
        for form in QuoteForm::ALL {
            let mut q = hardware.quote(form, &report);
            let body = 48 + form.descriptor().len();
            let end = body + form.body_len();
            assert_eq!(q[body + 520..body + 584], [0x42; 64]);
            assert_eq!(
                q[body + 184..body + 218],
                [&[1][..], &[9; 32], &[0]].concat()
            );
            if form.body_len() > 584 {
                assert_eq!(q[body + 584..body + 648], [&[8; 16][..], &[6; 48]].concat());
            }

            let (signed, auth) = q.split_at(end);
            let key = VerifyingKey::from_sec1_bytes(&[&[4], &auth[68..132]].concat()).unwrap();
            assert!(check(&key, signed, &auth[4..68]));
            let pck = hardware.key(Certificate::Pck).verifying_key();
            assert!(check(pck, &auth[138..522], &auth[522..586]));
            let expected = Sha256::new()
                .chain_update(&auth[68..132])
                .chain_update(&auth[588..620])
                .finalize();
            assert_eq!(auth[138 + 320..138 + 352], expected[..]);

            let len = u32::from_le_bytes(auth[..4].try_into().unwrap()) as usize;
            assert_eq!(4 + len, auth.len());
            assert_eq!(auth[620..622], [5, 0]);
            assert_eq!(
                &auth[626..],
                hardware.chain_pem(Certificate::Pck).as_bytes()
            );

            let signature = auth[4..68].to_vec();
            q[600] ^= 1;
            assert!(!check(&key, &q[..end], &signature), "{form:?}");
        }
    }
}
