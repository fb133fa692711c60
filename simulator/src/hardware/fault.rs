//! Named defects that can be injected into correctly signed evidence.
//!
//! Each fault has a description, a name and the one part that it changes before signing. A strict verifier must reject
//! all but two of them. Corrupted signatures are not covered, because no hardware vendor would produce them.

use super::collateral::advisories;
use super::{
    Certificate, CollateralSpec, CrlSigner, ISSUED_EVERY_S, PlatformSpec, QuoteForm, TcbStatus,
    TdReport, VALID_S, Window,
};
use crate::events::{self, Event};
use sha2::{Digest, Sha256, Sha384};
use std::{fmt, str::FromStr};

/// The part that a fault changes, and how.
#[derive(Clone, Copy)]
pub enum Part {
    /// The processor, before its certificate is issued.
    Platform(fn(&mut PlatformSpec)),
    /// Collateral, before it is signed.
    Collateral(fn(&mut CollateralSpec)),
    /// The format and contents of a quote, before it is signed.
    Quote(fn(&mut QuoteForm, &mut TdReport)),
    /// The event log, before the guest boots. RTMR3 is computed from the changed log.
    Log(fn(&mut Vec<Event>)),
    /// Everything is signed under a root derived from another seed.
    Root,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Platform(_) => "platform",
            Self::Collateral(_) => "collateral",
            Self::Quote(_) => "quote",
            Self::Log(_) => "event log",
            Self::Root => "root",
        })
    }
}

/// No fault has this name.
#[derive(Debug, thiserror::Error)]
#[error("unknown fault {found:?}; use one of {list}", list = names())]
pub struct UnknownFault {
    found: String,
}

fn names() -> String {
    Fault::ALL.map(Fault::name).join(", ")
}

macro_rules! faults {
    ($(#[doc = $text:literal] $variant:ident $name:literal $part:expr;)+) => {
        /// A defect in correctly signed evidence.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault {
            $(#[doc = $text] $variant,)+
        }

        impl Fault {
            /// Every fault.
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];

            /// The name in options and settings files.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// A one-sentence description.
            pub fn about(self) -> &'static str {
                match self {
                    $(Self::$variant => $text.trim_ascii(),)+
                }
            }

            /// The part that it changes.
            pub fn part(self) -> Part {
                match self {
                    $(Self::$variant => $part,)+
                }
            }
        }
    };
}

