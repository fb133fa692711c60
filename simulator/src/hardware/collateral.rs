//! Collateral for one processor family: signed TCB info and QE identity, and the two CRLs.
//!
//! Collateral is issued at fixed times every seven days and is valid for thirty, so simulators with the same seed serve
//! identical copies. A [`CollateralSpec`] can set every value, including the signers.

mod signed_text;

use super::quote::{qe_signer, sign};
use super::{Certificate, Hardware, PlatformSpec};
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use std::time::Duration;

/// How often collateral is issued, in seconds.
pub const ISSUED_EVERY_S: u64 = 7 * 24 * 3_600;
/// How long collateral is valid, in seconds.
pub const VALID_S: u64 = 30 * 24 * 3_600;
/// The default `tcbEvaluationDataNumber`.
const EVALUATION_NUMBER: u32 = 20;
/// The year 9000 in Unix seconds. Later times are clamped to it, because dates have four-digit years.
const LATEST: u64 = 221_845_392_000;
/// Dates of the TCB levels: 2025-08-13, 2025-05-14 and 2024-03-13.
const DATES: [u64; 3] = [1_755_043_200, 1_747_180_800, 1_710_288_000];

/// A validity period, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// `issueDate`, `thisUpdate`.
    pub issued: u64,
    /// `nextUpdate`.
    pub until: u64,
}

impl Window {
    /// The validity period of the latest weekly issue at `now`.
    pub fn of_week(now: u64) -> Self {
        let now = now.min(LATEST);
        let issued = now - now % ISSUED_EVERY_S;
        Self {
            issued,
            until: issued + VALID_S,
        }
    }
}

/// Intel's TCB status of a platform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TcbStatus {
    /// No action is needed.
    UpToDate,
    /// Software mitigations are needed.
    SwHardeningNeeded,
    /// The platform has to be configured.
    ConfigurationNeeded,
    /// Configuration changes and software mitigations are needed.
    ConfigurationAndSwHardeningNeeded,
    /// Updates are missing.
    OutOfDate,
    /// Updates are missing, and the platform has to be configured.
    OutOfDateConfigurationNeeded,
    /// The platform must not be trusted.
    Revoked,
}

impl TcbStatus {
    /// Every status.
    pub const ALL: [Self; 7] = [
        Self::UpToDate,
        Self::SwHardeningNeeded,
        Self::ConfigurationNeeded,
        Self::ConfigurationAndSwHardeningNeeded,
        Self::OutOfDate,
        Self::OutOfDateConfigurationNeeded,
        Self::Revoked,
    ];

    /// The name in Intel's JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::UpToDate => "UpToDate",
            Self::SwHardeningNeeded => "SWHardeningNeeded",
            Self::ConfigurationNeeded => "ConfigurationNeeded",
            Self::ConfigurationAndSwHardeningNeeded => "ConfigurationAndSWHardeningNeeded",
            Self::OutOfDate => "OutOfDate",
            Self::OutOfDateConfigurationNeeded => "OutOfDateConfigurationNeeded",
            Self::Revoked => "Revoked",
        }
    }
}

/// A platform TCB level. A platform has the status of the highest level whose versions it meets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcbLevel {
    /// Minimum SVNs of the SGX components.
    pub cpu_svn: [u8; 16],
    /// Minimum SVN of the provisioning certification enclave.
    pub pce_svn: u16,
    /// Minimum SVNs of the TDX components. \[0\] and \[1\] are checked against the module identity instead.
    pub tdx_svn: [u8; 16],
    /// Unix seconds.
    pub date: u64,
    /// TCB status.
    pub status: TcbStatus,
    /// Security advisory ids. An empty list is omitted from the JSON, as Intel does.
    pub advisories: Vec<String>,
}

/// One level of a TDX module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleLevel {
    /// Minimum security version.
    pub isv_svn: u8,
    /// Unix seconds.
    pub date: u64,
    /// TCB status.
    pub status: TcbStatus,
    /// Security advisory ids.
    pub advisories: Vec<String>,
}

