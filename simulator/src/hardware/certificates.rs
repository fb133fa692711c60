//! The P-256 attestation PKI: root → PCK CA → PCK leaf, and the TCB signer directly under the root.
//!
//! The same seed and platform give identical bytes. No name in the certificates can be mistaken for Intel's.

mod sgx_extension;

use crate::{keys, pki::CertKey};
use p256::ecdsa::SigningKey;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyUsagePurpose, SerialNumber,
};
use sgx_extension::sgx_extension;
use sha2::{Digest, Sha256};

const ORGANISATION: &str = "dstack-simulator NOT INTEL";
/// The simulated FMSPC, "\xFFSIM\0\x01". No real processor family has it.
pub const FMSPC: [u8; 6] = [0xFF, b'S', b'I', b'M', 0, 1];

/// Which intermediate CA issues the PCK certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PckCa {
    /// For platforms with several processors; the ordinary case with TDX.
    #[default]
    Platform,
    /// For single processors.
    Processor,
}

impl PckCa {
    /// The value of the `ca` parameter in a PCK CRL request.
    pub fn name(self) -> &'static str {
        match self {
            Self::Platform => "platform",
            Self::Processor => "processor",
        }
    }
}

/// One processor and its quoting enclave. `default()` is an up-to-date one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlatformSpec {
    /// The CA that issues its PCK certificate.
    pub ca: PckCa,
    /// Processor family and platform type.
    pub fmspc: [u8; 6],
    /// Id of the provisioning certification enclave.
    pub pce_id: [u8; 2],
    /// Security versions of microcode and firmware. They also serve as the SGX component SVNs.
    pub cpu_svn: [u8; 16],
    /// Security version of the provisioning certification enclave.
    pub pce_svn: u16,
    /// 0 standard, 1 scalable, 2 scalable with integrity.
    pub sgx_type: u8,
    /// dynamicPlatform, cachedKeys, smtEnabled.
    pub flags: [bool; 3],
    /// Platform provisioning id. `None` derives it from the seed.
    pub ppid: Option<[u8; 16]>,
    /// The quoting enclave's security version.
    pub qe_isv_svn: u16,
    /// The quoting enclave's attributes; bit 1 of the first byte is DEBUG.
    pub qe_attributes: [u8; 16],
}

impl Default for PlatformSpec {
    fn default() -> Self {
        Self {
            ca: PckCa::Platform,
            fmspc: FMSPC,
            pce_id: [0, 0],
            cpu_svn: [5, 5, 2, 2, 3, 1, 0, 3, 0, 0, 0, 0, 0, 0, 0, 0],
            pce_svn: 11,
            sgx_type: 1,
            flags: [false; 3],
            ppid: None,
            qe_isv_svn: 6,
            qe_attributes: [0x15, 0, 0, 0, 0, 0, 0, 0, 0xE7, 0, 0, 0, 0, 0, 0, 0],
        }
    }
}

/// One of the four certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certificate {
    /// The trust root.
    Root,
    /// Issues PCK certificates.
    PckCa,
    /// The processor's PCK certificate.
    Pck,
    /// Signs TCB info and QE identity.
    TcbSigner,
}

impl Certificate {
    /// Its serial number.
    pub(super) fn serial(self) -> u64 {
        match self {
            Self::Root => 1,
            Self::PckCa => 2,
            Self::Pck => 3,
            Self::TcbSigner => 4,
        }
    }
}

/// A certificate with its key.
struct Issued {
    key: SigningKey,
    params: CertificateParams,
    certificate: rcgen::Certificate,
}

/// Keys and certificates of a simulated hardware vendor and one of its processors.
pub struct Hardware {
    seed: [u8; 32],
    platform: PlatformSpec,
    root: Issued,
    pck_ca: Issued,
    pck: Issued,
    tcb_signer: Issued,
    /// The quoting enclave's key, which signs quotes.
    pub(super) attestation: SigningKey,
    /// An unrelated key, used to sign a CRL in the name of a CA.
    pub(super) foreign: SigningKey,
}

impl Hardware {
    /// Builds the default platform from this seed.
    pub fn new(seed: &[u8; 32]) -> Result<Self, rcgen::Error> {
        Self::build(seed, PlatformSpec::default())
    }

    /// Builds the given platform from this seed.
    pub fn build(seed: &[u8; 32], platform: PlatformSpec) -> Result<Self, rcgen::Error> {
        let root_key = keys::p256_from_seed(seed, "root-ca");
        let params = ca(Certificate::Root, "Simulator Root CA", 1);
        let root = Issued {
            certificate: params.self_signed(&CertKey::new(root_key.clone()))?,
            key: root_key,
            params,
        };

        let name = match platform.ca {
            PckCa::Platform => "Simulator PCK Platform CA",
            PckCa::Processor => "Simulator PCK Processor CA",
        };
        let params = ca(Certificate::PckCa, name, 0);
        let pck_ca = root.issue(params, keys::p256_from_seed(seed, "pck-ca"))?;

        let mut params = leaf(Certificate::Pck, "Simulator PCK Certificate");
        params.custom_extensions = vec![sgx_extension(seed, &platform)];
        let pck = pck_ca.issue(params, keys::p256_from_seed(seed, "pck"))?;

        let params = leaf(Certificate::TcbSigner, "Simulator TCB Signing");
        let tcb_signer = root.issue(params, keys::p256_from_seed(seed, "tcb-signer"))?;
        Ok(Self {
            seed: *seed,
            platform,
            root,
            pck_ca,
            pck,
            tcb_signer,
            attestation: keys::p256_from_seed(seed, "attestation"),
            foreign: keys::p256_from_seed(seed, "foreign-pck-ca"),
        })
    }

