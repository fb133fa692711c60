//! Evidence under the simulator's root. Valid evidence is SIMULATED, and each defect is refused for its own reason. The
//! simulator produces the correctly signed faults, and the tests flip bits themselves.

use crate::own;
use crate::real;

use crate::own::{Shown, guest, guest_with};
use dstack_simulator::hardware::QuoteForm;
use sha2::{Digest, Sha256};
use synod_attest::verdict::PlatformFault;
use synod_attest::{
    Class, Endorsements, Outcome, Policy, Reason, RootClass, TrustRoot, TrustRoots, verify_platform,
};

/// What a test does to one thing.
type Change<T> = fn(&mut T);

/// Where things are in a quote of version 4.
mod at {
    pub const VERSION: usize = 0;
    pub const KEY_TYPE: usize = 2;
    pub const TEE_TYPE: usize = 4;
    pub const VENDOR: usize = 12;
    pub const USER_DATA: usize = 28;
    pub const TEE_TCB_SVN: usize = 48;
    pub const MRSEAM: usize = 64;
    pub const ATTRIBUTES: usize = 168;
    pub const XFAM: usize = 176;
    pub const MRTD: usize = 184;
    pub const RTMR0: usize = 376;
    pub const RTMR3: usize = 520;
    pub const REPORT_DATA: usize = 568;
    pub const SIGNED_LENGTH: usize = 632;
    pub const SIGNATURE: usize = 636;
    pub const ATTESTATION_KEY: usize = 700;
    pub const OUTER_TYPE: usize = 764;
    pub const OUTER_LENGTH: usize = 766;
    pub const QE_REPORT: usize = 770;
    pub const QE_SIGNATURE: usize = 1154;
    pub const AUTH_LENGTH: usize = 1218;
    pub const AUTH_DATA: usize = 1220;
    pub const INNER_TYPE: usize = 1252;
    pub const INNER_LENGTH: usize = 1254;
    pub const CERTIFICATES: usize = 1258;
}

fn fault(shown: &Shown, what: &str) -> PlatformFault {
    match shown.refused(what) {
        Reason::Platform { what: fault, found } => {
            let printable = !found.is_empty() && !found.chars().any(char::is_control);
            assert!(printable && found.len() < 2_000, "{what}: {found:?}");
            fault
        }
        other => panic!("{what}: expected a refusal of the platform, found {other}"),
    }
}

#[test]
fn valid_evidence_is_simulated_in_every_quote_format() {
    for form in QuoteForm::ALL {
        let shown = guest_with(|guest| guest.form = form);
        let verdict = shown.assert_simulated(&format!("{form:?}"));
        assert_eq!(verdict.word(), "SIMULATED");
        let platform = verdict.platform().unwrap();
        assert_eq!(platform.tcb_status, "UpToDate", "{form:?}");
        assert_eq!(platform.fmspc.to_lowercase(), "ff53494d0001");
        assert_eq!(platform.evaluation_number, 20);
        assert_eq!(
            verdict.valid_until(),
            own::NOW + 1_000,
            "the registration ends first"
        );
    }
}

#[test]
fn verdict_ends_at_the_earliest_expiry() {
    const DAY: u64 = 24 * 3_600;
    let until = |change: fn(&mut Shown)| guest().show().with(change).verdict().valid_until();
    assert_eq!(
        until(|it| {
            it.expected.registered_until = None;
            it.expected.nonce_time = Some(own::NOW);
        }),
        own::NOW + DAY
    );
    assert_eq!(
        until(|it| it.expected.nonce_time = Some(own::NOW + 500 - DAY)),
        own::NOW + 500,
        "the quote is too old by then"
    );
    let far = until(|it| {
        it.expected.registered_until = Some(u64::MAX);
        it.policy.verdict_lifetime_s = u64::MAX;
        it.policy.max_age_s = u64::MAX;
    });
    let collateral = guest()
        .show()
        .verdict()
        .platform()
        .unwrap()
        .collateral_until;
    assert_eq!(far, collateral);
    assert_eq!(until(|it| it.policy.app_ids.clear()), 0, "a refusal");
}