faults! {
    /// The root CRL lists the root.
    RevokedRoot "revoked-root" Part::Collateral(|c| c.root_crl.revoked.push(Certificate::Root));
    /// The root CRL lists the PCK CA.
    RevokedPckCa "revoked-pck-ca" Part::Collateral(|c| c.root_crl.revoked.push(Certificate::PckCa));
    /// The PCK CRL lists the PCK certificate.
    RevokedPck "revoked-pck" Part::Collateral(|c| c.pck_crl.revoked.push(Certificate::Pck));
    /// The root CRL lists the TCB signer.
    RevokedTcbSigner "revoked-tcb-signer"
        Part::Collateral(|c| c.root_crl.revoked.push(Certificate::TcbSigner));
    /// TCB info and QE identity have expired.
    ExpiredCollateral "expired-collateral" Part::Collateral(|c| texts_in(c, earlier));
    /// TCB info and QE identity are not yet valid.
    FutureCollateral "future-collateral" Part::Collateral(|c| texts_in(c, later));
    /// The PCK CRL has expired.
    ExpiredCrl "expired-crl" Part::Collateral(|c| c.pck_crl.window = earlier(c.pck_crl.window));
    /// The root CRL has expired.
    ExpiredRootCrl "expired-root-crl"
        Part::Collateral(|c| c.root_crl.window = earlier(c.root_crl.window));
    /// The PCK CRL is signed by another key.
    ForeignCrl "foreign-crl" Part::Collateral(|c| c.pck_crl.signer = CrlSigner::Foreign);
    /// The root CRL is signed by another key.
    ForeignRootCrl "foreign-root-crl" Part::Collateral(|c| c.root_crl.signer = CrlSigner::Foreign);
    /// The two CRLs are swapped.
    SwappedCrls "swapped-crls" Part::Collateral(|c| c.crls_swapped = true);
    /// The PCK key signs TCB info.
    TcbInfoSignedByPck "tcb-info-signed-by-pck"
        Part::Collateral(|c| c.tcb_info.signer = Certificate::Pck);
    /// The PCK CA signs TCB info.
    TcbInfoSignedByPckCa "tcb-info-signed-by-pck-ca"
        Part::Collateral(|c| c.tcb_info.signer = Certificate::PckCa);
    /// The root signs TCB info.
    TcbInfoSignedByRoot "tcb-info-signed-by-root"
        Part::Collateral(|c| c.tcb_info.signer = Certificate::Root);
    /// The PCK key signs QE identity.
    QeIdentitySignedByPck "qe-identity-signed-by-pck"
        Part::Collateral(|c| c.qe_identity.signer = Certificate::Pck);
    /// TCB info and QE identity are swapped.
    SwappedJson "swapped-json" Part::Collateral(|c| c.texts_swapped = true);
    /// TCB info is for another FMSPC.
    FmspcMismatch "fmspc-mismatch" Part::Collateral(|c| c.tcb_info.fmspc = [0xFF, b'S', b'I', b'M', 0, 2]);
    /// The TCB status is `Revoked`.
    RevokedTcb "revoked-tcb" Part::Collateral(|c| levels_are(c, TcbStatus::Revoked));
    /// The platform is below the newest TCB level.
    OutOfDate "out-of-date" Part::Collateral(|c| levels_ask(c, 1, 1));
    /// The platform is below every TCB level.
    BelowEveryLevel "below-every-level" Part::Collateral(|c| levels_ask(c, usize::MAX, 9));
    /// The TCB status is `SWHardeningNeeded`.
    SwHardeningNeeded "sw-hardening-needed"
        Part::Collateral(|c| levels_are(c, TcbStatus::SwHardeningNeeded));
    /// The TCB status is `ConfigurationNeeded`.
    ConfigurationNeeded "configuration-needed"
        Part::Collateral(|c| levels_are(c, TcbStatus::ConfigurationNeeded));
    /// The quoting enclave is below its newest level.
    QeOutOfDate "qe-out-of-date" Part::Collateral(|c| qe_levels_ask(c, 1, 1));
    /// The quoting enclave is below every level.
    QeBelowEveryLevel "qe-below-every-level" Part::Collateral(|c| qe_levels_ask(c, usize::MAX, 9));
    /// QE identity names another MRSIGNER.
    OtherQeSigner "other-qe-signer" Part::Collateral(|c| c.qe_identity.mr_signer = [0x66; 32]);
    /// The quoting enclave runs in debug mode.
    DebugQe "debug-qe" Part::Platform(|p| p.qe_attributes = with_bit(p.qe_attributes, 1));
    /// `dynamicPlatform`, `cachedKeys` and `smtEnabled` are set, as on real hosts. Harmless.
    PckFlags "pck-flags" Part::Platform(|p| p.flags = [true; 3]);
    /// The TD runs in debug mode.
    DebugTd "debug-td" Part::Quote(|_, report| report.td_attributes |= 1);
    /// The host may profile the TD.
    ProfiledTd "profiled-td" Part::Quote(|_, report| report.td_attributes |= 1 << 4);
    /// `SEPT_VE_DISABLE` is not set.
    NoSeptVeDisable "no-sept-ve-disable" Part::Quote(|_, report| report.td_attributes &= !(1 << 28));
    /// The TD is migratable.
    MigratableTd "migratable-td" Part::Quote(|_, report| report.td_attributes |= 1 << 29);
    /// A service TD is bound to the TD (TDX 1.5 quote).
    ServiceTd "service-td" Part::Quote(|form, report| {
        *form = QuoteForm::V5Td15;
        report.mr_service_td = [0x5E; 48];
    });
    /// XFAM has an unknown bit set.
    UnknownXfam "unknown-xfam" Part::Quote(|_, report| report.xfam |= 1 << 40);
    /// XFAM lacks x87 and SSE.
    XfamWithoutSse "xfam-without-sse" Part::Quote(|_, report| report.xfam &= !3);
    /// The TDX module is below every level.
    ModuleBelowMinimum "module-below-minimum" Part::Quote(|_, report| module(report, 1, 1));
    /// The TDX module is below its newest level.
    ModuleOutOfDate "module-out-of-date" Part::Quote(|_, report| module(report, 3, 1));
    /// TCB info does not list the TDX module's version.
    UnknownModule "unknown-module" Part::Quote(|_, report| module(report, 5, 9));
    /// The TDX module's signer is not Intel.
    ForeignModule "foreign-module" Part::Quote(|_, report| report.mr_signer_seam = [0x66; 48]);
    /// The TD was launched on an outdated module, since updated (TDX 1.5 quote).
    RelaunchAdvised "relaunch-advised" Part::Quote(|form, report| {
        *form = QuoteForm::V5Td15;
        module(report, 3, 1);
    });
    /// The report data differs from the request.
    WrongReportData "wrong-report-data" Part::Quote(|_, report| {
        for byte in &mut report.report_data {
            *byte ^= 0xFF;
        }
    });
    /// The report data is zero.
    ZeroReportData "zero-report-data" Part::Quote(|_, report| report.report_data = [0; 64]);
    /// MRTD is that of another firmware.
    OtherFirmware "other-firmware"
        Part::Quote(|_, report| report.mr_td = Sha384::digest(b"dstack-simulator: other firmware").into());
    /// MRCONFIGID binds another compose hash.
    OtherMrConfigId "other-mr-config-id"
        Part::Quote(|_, report| report.mr_config_id = super::mr_config_id(&other_compose()));
    /// MRCONFIGID is zero, as with older images.
    ZeroMrConfigId "zero-mr-config-id" Part::Quote(|_, report| report.mr_config_id = [0; 48]);
    /// RTMR3 has an event that the log lacks.
    OtherRtmr3 "other-rtmr3" Part::Quote(|_, report| report.rtmr[3] = Sha384::digest(report.rtmr[3]).into());
    /// A second `compose-hash` follows `system-ready`. Harmless.
    AppendedComposeHash "appended-compose-hash"
        Part::Log(|log| log.push(events::runtime("compose-hash", &other_compose())));
    /// A second `compose-hash` precedes `system-ready`.
    SecondComposeHash "second-compose-hash" Part::Log(|log| {
        let at = position(log, "compose-hash") + 1;
        log.insert(at, events::runtime("compose-hash", &other_compose()));
    });
    /// The digest of `compose-hash` does not match its payload.
    OtherEventDigest "other-event-digest" Part::Log(|log| {
        let at = position(log, "compose-hash");
        if let Some(event) = log.get_mut(at) {
            event.digest = events::runtime("compose-hash", &other_compose()).digest;
        }
    });
    /// `system-ready` is missing.
    MissingSystemReady "missing-system-ready" Part::Log(|log| log.retain(|event| event.event != "system-ready"));
    /// `system-ready` occurs twice.
    SecondSystemReady "second-system-ready" Part::Log(|log| log.push(events::runtime("system-ready", b"")));
    /// RTMR3 has an event type that dstack does not use.
    OtherEventType "other-event-type" Part::Log(|log| {
        let at = position(log, "system-ready");
        let mut event = events::runtime("compose-hash", &other_compose());
        event.event_type = 6;
        log.insert(at, event);
    });
    /// An event name has a colon, which makes its digest ambiguous.
    ColonInEventName "colon-in-event-name" Part::Log(|log| {
        let at = position(log, "system-ready");
        log.insert(at, events::runtime("compose-hash:x", b""));
    });
    /// Everything is signed under another root than the printed one.
    ForeignRoot "foreign-root" Part::Root;
}

