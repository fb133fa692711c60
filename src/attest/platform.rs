//! Platform verification: whether genuine hardware signed a quote, and in what state it is. No policy applies here.
//!
//! `Verifier` is the only way into the TDX verification code. It returns the plain data below.

mod tcb;
mod tdx;
mod trust_root;

pub(crate) use tcb::{Outdated, grace_end};
pub(crate) use tdx::Verifier;
pub use trust_root::{INTEL_ROOT, RootClass, TrustRoot, TrustRoots};

use serde::Serialize;

/// The fields of a quote that describe the guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) mr_signer_seam: [u8; 48],
    pub(crate) td_attributes: [u8; 8],
    pub(crate) xfam: [u8; 8],
    pub(crate) mr_td: [u8; 48],
    pub(crate) mr_config_id: [u8; 48],
    pub(crate) rtmr: [[u8; 48]; 4],
    pub(crate) report_data: [u8; 64],
}

/// The claims of a quote whose signatures are valid.
pub(crate) struct Attested {
    pub(crate) td: Report,
    pub(crate) platform: Platform,
    pub(crate) ppid_hash: [u8; 32],
    pub(crate) outdated: Vec<Outdated>,
    /// The name and status of each component that is not UpToDate, which the overall status may hide.
    pub(crate) degraded: Vec<(&'static str, String)>,
    pub(crate) is_out_of_date: bool,
    pub(crate) may_have_grace: bool,
}

/// The state of a platform whose signatures are valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Platform {
    /// Intel's name for the TCB status.
    pub tcb_status: String,
    /// Known weaknesses of this platform, `INTEL-SA-…`.
    pub advisories: Vec<String>,
    /// Date of the matched TCB level, unix seconds.
    pub tcb_date: u64,
    /// Lower of TCB info's and QE identity's `tcbEvaluationDataNumber`.
    pub evaluation_number: u32,
    /// Family of the processor, hex.
    pub fmspc: String,
    /// SHA-256 of the PPID, hex: names the processor without telling its id.
    pub ppid_hash: String,
    /// SHA-384 of the root's public key, hex.
    pub root_key_id: String,
    /// dynamicPlatform, cachedKeys, smtEnabled of the PCK certificate.
    #[serde(serialize_with = "by_name")]
    pub flags: [Option<bool>; 3],
    /// End of the shortest validity among collateral and certificates, unix seconds.
    pub collateral_until: u64,
}

fn by_name<S: serde::Serializer>(flags: &[Option<bool>; 3], to: S) -> Result<S::Ok, S::Error> {
    let [dynamic_platform, cached_keys, smt_enabled] = flags;
    let names = [
        ("dynamic_platform", dynamic_platform),
        ("cached_keys", cached_keys),
        ("smt_enabled", smt_enabled),
    ];
    to.collect_map(names)
}