#[test]
fn verdict_counts_unconfigured_checks_and_shows_trusted_and_found_roots() {
    let shown = guest().show();
    let count = |shown: &Shown| shown.verdict().not_configured();
    let before = count(&shown);
    let open = shown.clone().with(|it| it.expected.wallet = None);
    assert_eq!(count(&open), before + 1);
    let words = open.verdict().to_string();
    let reported = format!("no check failed, {} not configured", before + 1);
    assert!(words.contains(&reported), "{words}");

    let root = hex::encode(simulator(&shown).certificate_sha256);
    let foreign = shown.with(|it| it.roots = TrustRoots::production());
    let words = foreign.verdict().to_string();
    let values = [&hex::encode(synod_attest::INTEL_ROOT), &root];
    assert!(values.iter().all(|value| words.contains(*value)), "{words}");
}

#[test]
fn patched_quote_signed_over_zeros_is_reported_as_a_simulator_replay() {
    let zeroed = guest_with(|guest| guest.signed = Box::new(|it| it.report_data = [0; 64]));
    let hardware = TrustRoot {
        class: RootClass::Hardware,
        ..simulator(&zeroed)
    };
    let patched = |shown: &Shown| {
        shown.clone().with(|it| {
            let Shown {
                document, expected, ..
            } = it;
            let place = at::REPORT_DATA..at::SIGNED_LENGTH;
            document.quote[place].copy_from_slice(&expected.report_data.unwrap());
        })
    };
    let replayed = patched(
        &zeroed
            .clone()
            .with(|it| it.roots = TrustRoots::for_tests(vec![hardware])),
    );
    assert_eq!(replayed.refused("replayed"), Reason::DstackFixture);
    // of a simulator, whose key everybody may have, it is a broken signature like any other
    let what = fault(&patched(&zeroed), "a simulator's");
    assert_eq!(what, PlatformFault::QuoteSignature);
    // and so is one that was signed over anything but zeros
    let changed = guest().show().flipped(at::REPORT_DATA, 0);
    let changed = changed.with(|it| it.roots = TrustRoots::for_tests(vec![hardware]));
    assert_eq!(fault(&changed, "changed"), PlatformFault::QuoteSignature);
}

#[test]
fn recorded_evidence_of_another_generator_is_simulated_by_its_root_only() {
    let test = "recorded_evidence_of_another_generator_is_simulated_by_its_root_only";
    let (Some(quote), Some(root)) = (
        real::quote(test, "own-root/quote-v4.bin"),
        real::bytes(test, "own-root/root-ca.der"),
    ) else {
        return;
    };
    let collateral = real::collateral(test, "own-root/collateral.json").unwrap();
    let root: [u8; 32] = Sha256::digest(root).into();
    let judge = |roots: TrustRoots, now| {
        verify_platform(&quote, Some(&collateral), &Policy::default(), &roots, now)
    };
    let named = || TrustRoots::with_simulator(root);
    for now in [1_771_413_600, 1_771_500_000, 1_774_005_598] {
        let judged = judge(named(), now);
        assert_eq!(
            (judged.reason, judged.class),
            (None, Some(RootClass::Simulator)),
            "{now}"
        );
        let platform = judged.platform.unwrap();
        assert_eq!(platform.tcb_status, "UpToDate");
        assert_eq!(platform.flags, [Some(false); 3]);
    }
    for now in [1_771_413_599, 1_774_005_600] {
        assert!(judge(named(), now).reason.is_some(), "{now}");
    }
    for roots in [
        TrustRoots::production(),
        TrustRoots::with_simulator([1; 32]),
    ] {
        let reason = judge(roots, own::NOW).reason;
        let unknown = [Reason::UnknownRoot, Reason::SimulatorNotAllowed].map(Some);
        assert!(unknown.contains(&reason), "{reason:?}");
    }
}

/// The one root that is no hardware maker's.
fn simulator(shown: &Shown) -> TrustRoot {
    let of_class = |it: &&TrustRoot| it.class == RootClass::Simulator;
    *shown.roots.iter().find(of_class).unwrap()
}

