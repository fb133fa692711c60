//! The JSON documents of collateral, with Intel's field names and field order.
//!
//! Each document is serialized once. The signature covers those exact bytes, so it is never re-encoded.

use super::{Collateral, ModuleIdentity, ModuleLevel, QeIdentity, QeLevel, TcbInfo, TcbLevel};
use serde::Serialize;
use std::time::Duration;

/// The inner object of TCB info.
pub(super) fn tcb_info(info: &TcbInfo) -> String {
    text(&TcbInfoText {
        id: "TDX",
        version: 3,
        issue_date: date(info.window.issued),
        next_update: date(info.window.until),
        fmspc: hex::encode_upper(info.fmspc),
        pce_id: hex::encode_upper(info.pce_id),
        tcb_type: 0,
        tcb_evaluation_data_number: info.evaluation_number,
        tdx_module: Module::new(&info.mr_signer_seam, 0),
        tdx_module_identities: info.modules.iter().map(Identity::new).collect(),
        tcb_levels: info.levels.iter().map(level).collect(),
    })
}

/// The inner object of QE identity.
pub(super) fn qe_identity(identity: &QeIdentity) -> String {
    text(&QeIdentityText {
        id: "TD_QE",
        version: 2,
        issue_date: date(identity.window.issued),
        next_update: date(identity.window.until),
        tcb_evaluation_data_number: identity.evaluation_number,
        miscselect: "00000000",
        miscselect_mask: "FFFFFFFF",
        attributes: "11000000000000000000000000000000",
        attributes_mask: "FBFFFFFFFFFFFFFF0000000000000000",
        mrsigner: hex::encode_upper(identity.mr_signer),
        isvprodid: identity.isv_prod_id,
        tcb_levels: identity.levels.iter().map(qe_level).collect(),
    })
}

/// All collateral in one object, the format that verifiers read from a file.
pub(super) fn collateral(collateral: &Collateral) -> String {
    text(&CollateralText {
        pck_crl_issuer_chain: &collateral.pck_crl_issuer_chain,
        root_ca_crl: hex::encode(&collateral.root_ca_crl),
        pck_crl: hex::encode(&collateral.pck_crl),
        tcb_info_issuer_chain: &collateral.tcb_info_issuer_chain,
        tcb_info: &collateral.tcb_info,
        tcb_info_signature: hex::encode(collateral.tcb_info_signature),
        qe_identity_issuer_chain: &collateral.qe_identity_issuer_chain,
        qe_identity: &collateral.qe_identity,
        qe_identity_signature: hex::encode(collateral.qe_identity_signature),
    })
}

fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("texts, numbers and lists are JSON")
}

/// RFC 3339 in UTC, whole seconds.
fn date(unix: u64) -> String {
    let at = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(unix);
    format!(
        "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}Z",
        at.year(),
        u8::from(at.month()),
        at.day(),
        at.hour(),
        at.minute(),
        at.second()
    )
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TcbInfoText {
    id: &'static str,
    version: u8,
    issue_date: String,
    next_update: String,
    fmspc: String,
    pce_id: String,
    tcb_type: u8,
    tcb_evaluation_data_number: u32,
    tdx_module: Module,
    tdx_module_identities: Vec<Identity>,
    tcb_levels: Vec<Level<PlatformTcb>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Module {
    mrsigner: String,
    attributes: String,
    attributes_mask: &'static str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Identity {
    id: String,
    #[serde(flatten)]
    module: Module,
    tcb_levels: Vec<Level<IsvTcb>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Level<T> {
    tcb: T,
    tcb_date: String,
    tcb_status: &'static str,
    #[serde(rename = "advisoryIDs", skip_serializing_if = "Vec::is_empty")]
    advisory_ids: Vec<String>,
}

#[derive(Serialize)]
struct IsvTcb {
    isvsvn: u16,
}

#[derive(Serialize)]
struct PlatformTcb {
    sgxtcbcomponents: [Component; 16],
    pcesvn: u16,
    tdxtcbcomponents: [Component; 16],
}

#[derive(Serialize)]
struct Component {
    svn: u8,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct QeIdentityText {
    id: &'static str,
    version: u8,
    issue_date: String,
    next_update: String,
    tcb_evaluation_data_number: u32,
    miscselect: &'static str,
    miscselect_mask: &'static str,
    attributes: &'static str,
    attributes_mask: &'static str,
    mrsigner: String,
    isvprodid: u16,
    tcb_levels: Vec<Level<IsvTcb>>,
}

#[derive(Serialize)]
struct CollateralText<'a> {
    pck_crl_issuer_chain: &'a str,
    root_ca_crl: String,
    pck_crl: String,
    tcb_info_issuer_chain: &'a str,
    tcb_info: &'a str,
    tcb_info_signature: String,
    qe_identity_issuer_chain: &'a str,
    qe_identity: &'a str,
    qe_identity_signature: String,
}

impl Module {
    fn new(mr_signer: &[u8; 48], attributes: u64) -> Self {
        Self {
            mrsigner: hex::encode_upper(mr_signer),
            attributes: hex::encode_upper(attributes.to_le_bytes()),
            attributes_mask: "FFFFFFFFFFFFFFFF",
        }
    }
}

impl Identity {
    fn new(identity: &ModuleIdentity) -> Self {
        Self {
            id: format!("TDX_{:02X}", identity.version),
            module: Module::new(&identity.mr_signer, identity.attributes),
            tcb_levels: identity.levels.iter().map(module_level).collect(),
        }
    }
}

fn level(level: &TcbLevel) -> Level<PlatformTcb> {
    Level {
        tcb: PlatformTcb {
            sgxtcbcomponents: level.cpu_svn.map(|svn| Component { svn }),
            pcesvn: level.pce_svn,
            tdxtcbcomponents: level.tdx_svn.map(|svn| Component { svn }),
        },
        tcb_date: date(level.date),
        tcb_status: level.status.word(),
        advisory_ids: level.advisories.clone(),
    }
}

fn module_level(level: &ModuleLevel) -> Level<IsvTcb> {
    Level {
        tcb: IsvTcb {
            isvsvn: u16::from(level.isv_svn),
        },
        tcb_date: date(level.date),
        tcb_status: level.status.word(),
        advisory_ids: level.advisories.clone(),
    }
}

fn qe_level(level: &QeLevel) -> Level<IsvTcb> {
    Level {
        tcb: IsvTcb {
            isvsvn: level.isv_svn,
        },
        tcb_date: date(level.date),
        tcb_status: level.status.word(),
        advisory_ids: level.advisories.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_formatted_as_rfc_3339() {
        for (unix, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (1_771_500_000, "2026-02-19T11:20:00Z"),
            (1_709_164_799, "2024-02-28T23:59:59Z"),
            (1_709_164_800, "2024-02-29T00:00:00Z"),
        ] {
            assert_eq!(date(unix), text);
        }
    }
}