/// One version of the TDX module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleIdentity {
    /// Identity `TDX_0n` belongs to version n.
    pub version: u8,
    /// The module's signer. It is zero for Intel.
    pub mr_signer: [u8; 48],
    /// Its attributes; all bits are compared.
    pub attributes: u64,
    /// Its levels, the highest first.
    pub levels: Vec<ModuleLevel>,
}

/// TCB info, version 3, before it is signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcbInfo {
    /// Validity period.
    pub window: Window,
    /// The processor family that it applies to.
    pub fmspc: [u8; 6],
    /// Id of the provisioning certification enclave.
    pub pce_id: [u8; 2],
    /// `tcbEvaluationDataNumber`.
    pub evaluation_number: u32,
    /// Signer of modules without an identity of their own.
    pub mr_signer_seam: [u8; 48],
    /// TDX module identities.
    pub modules: Vec<ModuleIdentity>,
    /// Levels, the highest first.
    pub levels: Vec<TcbLevel>,
    /// The signer, whose chain is served with it. Only [`Certificate::TcbSigner`] is legitimate.
    pub signer: Certificate,
}

/// One level of the quoting enclave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QeLevel {
    /// Minimum security version.
    pub isv_svn: u16,
    /// Unix seconds.
    pub date: u64,
    /// TCB status.
    pub status: TcbStatus,
    /// Security advisory ids.
    pub advisories: Vec<String>,
}

/// QE identity, version 2, before it is signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QeIdentity {
    /// Validity period.
    pub window: Window,
    /// `tcbEvaluationDataNumber`.
    pub evaluation_number: u32,
    /// The quoting enclave's MRSIGNER.
    pub mr_signer: [u8; 32],
    /// The quoting enclave's product id.
    pub isv_prod_id: u16,
    /// Levels, the highest first.
    pub levels: Vec<QeLevel>,
    /// The signer, whose chain is served with it. Only [`Certificate::TcbSigner`] is legitimate.
    pub signer: Certificate,
}

/// The key that signs a CRL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrlSigner {
    /// The key of the CA that the CRL names as its issuer.
    Owner,
    /// An unrelated key.
    Foreign,
}

/// One revocation list, before it is signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crl {
    /// `cRLNumber`.
    pub number: u64,
    /// Validity period.
    pub window: Window,
    /// The revoked certificates.
    pub revoked: Vec<Certificate>,
    /// The signing key.
    pub signer: CrlSigner,
}

/// All collateral, before it is signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollateralSpec {
    /// The platform's TCB info.
    pub tcb_info: TcbInfo,
    /// The quoting enclave's identity.
    pub qe_identity: QeIdentity,
    /// The root CA's CRL.
    pub root_crl: Crl,
    /// The PCK CA's CRL.
    pub pck_crl: Crl,
    /// Whether to swap TCB info and QE identity, each with its signature.
    pub texts_swapped: bool,
    /// Whether to swap the two CRLs.
    pub crls_swapped: bool,
}

impl CollateralSpec {
    /// The default collateral at `now`. It has three TCB levels and two modules, and rates `platform` up to date.
    pub fn of_week(platform: &PlatformSpec, now: u64) -> Self {
        Self::in_window(platform, Window::of_week(now))
    }

    /// The default collateral with a custom validity period.
    pub fn in_window(platform: &PlatformSpec, window: Window) -> Self {
        let crl = Crl {
            number: window.issued / ISSUED_EVERY_S,
            window,
            revoked: Vec::new(),
            signer: CrlSigner::Owner,
        };
        Self {
            tcb_info: tcb_info(platform, window),
            qe_identity: qe_identity(platform, window),
            root_crl: crl.clone(),
            pck_crl: crl,
            texts_swapped: false,
            crls_swapped: false,
        }
    }