impl Fault {
    /// Whether a strict verifier must reject evidence with this fault. Two faults are harmless and must be accepted.
    pub fn must_be_refused(self) -> bool {
        !matches!(self, Self::PckFlags | Self::AppendedComposeHash)
    }

    /// Applies the fault if it targets the platform.
    pub fn in_platform(self, platform: &mut PlatformSpec) {
        if let Part::Platform(change) = self.part() {
            change(platform);
        }
    }

    /// Applies the fault if it targets the collateral.
    pub fn in_collateral(self, collateral: &mut CollateralSpec) {
        if let Part::Collateral(change) = self.part() {
            change(collateral);
        }
    }

    /// Applies the fault if it targets the quote.
    pub fn in_quote(self, form: &mut QuoteForm, report: &mut TdReport) {
        if let Part::Quote(change) = self.part() {
            change(form, report);
        }
    }

    /// Applies the fault if it targets the event log.
    pub fn in_log(self, log: &mut Vec<Event>) {
        if let Part::Log(change) = self.part() {
            change(log);
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Fault {
    type Err = UnknownFault;

    fn from_str(name: &str) -> Result<Self, UnknownFault> {
        Self::ALL
            .into_iter()
            .find(|fault| fault.name() == name)
            .ok_or_else(|| UnknownFault {
                found: name.chars().take(64).collect(),
            })
    }
}

fn texts_in(collateral: &mut CollateralSpec, shift: fn(Window) -> Window) {
    for window in [
        &mut collateral.tcb_info.window,
        &mut collateral.qe_identity.window,
    ] {
        *window = shift(*window);
    }
}

/// A period that ends an hour before `window` begins.
fn earlier(window: Window) -> Window {
    let until = window.issued.saturating_sub(3_600).max(1);
    Window {
        issued: until.saturating_sub(VALID_S),
        until,
    }
}

/// A period that begins two weeks after `window` does, by which time `window` is no longer served.
fn later(window: Window) -> Window {
    let issued = window.issued + 2 * ISSUED_EVERY_S;
    Window {
        issued,
        until: issued + VALID_S,
    }
}

fn levels_are(collateral: &mut CollateralSpec, status: TcbStatus) {
    for level in &mut collateral.tcb_info.levels {
        level.status = status;
        level.advisories = advisories(status);
    }
}

/// Raises the CPU SVNs that the highest `count` levels require by `more`.
fn levels_ask(collateral: &mut CollateralSpec, count: usize, more: u8) {
    for level in collateral.tcb_info.levels.iter_mut().take(count) {
        level.cpu_svn = level.cpu_svn.map(|svn| svn.saturating_add(more));
    }
}

fn qe_levels_ask(collateral: &mut CollateralSpec, count: usize, more: u16) {
    for level in collateral.qe_identity.levels.iter_mut().take(count) {
        level.isv_svn = level.isv_svn.saturating_add(more);
    }
}

/// Sets the TDX module's SVN and version at launch. The current values in `tee_tcb_svn2` stay unchanged.
fn module(report: &mut TdReport, isv_svn: u8, version: u8) {
    let [svn, number, ..] = &mut report.tee_tcb_svn;
    (*svn, *number) = (isv_svn, version);
}

fn with_bit(mut attributes: [u8; 16], bit: u8) -> [u8; 16] {
    let [first, ..] = &mut attributes;
    *first |= 1 << bit;
    attributes
}

fn other_compose() -> [u8; 32] {
    Sha256::digest(b"dstack-simulator: a compose text that nobody reviewed").into()
}

/// The index of the first event with this name, or the log's length if there is none.
fn position(log: &[Event], name: &str) -> usize {
    log.iter()
        .position(|event| event.event == name)
        .unwrap_or(log.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hardware::Hardware;
    use std::collections::BTreeSet;

    const NOW: u64 = 1_771_500_000;

    /// The collateral, quote, event log and PCK chain, as bytes.
    fn made(fault: Option<Fault>) -> Vec<Vec<u8>> {
        let mut platform = PlatformSpec::default();
        let mut form = QuoteForm::V4;
        let mut report = TdReport {
            report_data: [0x42; 64],
            mr_config_id: [1; 48],
            ..TdReport::default()
        };
        let mut log = vec![
            events::runtime("compose-hash", &[1; 32]),
            events::runtime("system-ready", b""),
        ];
        if let Some(fault) = fault {
            fault.in_platform(&mut platform);
            fault.in_quote(&mut form, &mut report);
            fault.in_log(&mut log);
        }
        let mut collateral = CollateralSpec::of_week(&platform, NOW);
        if let Some(fault) = fault {
            fault.in_collateral(&mut collateral);
        }
        let hardware = Hardware::build(&[1; 32], platform).unwrap();
        vec![
            hardware.collateral(&collateral).unwrap().to_json().into(),
            hardware.quote(form, &report),
            serde_json::to_vec(&log).unwrap(),
            hardware.chain_pem(Certificate::Pck).into(),
        ]
    }

    #[test]
    fn each_fault_changes_its_part_and_nothing_else() {
        let good = made(None);
        assert_eq!(good, made(None), "the same again");
        let mut seen = BTreeSet::from([good.concat()]);
        for fault in Fault::ALL {
            let bad = made(Some(fault));
            let changed: Vec<bool> = good.iter().zip(&bad).map(|(a, b)| a != b).collect();
            let expected = match fault.part() {
                Part::Collateral(_) => [true, false, false, false],
                Part::Quote(_) => [false, true, false, false],
                Part::Log(_) => [false, false, true, false],
                // The quote contains the PCK chain and the QE report. No certificate contains the QE report.
                Part::Platform(_) => [false, true, false, fault == Fault::PckFlags],
                Part::Root => continue,
            };
            assert_eq!(changed, expected, "{fault}");
            assert!(seen.insert(bad.concat()), "{fault} is another fault again");
        }
    }

    #[test]
    fn fault_names_round_trip_and_unknown_names_list_the_choices() {
        for fault in Fault::ALL {
            assert_eq!(fault.name().parse::<Fault>().unwrap(), fault);
            assert!(fault.about().ends_with('.'), "{fault}");
        }
        let refused = "revoked-pkc".parse::<Fault>().unwrap_err().to_string();
        assert!(refused.contains("revoked-pck,") && refused.contains("\"revoked-pkc\""));
    }
}
