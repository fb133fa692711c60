//! Real quotes under Intel's root, appraised at fixed times.

use crate::real;
use crate::vectors;

use crate::real::{A, B, B0C06F_2025, B0C06F_2026, C, D, E, F, F20A06F, F90C06F, G, H, I, Known};
use sha2::{Digest, Sha256, Sha384};
use synod_attest::{
    Check, Class, Endorsements, Evidence, Expected, Measured, Outcome, Platform, PlatformFault,
    PlatformVerdict, Policy, Reason, RootClass, TrustRoots, Verdict, appraise, event_log,
    verify_platform,
};

/// SHA-384 of the public key in Intel's SGX Root CA certificate.
const INTEL_ROOT_KEY: &str = "46e403bd34f05a3f2817ab9badcaacc7ffc98e0f261008cd30dae936cace18d5dcf58eef31463613de1570d516200993";
/// What the first collateral of B0C06F did not know, sixteen months before the second.
const ADVISORIES: [&str; 4] = [
    "INTEL-SA-01192",
    "INTEL-SA-01245",
    "INTEL-SA-01312",
    "INTEL-SA-01313",
];
/// Where quotes of version 4 have their report data.
const REPORT_DATA: std::ops::Range<usize> = 568..632;

/// What the quote alone proves, with this collateral at this time.
fn platform(test: &str, quote: &str, (collateral, now): Known) -> Option<PlatformVerdict> {
    let quote = real::quote(test, quote)?;
    let collateral = real::collateral(test, collateral)?;
    Some(judge(&quote, &collateral, &Policy::default(), now))
}

fn judge(quote: &[u8], collateral: &Endorsements, policy: &Policy, now: u64) -> PlatformVerdict {
    verify_platform(
        quote,
        Some(collateral),
        policy,
        &TrustRoots::production(),
        now,
    )
}

fn fault(judged: &PlatformVerdict) -> (PlatformFault, &str) {
    match &judged.reason {
        Some(Reason::Platform { what, found }) => (*what, found),
        other => panic!("expected a refusal of the platform, found {other:?}"),
    }
}

fn reason(verdict: &Verdict) -> &Reason {
    match verdict.class() {
        Class::Refused(reason) => reason,
        other => panic!("expected a refusal, found {other:?}"),
    }
}

/// The comparison that refused, as it is shown.
fn line<'a>(reason: &Reason, checks: &'a [Check]) -> &'a Check {
    let Reason::Check(name) = reason else {
        panic!("expected a failed comparison, found {reason}");
    };
    let failed = |check: &&Check| check.name == *name && check.outcome == Outcome::Failed;
    checks.iter().find(failed).unwrap()
}

fn failed(verdict: &Verdict) -> &Check {
    line(reason(verdict), verdict.checks())
}

fn up_to_date(judged: &PlatformVerdict, name: &str) -> Platform {
    assert_eq!(judged.reason, None, "{name}");
    assert_eq!(judged.class, Some(RootClass::Hardware), "{name}");
    let platform = judged.platform.clone().unwrap();
    assert_eq!(platform.tcb_status, "UpToDate", "{name}");
    assert!(platform.advisories.is_empty(), "{name}: {platform:?}");
    platform
}

#[test]
fn up_to_date_platforms_verify_at_a_fixed_time() {
    let test = "up_to_date_platforms_verify_at_a_fixed_time";
    for (quote, known, fmspc, number) in [
        (A, B0C06F_2025, "b0c06f000000", 17),
        (C, B0C06F_2026, "b0c06f000000", 20),
        (D, F20A06F, "20a06f000000", 17),
        (F, F90C06F, "90c06f000000", 18),
        (H, B0C06F_2026, "b0c06f000000", 20),
    ] {
        let Some(judged) = platform(test, quote, known) else {
            return;
        };
        let found = up_to_date(&judged, quote);
        assert_eq!(found.fmspc.to_lowercase(), fmspc, "{quote}");
        assert_eq!(found.evaluation_number, number, "{quote}");
        assert_eq!(found.root_key_id, INTEL_ROOT_KEY, "{quote}");
        assert_eq!(
            found.flags,
            [Some(true); 3],
            "{quote}: as every cloud host known so far"
        );
        assert_eq!(found.ppid_hash.len(), 64, "{quote}");
        assert!(found.collateral_until > known.1, "{quote}");
    }
}