    /// Builds another processor of the same vendor and model.
    pub(crate) fn with_ppid(&self, ppid: [u8; 16]) -> Result<Self, rcgen::Error> {
        let mut platform = self.platform.clone();
        platform.ppid = Some(ppid);
        Self::build(&self.seed, platform)
    }

    /// The platform's specification.
    pub fn platform(&self) -> &PlatformSpec {
        &self.platform
    }

    /// The root certificate as DER. A verifier must be explicitly configured to trust it.
    pub fn root_der(&self) -> &[u8] {
        self.der(Certificate::Root)
    }

    /// SHA-256 of the trust root's certificate.
    pub fn root_sha256(&self) -> [u8; 32] {
        Sha256::digest(self.root_der()).into()
    }

    /// DER of one certificate.
    pub fn der(&self, which: Certificate) -> &[u8] {
        self.issued(which).certificate.der()
    }

    /// PEM of one certificate and of those above it, the root last.
    pub fn chain_pem(&self, which: Certificate) -> String {
        let above = match which {
            Certificate::Root => return pem(&self.root),
            Certificate::PckCa | Certificate::TcbSigner => Certificate::Root,
            Certificate::Pck => Certificate::PckCa,
        };
        pem(self.issued(which)) + &self.chain_pem(above)
    }

    /// The private key of one certificate. Simulated keys are not secret.
    pub fn key(&self, which: Certificate) -> &SigningKey {
        &self.issued(which).key
    }

    /// An issuer that has the name of `which` and signs with `key`.
    pub(super) fn issuer(&self, which: Certificate, key: &SigningKey) -> Issuer<'static, CertKey> {
        Issuer::new(self.issued(which).params.clone(), CertKey::new(key.clone()))
    }

    fn issued(&self, which: Certificate) -> &Issued {
        match which {
            Certificate::Root => &self.root,
            Certificate::PckCa => &self.pck_ca,
            Certificate::Pck => &self.pck,
            Certificate::TcbSigner => &self.tcb_signer,
        }
    }
}

impl Issued {
    fn issue(&self, params: CertificateParams, key: SigningKey) -> Result<Self, rcgen::Error> {
        let issuer = Issuer::new(self.params.clone(), CertKey::new(self.key.clone()));
        Ok(Self {
            certificate: params.signed_by(&CertKey::new(key.clone()), &issuer)?,
            key,
            params,
        })
    }
}

fn pem(issued: &Issued) -> String {
    issued.certificate.pem().replace("\r\n", "\n")
}

fn ca(which: Certificate, common_name: &str, path_length: u8) -> CertificateParams {
    let mut params = params(which, common_name);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params
}

fn leaf(which: Certificate, common_name: &str) -> CertificateParams {
    let mut params = params(which, common_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.is_ca = IsCa::ExplicitNoCa;
    params
}

fn params(which: Certificate, common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params
        .distinguished_name
        .push(DnType::OrganizationName, ORGANISATION);
    params.serial_number = Some(SerialNumber::from(which.serial()));
    // Fixed dates keep the chain independent of the day on which a test runs.
    params.not_before = rcgen::date_time_ymd(2024, 1, 1);
    params.not_after = rcgen::date_time_ymd(2049, 1, 1);
    params.use_authority_key_identifier_extension = true;
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_chain_and_another_seed_another_root() {
        let made = |seed| Hardware::new(&[seed; 32]).unwrap();
        let chain = made(1).chain_pem(Certificate::Pck);
        assert_eq!(chain, made(1).chain_pem(Certificate::Pck));
        assert_ne!(made(1).root_sha256(), made(2).root_sha256());
        assert_eq!(chain.matches("BEGIN CERTIFICATE").count(), 3);
    }

    #[test]
    fn another_platform_keeps_the_root_and_the_ca() {
        let flagged = PlatformSpec {
            flags: [true; 3],
            ..PlatformSpec::default()
        };
        let (one, other) = (
            Hardware::new(&[1; 32]).unwrap(),
            Hardware::build(&[1; 32], flagged).unwrap(),
        );
        let chains = [&one, &other].map(|made| made.chain_pem(Certificate::PckCa));
        assert_eq!(chains[0], chains[1]);
        assert_ne!(one.der(Certificate::Pck), other.der(Certificate::Pck));
    }

    #[test]
    fn every_certificate_says_that_it_is_not_intel() {
        let made = Hardware::new(&[1; 32]).unwrap();
        for which in [
            Certificate::Root,
            Certificate::PckCa,
            Certificate::Pck,
            Certificate::TcbSigner,
        ] {
            let text = String::from_utf8_lossy(made.der(which)).into_owned();
            assert!(text.contains(ORGANISATION) && !text.contains("Intel"));
        }
    }
}