#[test]
fn each_generators_evidence_is_refused_under_the_others_root() {
    let own = guest().show();
    own.assert_simulated("own evidence, own root");
    let production = own.clone().with(|it| it.roots = TrustRoots::production());
    assert_eq!(
        production.refused("own evidence"),
        Reason::SimulatorNotAllowed
    );
    let other = guest_with(|guest| guest.seed = [8; 32]).with(|it| it.roots = own.roots.clone());
    assert_eq!(
        other.refused("another simulator's"),
        Reason::SimulatorNotAllowed
    );

    let test = "each_generators_evidence_is_refused_under_the_others_root";
    let Some(quote) = real::quote(test, real::A) else {
        return;
    };
    let collateral = real::collateral(test, real::B0C06F_2025.0);
    let judge = |roots: &TrustRoots| {
        let (policy, now) = (Policy::default(), real::B0C06F_2025.1);
        verify_platform(&quote, collateral.as_ref(), &policy, roots, now)
    };
    assert_eq!(judge(&TrustRoots::production()).reason, None);
    let only_own = TrustRoots::for_tests(vec![simulator(&own)]);
    let judged = judge(&only_own);
    assert_eq!(
        (judged.reason, judged.class),
        (Some(Reason::UnknownRoot), None)
    );
    // and collateral of one maker vouches for no processor of the other
    let mixed = own.with(|it| it.endorsements = collateral.clone());
    let what = fault(&mixed, "Intel's collateral");
    assert_eq!(what, PlatformFault::RevocationList);
}

#[test]
fn simulated_and_verified_are_one_code_path() {
    let simulated = guest().show();
    let as_hardware = TrustRoot {
        class: RootClass::Hardware,
        ..simulator(&simulated)
    };
    let hardware = simulated
        .clone()
        .with(|it| it.roots = TrustRoots::for_tests(vec![as_hardware]));
    let (simulated, verified) = (simulated.verdict(), hardware.verdict());
    assert_eq!(*simulated.class(), Class::Simulated);
    assert_eq!(*verified.class(), Class::Verified);
    assert_eq!(simulated.platform(), verified.platform());
    assert_eq!(simulated.valid_until(), verified.valid_until());
    let lines = |verdict: &synod_attest::Verdict| {
        let lines = verdict.checks().iter();
        lines
            .map(|it| (it.part, it.name, it.outcome))
            .collect::<Vec<_>>()
    };
    assert_eq!(lines(&simulated), lines(&verified));
    let passed = |it: &&synod_attest::Check| it.outcome == Outcome::Passed;
    assert!(
        verified.checks().iter().filter(passed).count() > 20,
        "{:#?}",
        verified.checks()
    );
}

#[test]
fn flipped_signed_bit_fails_the_signature_that_covers_it() {
    use PlatformFault::{QuoteSignature, QuotingEnclave};
    for (name, byte, what) in [
        ("user data", at::USER_DATA, QuoteSignature),
        ("TEE_TCB_SVN", at::TEE_TCB_SVN, QuoteSignature),
        ("MRSEAM", at::MRSEAM, QuoteSignature),
        ("attributes", at::ATTRIBUTES, QuoteSignature),
        ("XFAM", at::XFAM, QuoteSignature),
        ("MRTD", at::MRTD, QuoteSignature),
        ("RTMR0", at::RTMR0, QuoteSignature),
        ("RTMR3", at::RTMR3, QuoteSignature),
        ("report data", at::REPORT_DATA, QuoteSignature),
        ("quote signature", at::SIGNATURE, QuoteSignature),
        ("attestation key", at::ATTESTATION_KEY, QuotingEnclave),
        ("authentication data", at::AUTH_DATA, QuotingEnclave),
        ("QE's CPUSVN", at::QE_REPORT, QuotingEnclave),
        ("QE's MRSIGNER", at::QE_REPORT + 128, QuotingEnclave),
        ("QE's report data", at::QE_REPORT + 320, QuotingEnclave),
        (
            "signature of the QE report",
            at::QE_SIGNATURE,
            QuotingEnclave,
        ),
    ] {
        let shown = guest().show().flipped(byte, 0);
        assert_eq!(fault(&shown, name), what, "{name}");
        assert_eq!(
            shown.verdict().platform(),
            None,
            "{name}: nothing is taken from it"
        );
        // the end of the registration is the contract's word, not the evidence's
        let passed_later = shown.verdict().checks().iter().any(|check| {
            let from_it = !matches!(check.part, "quote" | "platform");
            check.outcome == Outcome::Passed && from_it && check.name != "registration"
        });
        assert!(!passed_later, "{name}: {:#?}", shown.verdict().checks());
    }
}

