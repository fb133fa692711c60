//! Each fault that the simulator supports, in a correctly signed guest, against a policy that the fault-free guest
//! passes. Each is refused for its own reason, except for two harmless ones that pass and are shown ([`Row::Shown`]):
//! PCK certificate flags that real hosts have, and a compose hash that an application appends to the log.

use dstack_simulator::hardware::Fault;
use dstack_simulator::{Guest, GuestEvidence, Traits, World, WorldSpec};
use std::sync::Arc;
use synod_attest::{
    Class, Endorsements, Evidence, Expected, Outcome, Own, PlatformFault, Policy, Reason, Verdict,
    appraise,
};

const NOW: u64 = 1_771_500_000;
const ASKED: [u8; 64] = [0x5a; 64];

/// How a fault comes out.
enum Row {
    /// By what dcap-qvl verifies, in these words.
    Platform(PlatformFault, &'static str),
    /// By a comparison of ours, of this name; what was found has these words in it.
    Check(&'static str, &'static str),
    /// By the event log, in these words.
    Log(&'static str),
    /// Its root does not count.
    Root,
    /// Not refused, and shown.
    Shown(&'static str),
}

/// No arm for all the others: a fault without a row does not compile.
fn row(fault: Fault) -> Row {
    use PlatformFault::{
        Attributes, QuotingEnclave, RevocationList, Revoked, SignedCollateral, Tcb, Validity,
    };
    match fault {
        Fault::RevokedRoot | Fault::RevokedPckCa => Row::Platform(Revoked, "evoked"),
        Fault::RevokedPck | Fault::RevokedTcbSigner => Row::Platform(Revoked, "evoked"),
        Fault::ExpiredCollateral => Row::Platform(Validity, "TCBInfo expired"),
        Fault::FutureCollateral => Row::Platform(Validity, "in the future"),
        Fault::ExpiredCrl | Fault::ExpiredRootCrl => {
            Row::Platform(Validity, "a revocation list expired on 2026-")
        }
        Fault::ForeignCrl | Fault::ForeignRootCrl => Row::Platform(RevocationList, "CrlSignature"),
        Fault::SwappedCrls => Row::Platform(RevocationList, "CrlSignatureForPublicKey"),
        Fault::TcbInfoSignedByPck => Row::Platform(SignedCollateral, "directly by the root"),
        Fault::TcbInfoSignedByPckCa => Row::Platform(SignedCollateral, "CaUsedAsEndEntity"),
        Fault::TcbInfoSignedByRoot => Row::Platform(SignedCollateral, "CaUsedAsEndEntity"),
        Fault::QeIdentitySignedByPck => Row::Platform(SignedCollateral, "directly by the root"),
        Fault::SwappedJson => Row::Platform(SignedCollateral, "decode"),
        Fault::FmspcMismatch => Row::Platform(Tcb, "Fmspc mismatch"),
        Fault::RevokedTcb => Row::Platform(Tcb, "Revoked"),
        Fault::BelowEveryLevel => Row::Platform(Tcb, "No matching TCB level"),
        Fault::QeBelowEveryLevel => Row::Platform(Tcb, "QE ISVSVN"),
        Fault::ModuleBelowMinimum => Row::Platform(Tcb, "below minimum"),
        Fault::UnknownModule => Row::Platform(Tcb, "TDX module"),
        Fault::ForeignModule => Row::Platform(Tcb, "MRSIGNER"),
        Fault::OutOfDate | Fault::QeOutOfDate => Row::Check("TCB status", "OutOfDate"),
        Fault::ModuleOutOfDate => Row::Check("TCB status", "OutOfDate"),
        Fault::SwHardeningNeeded => Row::Check("TCB status", "SWHardeningNeeded"),
        Fault::ConfigurationNeeded => Row::Check("TCB status", "ConfigurationNeeded"),
        Fault::RelaunchAdvised => Row::Check("TCB status", "TDRelaunchAdvised"),
        Fault::OtherQeSigner => Row::Platform(QuotingEnclave, "MRSIGNER"),
        Fault::DebugQe => Row::Platform(QuotingEnclave, "Debug mode is enabled"),
        Fault::PckFlags => Row::Shown("dynamic platform yes, cached keys yes, SMT yes"),
        Fault::DebugTd => Row::Platform(Attributes, "Debug"),
        Fault::ProfiledTd => Row::Platform(Attributes, "profiling"),
        Fault::NoSeptVeDisable => Row::Platform(Attributes, "SEPT_VE_DISABLE"),
        Fault::MigratableTd => Row::Platform(Attributes, "migration"),
        Fault::ServiceTd => Row::Platform(Attributes, "service TD"),
        Fault::UnknownXfam => Row::Check("XFAM", "0x100000602e7"),
        Fault::XfamWithoutSse => Row::Check("XFAM", "0x602e4"),
        Fault::WrongReportData => Row::Check("report data", "a5a5"),
        Fault::ZeroReportData => Row::Check("report data", "0000"),
        Fault::OtherFirmware => Row::Check("image", "MRTD ad49a540"),
        Fault::OtherMrConfigId => Row::Check("MRCONFIGID", "01"),
        Fault::ZeroMrConfigId => Row::Check("MRCONFIGID", "zeros: not set at launch"),
        Fault::OtherRtmr3 => Row::Check("RTMR3", "56d4b2a5"),
        Fault::AppendedComposeHash => Row::Shown("\n10 runtime events"),
        Fault::SecondComposeHash => Row::Log("\"compose-hash\" must occur exactly once"),
        Fault::OtherEventDigest => Row::Log("(\"compose-hash\") has the wrong digest"),
        Fault::MissingSystemReady => Row::Log("occurs 0 times"),
        Fault::SecondSystemReady => Row::Log("occurs 2 times"),
        Fault::OtherEventType => Row::Log("event type"),
        Fault::ColonInEventName => Row::Log("without colon"),
        Fault::ForeignRoot => Row::Root,
    }
}

struct Shown {
    evidence: GuestEvidence,
    collateral: Endorsements,
    root: [u8; 32],
}

/// What a guest of this world answers, and the maker of its hardware.
fn shown(fault: Option<Fault>) -> Shown {
    let spec = WorldSpec {
        fault,
        ..WorldSpec::new([7; 32])
    };
    let world = Arc::new(World::build(spec).unwrap());
    let guest = Guest::boot(world.clone(), &[9; 32], Traits::default());
    Shown {
        evidence: guest.evidence(&ASKED),
        collateral: Endorsements::parse(&world.collateral(NOW)).unwrap(),
        root: world.root_certificate_sha256(),
    }
}

impl Shown {
    fn evidence(&self) -> Evidence<'_> {
        Evidence {
            quote: &self.evidence.quote,
            event_log: &self.evidence.event_log,
            compose: Some(&self.evidence.compose),
            vm_config: Some(&self.evidence.vm_config),
            statement: None,
            key_chain: None,
        }
    }

    fn judged(&self, policy: &Policy) -> Verdict {
        let expected = Expected {
            report_data: Some(ASKED),
            nonce_time: Some(NOW),
            ..Expected::default()
        };
        appraise(
            &self.evidence(),
            Some(&self.collateral),
            &expected,
            policy,
            &policy.trust_roots(),
            NOW,
        )
    }
}

/// What allows the guest without a fault, as a node that is the same allows it.
fn policy(good: &Shown) -> Policy {
    let policy = Policy {
        insecure_simulator_root: Some(good.root),
        same_as_own: true,
        ..Policy::default()
    };
    policy.with_own(&Own::of(&good.evidence()).unwrap())
}

#[test]
fn a_guest_without_a_fault_is_simulated() {
    let good = shown(None);
    let verdict = good.judged(&policy(&good));
    assert_eq!(*verdict.class(), Class::Simulated, "{verdict}");
}

#[test]
fn each_correctly_signed_fault_is_refused_for_its_own_reason() {
    let policy = policy(&shown(None));
    let mut wrong = Vec::new();
    for fault in Fault::ALL {
        let verdict = shown(Some(fault)).judged(&policy);
        if let Err(why) = check(&row(fault), &verdict) {
            wrong.push(format!("{fault}: {why}: {verdict}"));
        }
        let refused = !verdict.is_admissible();
        assert_eq!(refused, fault.must_be_refused(), "{fault}: {verdict}");
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn check(row: &Row, verdict: &Verdict) -> Result<(), String> {
    let has = |found: &str, words: &str| match found.contains(words) {
        true => Ok(()),
        false => Err(format!("expected {words:?}, found {found:?}")),
    };
    match (row, verdict.class()) {
        (Row::Platform(what, words), Class::Refused(Reason::Platform { what: is, found })) => {
            match what == is {
                true => has(found, words),
                false => Err(format!("expected {what:?}, found {is:?}")),
            }
        }
        (Row::Check(name, words), Class::Refused(Reason::Check(is))) => {
            has(is, name)?;
            let failed = verdict.checks().iter().find(|it| it.name == *is);
            has(&failed.ok_or("the comparison is not listed")?.found, words)
        }
        (Row::Log(words), Class::Refused(Reason::Log(found))) => has(&found.to_string(), words),
        (Row::Root, Class::Refused(Reason::SimulatorNotAllowed)) => Ok(()),
        (Row::Shown(words), Class::Simulated) => {
            let open = verdict.checks().iter().map(|it| it.found.as_str());
            has(&open.collect::<Vec<_>>().join("\n"), words)
        }
        _ => Err("expected another kind of verdict".to_owned()),
    }
}

#[test]
fn omitted_digest_is_recomputed_and_checked_against_rtmr3() {
    // the same fault in a log that gives no digests: name and payload are believed until RTMR3 is another
    let mut shown = shown(Some(Fault::OtherEventDigest));
    let mut lines: Vec<serde_json::Value> =
        serde_json::from_str(&shown.evidence.event_log).unwrap();
    for line in lines.iter_mut().filter(|it| it["imr"] == 3) {
        line["digest"] = "".into();
    }
    shown.evidence.event_log = serde_json::to_string(&lines).unwrap();
    let verdict = shown.judged(&policy(&self::shown(None)));
    assert_eq!(
        *verdict.class(),
        Class::Refused(Reason::Check("RTMR3")),
        "{verdict}"
    );
}

#[test]
fn appended_event_does_not_change_the_guests_identity() {
    let (good, appended) = (shown(None), shown(Some(Fault::AppendedComposeHash)));
    let policy = policy(&good);
    let lines = |shown: &Shown| {
        let verdict = shown.judged(&policy);
        let mine = verdict.checks().iter().filter(|it| it.part == "guest");
        let mine = mine.filter(|it| {
            !matches!(it.name, "RTMR3" | "event log") && it.outcome == Outcome::Passed
        });
        mine.map(|it| (it.name, it.found.clone()))
            .collect::<Vec<_>>()
    };
    assert!(!lines(&good).is_empty());
    assert_eq!(lines(&good), lines(&appended));
    let own = [&good, &appended].map(|it| Own::of(&it.evidence()).unwrap());
    assert_eq!(own[0], own[1]);
}