    /// Advances to the next evaluation: a new highest level needs newer microcode, and the previous one is out of date.
    pub(crate) fn add_tcb_level(&mut self, tcb_date: u64) {
        self.tcb_info.evaluation_number += 1;
        self.qe_identity.evaluation_number += 1;
        let Some(previous) = self.tcb_info.levels.first_mut() else {
            return;
        };
        let newest = TcbLevel {
            cpu_svn: previous.cpu_svn.map(|svn| svn.saturating_add(1)),
            date: tcb_date.min(LATEST),
            ..previous.clone()
        };
        // Intel moves an up-to-date level's date to each quarterly update, so the demoted level is a quarter older.
        previous.date = previous
            .date
            .max(newest.date.saturating_sub(91 * 24 * 3_600));
        if previous.status != TcbStatus::Revoked {
            previous.status = TcbStatus::OutOfDate;
            previous.advisories = advisories(TcbStatus::OutOfDate);
        }
        self.tcb_info.levels.insert(0, newest);
    }
}

fn tcb_info(platform: &PlatformSpec, window: Window) -> TcbInfo {
    let [new, old, oldest] = DATES;
    let level = |back: u8, date, status, advisories| TcbLevel {
        cpu_svn: older(platform.cpu_svn, back),
        pce_svn: platform.pce_svn.saturating_sub(u16::from(back)),
        tdx_svn: tdx_svn(2u8.saturating_sub(back)),
        date,
        status,
        advisories,
    };
    let module = |version, levels: [(u8, u64, TcbStatus); 2]| ModuleIdentity {
        version,
        mr_signer: [0; 48],
        attributes: 0,
        levels: levels
            .map(|(isv_svn, date, status)| ModuleLevel {
                isv_svn,
                date,
                status,
                advisories: advisories(status),
            })
            .into(),
    };
    TcbInfo {
        window,
        fmspc: platform.fmspc,
        pce_id: platform.pce_id,
        evaluation_number: EVALUATION_NUMBER,
        mr_signer_seam: [0; 48],
        modules: vec![
            module(
                3,
                [
                    (5, new, TcbStatus::UpToDate),
                    (3, old, TcbStatus::OutOfDate),
                ],
            ),
            module(
                1,
                [
                    (5, new, TcbStatus::UpToDate),
                    (3, old, TcbStatus::OutOfDate),
                ],
            ),
        ],
        levels: vec![
            level(0, new, TcbStatus::UpToDate, Vec::new()),
            level(
                1,
                old,
                TcbStatus::OutOfDate,
                advisories(TcbStatus::OutOfDate),
            ),
            level(
                2,
                oldest,
                TcbStatus::OutOfDate,
                advisories(TcbStatus::OutOfDate),
            ),
        ],
        signer: Certificate::TcbSigner,
    }
}

fn qe_identity(platform: &PlatformSpec, window: Window) -> QeIdentity {
    let [new, old, _] = DATES;
    let level = |back, date, status| QeLevel {
        isv_svn: platform.qe_isv_svn.saturating_sub(back),
        date,
        status,
        advisories: advisories(status),
    };
    QeIdentity {
        window,
        evaluation_number: EVALUATION_NUMBER,
        mr_signer: qe_signer(),
        isv_prod_id: 2,
        levels: vec![
            level(0, new, TcbStatus::UpToDate),
            level(2, old, TcbStatus::OutOfDate),
        ],
        signer: Certificate::TcbSigner,
    }
}

/// TDX component SVNs with this microcode SVN. The module SVN is 5, and is checked against the module identity instead.
fn tdx_svn(microcode: u8) -> [u8; 16] {
    let mut svn = [0; 16];
    let [module, _, third, ..] = &mut svn;
    (*module, *third) = (5, microcode);
    svn
}

/// Lowers every SVN by `back`.
fn older(svn: [u8; 16], back: u8) -> [u8; 16] {
    svn.map(|svn| svn.saturating_sub(back))
}

/// Made-up advisory ids that cannot be mistaken for Intel's.
pub(super) fn advisories(status: TcbStatus) -> Vec<String> {
    match status {
        TcbStatus::UpToDate => Vec::new(),
        TcbStatus::SwHardeningNeeded
        | TcbStatus::ConfigurationNeeded
        | TcbStatus::ConfigurationAndSwHardeningNeeded
        | TcbStatus::OutOfDate
        | TcbStatus::OutOfDateConfigurationNeeded
        | TcbStatus::Revoked => vec!["SIMULATED-SA-00001".to_owned()],
    }
}