#[test]
fn collateral_validity_is_exact_to_the_second() {
    let test = "collateral_validity_is_exact_to_the_second";
    // a revocation list of the future is not looked at, so both texts say when it begins
    for (quote, file, issued, first, last) in [
        (
            A,
            B0C06F_2025.0,
            1_750_329_147,
            1_750_329_147,
            1_752_919_234,
        ),
        (F, F90C06F.0, 1_771_412_331, 1_771_412_331, 1_774_003_274),
        (
            C,
            B0C06F_2026.0,
            1_791_418_186,
            1_791_419_306,
            1_794_008_711,
        ),
        (D, F20A06F.0, 1_756_798_919, 1_756_798_919, 1_759_388_630),
    ] {
        for now in [first, last] {
            let Some(judged) = platform(test, quote, (file, now)) else {
                return;
            };
            let until = up_to_date(&judged, quote).collateral_until;
            assert!((last..=last + 1).contains(&until), "{quote}: {until}");
        }
        for now in [issued - 1, last + 1] {
            let judged = platform(test, quote, (file, now)).unwrap();
            assert!(judged.reason.is_some(), "{quote} {now}");
            let (what, reported) = fault(&judged);
            let of_time = [PlatformFault::Validity, PlatformFault::RevocationList];
            assert!(of_time.contains(&what), "{quote} {now}: {reported}");
        }
    }
}

#[test]
fn newer_collateral_reports_the_platform_out_of_date_with_four_advisories() {
    let test = "newer_collateral_reports_the_platform_out_of_date_with_four_advisories";
    let (Some(quote), Some(collateral)) =
        (real::quote(test, A), real::collateral(test, B0C06F_2026.0))
    else {
        return;
    };
    let now = B0C06F_2026.1;
    let judged = judge(&quote, &collateral, &Policy::default(), now);
    let check = line(judged.reason.as_ref().unwrap(), &judged.checks);
    assert!(
        check.expected.contains("UpToDate") && check.found.contains("OutOfDate"),
        "{check:?}"
    );
    let platform = judged.platform.clone().unwrap();
    assert_eq!(platform.tcb_status, "OutOfDate");
    let mut advisories = platform.advisories.clone();
    advisories.sort();
    assert_eq!(advisories, ADVISORIES);
    assert_eq!(platform.tcb_date, 1_747_180_800, "2025-05-14");

    // who wants it may have it, until one of its advisories is refused
    let mut policy = Policy {
        tcb_statuses: vec!["UpToDate".to_owned(), "OutOfDate".to_owned()],
        out_of_date_grace_s: now - 1_747_180_800,
        ..Policy::default()
    };
    assert_eq!(judge(&quote, &collateral, &policy, now).reason, None);
    let late = judge(&quote, &collateral, &policy, now + 1).reason;
    assert!(late.is_some(), "a second after the grace");
    for advisory in ADVISORIES {
        policy.refused_advisories = vec![advisory.to_owned()];
        let judged = judge(&quote, &collateral, &policy, now);
        let check = line(judged.reason.as_ref().unwrap(), &judged.checks);
        assert!(check.found.contains(advisory), "{check:?}");
    }
}

#[test]
fn mismatched_collateral_and_platforms_below_every_tcb_level_are_refused() {
    let test = "mismatched_collateral_and_platforms_below_every_tcb_level_are_refused";
    use PlatformFault::{Tcb, Validity};
    let expired = (B0C06F_2025.0, 1_763_700_000);
    for (quote, known, what, words) in [
        (A, expired, Validity, "TCBInfo expired"),
        (A, F90C06F, Tcb, "Fmspc mismatch"),
        (B, F90C06F, Tcb, "No matching TCB level found"),
        (E, B0C06F_2025, Tcb, "No matching TCB level found"),
        (E, B0C06F_2026, Tcb, "No matching TCB level found"),
        (I, B0C06F_2025, Tcb, "No matching TCB level found"),
        (I, B0C06F_2026, Tcb, "No matching TCB level found"),
        (
            G,
            F90C06F,
            Validity,
            "a certificate is not valid before 2026-04-15",
        ),
        (G, (F90C06F.0, 1_774_500_000), Validity, "TCBInfo expired"),
    ] {
        let Some(judged) = platform(test, quote, known) else {
            return;
        };
        let (found, reported) = fault(&judged);
        assert_eq!(found, what, "{quote} with {known:?}: {reported}");
        assert!(
            reported.contains(words),
            "{quote} with {known:?}: {reported}"
        );
    }
}