#[test]
fn flipped_framing_bit_fails_parsing() {
    for (name, byte) in [
        ("version", at::VERSION),
        ("key type", at::KEY_TYPE),
        ("TEE type", at::TEE_TYPE),
        ("vendor", at::VENDOR),
        ("length of the signature data", at::SIGNED_LENGTH),
        ("outer type", at::OUTER_TYPE),
        ("outer length", at::OUTER_LENGTH),
        ("length of the authentication data", at::AUTH_LENGTH),
        ("inner type", at::INNER_TYPE),
        ("inner length", at::INNER_LENGTH),
        ("first dash", at::CERTIFICATES),
    ] {
        for bit in 0..8 {
            let reason = guest().show().flipped(byte, bit).refused(name);
            assert!(matches!(reason, Reason::Quote(_)), "{name} {bit}: {reason}");
        }
    }
    let longer = |bytes: &[u8]| guest().show().with(|it| it.document.quote.extend(bytes));
    longer(&[0; 70]).assert_simulated("padding of a quoting service");
    for (name, shown) in [
        ("junk behind", longer(b"x")),
        ("long padding", longer(&[0; 4_097])),
        ("large", longer(&[0; 16 * 1_024])),
        ("empty", guest().show().with(|it| it.document.quote.clear())),
    ] {
        let reason = shown.refused(name);
        let refused = matches!(
            reason,
            Reason::Quote(_) | Reason::Check("size of the quote")
        );
        assert!(refused, "{name}: {reason}");
    }
}

/// Changes one character of the base64 of the n-th certificate, near its end, where its signature is.
fn change_certificate(shown: &mut Shown, number: usize) {
    let end = b"-----END CERTIFICATE-----";
    let quote = &mut shown.document.quote;
    let ends: Vec<usize> = (0..quote.len() - end.len())
        .filter(|at| quote[*at..].starts_with(end))
        .collect();
    let place = ends[number] - 40;
    quote[place] = if quote[place] == b'A' { b'B' } else { b'A' };
}

#[test]
fn changed_certificate_breaks_the_chain_and_changed_root_is_untrusted() {
    for number in [0, 1] {
        let shown = guest().show().with(|it| change_certificate(it, number));
        assert_eq!(
            fault(&shown, "certificate"),
            PlatformFault::Chain,
            "{number}"
        );
    }
    let shown = guest().show().with(|it| change_certificate(it, 2));
    assert_eq!(shown.refused("root"), Reason::SimulatorNotAllowed);
}

#[test]
fn changed_collateral_is_refused_for_the_changed_part() {
    use PlatformFault::{RevocationList, SignedCollateral};
    fn turn(hex: &mut String, at: usize) {
        let new = if hex.as_bytes()[at] == b'0' { "1" } else { "0" };
        hex.replace_range(at..=at, new);
    }
    fn last(hex: &mut String) {
        turn(hex, hex.len() - 1);
    }
    let table: [(&str, Change<Endorsements>, PlatformFault); 10] = [
        (
            "TCB info",
            |it| it.tcb_info = it.tcb_info.replacen("UpToDate", "UpToDatE", 1),
            SignedCollateral,
        ),
        (
            "a space in TCB info",
            |it| it.tcb_info.push(' '),
            SignedCollateral,
        ),
        (
            "QE identity",
            |it| {
                it.qe_identity = it
                    .qe_identity
                    .replacen("\"isvprodid\":2", "\"isvprodid\":3", 1)
            },
            SignedCollateral,
        ),
        (
            "a space in QE identity",
            |it| it.qe_identity.push(' '),
            SignedCollateral,
        ),
        (
            "signature of TCB info",
            |it| turn(&mut it.tcb_info_signature, 20),
            SignedCollateral,
        ),
        (
            "signature of QE identity",
            |it| turn(&mut it.qe_identity_signature, 20),
            SignedCollateral,
        ),
        (
            "signatures swapped",
            |it| std::mem::swap(&mut it.tcb_info_signature, &mut it.qe_identity_signature),
            SignedCollateral,
        ),
        ("root CRL", |it| last(&mut it.root_ca_crl), RevocationList),
        ("PCK CRL", |it| last(&mut it.pck_crl), RevocationList),
        ("no PCK CRL", |it| it.pck_crl.clear(), RevocationList),
    ];
    for (name, change, what) in table {
        let shown = guest()
            .show()
            .with(|it| change(it.endorsements.as_mut().unwrap()));
        assert_eq!(fault(&shown, name), what, "{name}");
    }
    let none = guest().show().with(|it| it.endorsements = None);
    match none.refused("no collateral") {
        Reason::NoEndorsements { fmspc, remedy } => {
            assert_eq!(fmspc.to_lowercase(), "ff53494d0001");
            assert!(!remedy.is_empty());
        }
        other => panic!("{other}"),
    }
}