/// Signed collateral, as a provisioning certification service (PCS) serves it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collateral {
    /// PEM, PCK CA then root.
    pub pck_crl_issuer_chain: String,
    /// DER.
    pub root_ca_crl: Vec<u8>,
    /// DER.
    pub pck_crl: Vec<u8>,
    /// PEM, the signer first, the root last.
    pub tcb_info_issuer_chain: String,
    /// The JSON object as it was signed.
    pub tcb_info: String,
    /// r ‖ s
    pub tcb_info_signature: [u8; 64],
    /// PEM, the signer first, the root last.
    pub qe_identity_issuer_chain: String,
    /// The JSON object as it was signed.
    pub qe_identity: String,
    /// r ‖ s
    pub qe_identity_signature: [u8; 64],
}

impl Collateral {
    /// The JSON form of dcap-qvl's `QuoteCollateralV3`. It has no PCK chain, because each quote contains one.
    pub fn to_json(&self) -> String {
        signed_text::collateral(self)
    }

    /// The signed TCB info as a PCS response body.
    pub fn tcb_info_body(&self) -> String {
        envelope("tcbInfo", &self.tcb_info, &self.tcb_info_signature)
    }

    /// The signed QE identity as a PCS response body.
    pub fn qe_identity_body(&self) -> String {
        envelope(
            "enclaveIdentity",
            &self.qe_identity,
            &self.qe_identity_signature,
        )
    }
}

/// Wraps signed JSON and its signature without changing the signed bytes.
fn envelope(name: &str, text: &str, signature: &[u8; 64]) -> String {
    format!(
        r#"{{"{name}":{text},"signature":"{}"}}"#,
        hex::encode(signature)
    )
}

impl Hardware {
    /// Signs the collateral that `spec` describes.
    ///
    /// # Errors
    /// Fails if a CRL's validity period ends before it begins.
    pub fn collateral(&self, spec: &CollateralSpec) -> Result<Collateral, rcgen::Error> {
        let text = |text: String, signer| {
            let signature = sign(self.key(signer), text.as_bytes());
            (text, signature, self.chain_pem(signer))
        };
        let mut tcb_info = text(signed_text::tcb_info(&spec.tcb_info), spec.tcb_info.signer);
        let mut qe_identity = text(
            signed_text::qe_identity(&spec.qe_identity),
            spec.qe_identity.signer,
        );
        if spec.texts_swapped {
            std::mem::swap(&mut tcb_info, &mut qe_identity);
        }
        let mut root_ca_crl = self.crl(&spec.root_crl, Certificate::Root)?;
        let mut pck_crl = self.crl(&spec.pck_crl, Certificate::PckCa)?;
        if spec.crls_swapped {
            std::mem::swap(&mut root_ca_crl, &mut pck_crl);
        }
        Ok(Collateral {
            pck_crl_issuer_chain: self.chain_pem(Certificate::PckCa),
            root_ca_crl,
            pck_crl,
            tcb_info_issuer_chain: tcb_info.2,
            tcb_info: tcb_info.0,
            tcb_info_signature: tcb_info.1,
            qe_identity_issuer_chain: qe_identity.2,
            qe_identity: qe_identity.0,
            qe_identity_signature: qe_identity.1,
        })
    }

    fn crl(&self, crl: &Crl, owner: Certificate) -> Result<Vec<u8>, rcgen::Error> {
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        let at = |unix| epoch + Duration::from_secs(unix);
        let params = CertificateRevocationListParams {
            this_update: at(crl.window.issued),
            next_update: at(crl.window.until),
            crl_number: SerialNumber::from(crl.number),
            issuing_distribution_point: None,
            revoked_certs: crl
                .revoked
                .iter()
                .map(|which| RevokedCertParams {
                    serial_number: SerialNumber::from(which.serial()),
                    revocation_time: at(crl.window.issued),
                    reason_code: None,
                    invalidity_date: None,
                })
                .collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let key = match crl.signer {
            CrlSigner::Owner => self.key(owner),
            CrlSigner::Foreign => &self.foreign,
        };
        Ok(params.signed_by(&self.issuer(owner, key))?.der().to_vec())
    }
}