#[test]
fn pck_chain_in_the_collateral_is_ignored() {
    let test = "pck_chain_in_the_collateral_is_ignored";
    // the chain is quote C's, so that A would fail with it
    let Some(bytes) = real::bytes(test, B0C06F_2026.0) else {
        return;
    };
    let mut json: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
    let with = Endorsements::parse(&json.to_string()).unwrap();
    let chain = json
        .as_object_mut()
        .unwrap()
        .remove("pck_certificate_chain");
    assert!(
        chain.is_some_and(|chain| chain.as_str().is_some_and(|text| text.contains("BEGIN"))),
        "the file has one"
    );
    let without = Endorsements::parse(&json.to_string()).unwrap();
    assert_eq!(with, without);
    let a = real::quote(test, A).unwrap();
    let both = [&with, &without].map(|it| judge(&a, it, &Policy::default(), B0C06F_2026.1));
    assert_eq!(both[0], both[1]);
    assert!(both[0].platform.is_some(), "{:?}", both[0]);

    // and a chain that was broken inside the quote is not mended by a whole one beside it
    let mut c = real::quote(test, C).unwrap();
    let at = c.windows(5).position(|w| w == b"BEGIN").unwrap() + 200;
    c[at] = if c[at] == b'A' { b'B' } else { b'A' };
    let judged = judge(&c, &with, &Policy::default(), B0C06F_2026.1);
    assert!(
        judged.reason.is_some() && judged.platform.is_none(),
        "{judged:?}"
    );
}

/// A policy that this guest passes, made from what its own (verified) quote and log say.
fn policy_for(guest: &real::Guest) -> Policy {
    let register = |at: usize| -> [u8; 48] { guest.quote[at..at + 48].try_into().unwrap() };
    let identity = event_log::replay_rtmr3(&guest.event_log)
        .unwrap()
        .identity()
        .unwrap();
    Policy {
        compose_hashes: vec![identity.compose_hash],
        measurements: vec![Measured {
            mrtd: register(184),
            rtmr0: Some(register(376)),
            rtmr1: register(424),
            rtmr2: register(472),
        }],
        app_ids: vec![identity.app_id],
        key_providers: vec![identity.key_provider],
        require_mr_config_id: false, // older images leave it empty
        ..Policy::default()
    }
}

fn whole(
    guest: &real::Guest,
    policy: &Policy,
    report_data: [u8; 64],
    collateral: &Endorsements,
    now: u64,
) -> Verdict {
    let evidence = Evidence {
        quote: &guest.quote,
        event_log: &guest.event_log,
        compose: None,
        vm_config: guest.vm_config.as_deref(),
        statement: None,
        key_chain: None,
    };
    let expected = Expected {
        report_data: Some(report_data),
        nonce_time: Some(now),
        ..Expected::default()
    };
    let roots = TrustRoots::production();
    appraise(&evidence, Some(collateral), &expected, policy, &roots, now)
}

#[test]
fn real_guest_verifies_only_under_a_matching_policy() {
    let test = "real_guest_verifies_only_under_a_matching_policy";
    let (Some(guest), Some(collateral)) = (real::guest(test, F), real::collateral(test, F90C06F.0))
    else {
        return;
    };
    let policy = policy_for(&guest);
    let report_data: [u8; 64] = guest.quote[REPORT_DATA].try_into().unwrap();
    let judge =
        |policy: &Policy, report_data| whole(&guest, policy, report_data, &collateral, F90C06F.1);
    let verdict = judge(&policy, report_data);
    assert_eq!(*verdict.class(), Class::Verified, "{verdict}");
    assert!(
        verdict
            .checks()
            .iter()
            .all(|it| it.outcome != Outcome::Failed),
        "{:#?}",
        verdict.checks()
    );
    // a hole in what was asked is no secret
    let open = |it: &Check| it.outcome == Outcome::NotConfigured;
    assert!(verdict.checks().iter().any(open), "{:#?}", verdict.checks());

    let mut other = report_data;
    other[63] ^= 1;
    assert!(!judge(&policy, other).is_admissible(), "report data");
    assert!(!judge(&policy, [0; 64]).is_admissible(), "zero report data");
    let none: [fn(&mut Policy); 5] = [
        |policy| policy.compose_hashes.clear(),
        |policy| policy.measurements.clear(),
        |policy| policy.app_ids.clear(),
        |policy| policy.key_providers.clear(),
        |policy| policy.require_mr_config_id = true,
    ];
    for (number, change) in none.iter().enumerate() {
        let mut policy = policy.clone();
        change(&mut policy);
        let verdict = judge(&policy, report_data);
        let name = failed(&verdict).name;
        assert!(!verdict.is_admissible(), "change {number}: {name}");
    }
}

#[test]
fn events_after_system_ready_do_not_affect_the_identity() {
    let test = "events_after_system_ready_do_not_affect_the_identity";
    let (Some(mut guest), Some(collateral)) =
        (real::guest(test, F), real::collateral(test, F90C06F.0))
    else {
        return;
    };
    let policy = policy_for(&guest);
    let report_data: [u8; 64] = guest.quote[REPORT_DATA].try_into().unwrap();
    let replayed = event_log::replay_rtmr3(&guest.event_log).unwrap();
    let last: Vec<&str> = replayed
        .events
        .iter()
        .rev()
        .take(2)
        .map(|it| &*it.name)
        .collect();
    assert_eq!(last, ["LIUM_MINER_HOTKEY", "system-ready"]);

    // it is measured all the same: who leaves it out has another register
    let mut log: Vec<serde_json::Value> = serde_json::from_str(&guest.event_log).unwrap();
    log.pop();
    guest.event_log = serde_json::to_string(&log).unwrap();
    let verdict = whole(&guest, &policy, report_data, &collateral, F90C06F.1);
    assert_eq!(failed(&verdict).name, "RTMR3", "{verdict}");
}

#[test]
fn dstack_simulator_quote_is_genuine_but_refused_as_a_fixture() {
    let test = "dstack_simulator_quote_is_genuine_but_refused_as_a_fixture";
    let (Some(mut guest), Some(collateral)) =
        (real::guest(test, H), real::collateral(test, B0C06F_2026.0))
    else {
        return;
    };
    let policy = policy_for(&guest);
    let now = B0C06F_2026.1;
    // as it is: a platform that Intel vouches for, bound to nobody
    assert_eq!(guest.quote[REPORT_DATA], [0; 64]);
    up_to_date(&judge(&guest.quote, &collateral, &policy, now), H);
    for asked in [[0; 64], [0x5a; 64]] {
        let verdict = whole(&guest, &policy, asked, &collateral, now);
        assert_eq!(*reason(&verdict), Reason::DstackFixture, "{verdict}");
    }
    // as the simulator serves it: report data written over, nothing signed anew
    guest.quote[REPORT_DATA].fill(0x5a);
    let verdict = whole(&guest, &policy, [0x5a; 64], &collateral, now);
    assert_eq!(*reason(&verdict), Reason::DstackFixture);
    assert_eq!(
        reason(&verdict).to_string(),
        "dstack simulator fixture: simulated, not verified"
    );
    assert_eq!(
        verdict.platform(),
        None,
        "nothing is taken from a quote that is not signed"
    );
    // with no collateral at hand it is known all the same
    let evidence = Evidence {
        quote: &guest.quote,
        event_log: &guest.event_log,
        compose: None,
        vm_config: None,
        statement: None,
        key_chain: None,
    };
    let (expected, roots) = (Expected::default(), TrustRoots::production());
    let verdict = appraise(&evidence, None, &expected, &policy, &roots, now);
    assert!(!verdict.is_admissible(), "{verdict}");
}

#[test]
fn changed_report_data_in_a_real_quote_fails_the_signature() {
    let test = "changed_report_data_in_a_real_quote_fails_the_signature";
    let (Some(mut quote), Some(collateral)) =
        (real::quote(test, A), real::collateral(test, B0C06F_2025.0))
    else {
        return;
    };
    quote[REPORT_DATA.start] ^= 1;
    let judged = judge(&quote, &collateral, &Policy::default(), B0C06F_2025.1);
    assert_eq!(fault(&judged).0, PlatformFault::QuoteSignature);
}

/// MR ← SHA-384(MR ‖ digest), with the digests as they are given.
fn replay(log: &str, register: u64) -> [u8; 48] {
    let lines: Vec<serde_json::Value> = serde_json::from_str(log).unwrap();
    let mine = lines.iter().filter(|line| line["imr"] == register);
    mine.fold([0; 48], |before, line| {
        let digest = hex::decode(vectors::text(line, "digest")).unwrap();
        let hash = Sha384::new().chain_update(before).chain_update(digest);
        hash.finalize().into()
    })
}

#[test]
fn the_logs_of_real_guests_replay_to_their_registers() {
    let test = "the_logs_of_real_guests_replay_to_their_registers";
    for (file, lines, app) in [
        (F, 28, "3763bc34552cf3a27ff71ad5f7a90471562a1a2d"),
        (G, 29, "86b0e55f2fa8e4fb69d890f14f54d5612707646e"),
        (H, 33, "5bb4ff9a3837357f19dc176407a5709c62eb6c56"),
        (I, 28, "06768e6df639ce3be65e9e5321f8b2d82dbffb01"),
    ] {
        let Some(guest) = real::guest(test, file) else {
            return;
        };
        let register = |n: usize| &guest.quote[376 + 48 * n..][..48];
        let log: Vec<serde_json::Value> = serde_json::from_str(&guest.event_log).unwrap();
        assert_eq!(log.len(), lines, "{file}");
        for n in 0..3 {
            assert_eq!(
                replay(&guest.event_log, n)[..],
                *register(n as usize),
                "{file} RTMR{n}"
            );
        }
        let rtmr3 = event_log::replay_rtmr3(&guest.event_log).unwrap();
        assert_eq!(rtmr3.digest[..], *register(3), "{file} RTMR3");
        let identity = rtmr3.identity().unwrap();
        assert_eq!(hex::encode(identity.app_id), app, "{file}");
    }
}

#[test]
fn recorded_compose_files_match_their_measurement_only_where_expected() {
    let test = "recorded_compose_files_match_their_measurement_only_where_expected";
    for (file, compose, same) in [
        (I, "dstack-i-rtmr3-app-compose.json", true),
        (H, "dstack-h-simulator-app-compose.json", false),
    ] {
        let (Some(guest), Some(text)) = (real::guest(test, file), real::bytes(test, compose))
        else {
            return;
        };
        let rtmr3 = event_log::replay_rtmr3(&guest.event_log).unwrap();
        let measured = rtmr3.identity().unwrap().compose_hash;
        assert_eq!(Sha256::digest(text)[..] == measured, same, "{file}");
    }
}

#[test]
fn events_of_both_versions_replay_to_the_reference_register() {
    let line = |event: &str, payload: &str, version: u32, digest: &str| {
        format!(
            r#"{{"imr":3,"event_type":134217729,"version":{version},"event":"{event}","event_payload":"{payload}","digest":"{digest}"}}"#
        )
    };
    let log = |digests: [&str; 3]| {
        format!(
            "[{},{},{}]",
            line("app-id", "deadbeef", 1, digests[0]),
            line("compose-hash", "abcd", 2, digests[1]),
            line("system-ready", "", 1, digests[2])
        )
    };
    let given = [
        "67b4be4efed0893cfa2bb1d35dca209ad8348b4c97f980807bcde8b9a0f26398dd0923d6eccb5aa2096d98046da8740f",
        "9dde1673f544faa94b921825209593ddde08d0baf9cd6990175dffaf3081f1bb10311d56de189491feb33842a050ad7b",
        "1a76b2a80a0be71eae59f80945d876351a7a3fb8e9fd1ff1cede5734aa84ea11fd72b4edfbb6f04e5a85edd114c751bd",
    ];
    for digests in [given, [""; 3]] {
        let rtmr3 = event_log::replay_rtmr3(&log(digests)).unwrap();
        assert_eq!(
            hex::encode(rtmr3.digest),
            "9258a599f384a24854fcec57742a3c27c83626c55b74f7af14c8a43d93b32d3ecf3ca015aecf3d8e2f33ef73fb2e1ac6"
        );
    }
    for at in 0..3 {
        let mut digests = given;
        digests.swap(at, (at + 1) % 3);
        assert!(event_log::replay_rtmr3(&log(digests)).is_err());
    }
}
