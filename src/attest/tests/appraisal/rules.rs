//! Checks valid evidence against expected values and policies.

use crate::own::{self, Shown, guest, guest_with};
use sha2::{Digest, Sha256};
use synod_attest::{Policy, appraise, report_data};

/// What a test does to one thing.
type Change<T> = fn(&mut T);

#[test]
fn binding_mismatch_is_refused_for_the_field_that_differs() {
    let table: [(&str, Change<Shown>); 9] = [
        ("foreign chain", |it| it.expected.chain_id = Some(1)),
        ("foreign contract", |it| {
            it.expected.contract = Some([0xcd; 20])
        }),
        ("foreign token", |it| it.expected.token = Some(4)),
        ("foreign instance", |it| {
            it.expected.instance_id = Some([0x34; 20])
        }),
        ("foreign wallet", |it| it.expected.wallet = Some([0x35; 20])),
        ("foreign session key", |it| {
            it.expected.session_public = Some(own::public(&own::key("other")))
        }),
        ("foreign TLS key", |it| {
            it.expected.tls_spki = Some([0x56; 32])
        }),
        ("replayed nonce", |it| {
            it.expected.nonce = Some(report_data::Nonce::Challenge([0x67; 32]))
        }),
        ("a registration's nonce", |it| {
            it.expected.nonce = Some(report_data::Nonce::Block {
                number: 1,
                hash: [0x66; 32],
            });
        }),
    ];
    for (name, change) in table {
        // whoever judges by the statement has not computed the report data himself
        let shown = guest().show().with(|it| it.expected.report_data = None);
        shown.assert_simulated("by its statement");
        let check = shown.with(change).failed(name);
        assert_eq!(check.part, "binding", "{name}: {check:?}");
    }
    // and who changes the statement instead has another report data
    let restated: [fn(&mut report_data::Binding); 7] = [
        |it| it.chain_id = 1,
        |it| it.contract = [0xcd; 20],
        |it| it.token = 4,
        |it| it.instance_id = [0x34; 20],
        |it| it.wallet = [0x35; 20],
        |it| it.session_public = own::public(&own::key("other")),
        |it| it.tls_spki = [0x56; 32],
    ];
    for (number, change) in restated.into_iter().enumerate() {
        let shown = guest().show().with(|it| {
            change(&mut it.document.statement.binding);
            it.expected = synod_attest::Expected::default();
        });
        let check = shown.failed("restated");
        assert!(check.name.contains("report data"), "{number}: {check:?}");
    }
    let mut renonced = guest().show();
    renonced.expected = synod_attest::Expected::default();
    renonced.document.statement.nonce = report_data::Nonce::Challenge([0x67; 32]);
    assert!(renonced.failed("other nonce").name.contains("report data"));
}

#[test]
fn zero_report_data_is_refused_even_if_expected() {
    let shown = guest_with(|guest| guest.signed = Box::new(|report| report.report_data = [0; 64]));
    assert!(shown.failed("zero").name.contains("report data"));
    let mut evidence = shown.document.evidence();
    evidence.statement = None;
    let expected = synod_attest::Expected {
        report_data: Some([0; 64]),
        ..Default::default()
    };
    let (policy, roots) = (&shown.policy, &shown.roots);
    let collateral = shown.endorsements.as_ref();
    let verdict = appraise(&evidence, collateral, &expected, policy, roots, shown.now);
    assert!(!verdict.is_admissible(), "{verdict}");
}

#[test]
fn report_data_must_be_given_when_there_is_no_statement() {
    let shown = guest().show();
    let mut evidence = shown.document.evidence();
    evidence.statement = None;
    let judge = |expected| {
        let (policy, roots) = (&shown.policy, &shown.roots);
        appraise(
            &evidence,
            shown.endorsements.as_ref(),
            &expected,
            policy,
            roots,
            shown.now,
        )
    };
    let known = shown.expected.report_data;
    assert!(known.is_some());
    let none = judge(synod_attest::Expected::default());
    assert!(!none.is_admissible(), "{none}");
    // what is expected and cannot be looked up is not passed over
    let unstated = judge(synod_attest::Expected {
        report_data: known,
        session_public: Some(own::public(&own::key("other"))),
        ..Default::default()
    });
    assert!(!unstated.is_admissible(), "{unstated}");
}

#[test]
fn nonce_is_valid_from_a_minute_ahead_until_the_maximum_age() {
    let judge = |time: u64, max_age: u64| {
        guest().show().with(|it| {
            it.expected.nonce_time = Some(time);
            it.policy.max_age_s = max_age;
        })
    };
    let now = own::NOW;
    for (time, max_age) in [(now, 0), (now - 100, 100), (now + 60, 100), (0, u64::MAX)] {
        judge(time, max_age).assert_simulated(&format!("{time} {max_age}"));
    }
    for (time, max_age) in [
        (now - 1, 0),
        (now - 101, 100),
        (now + 61, 100),
        (u64::MAX, 100),
    ] {
        let check = judge(time, max_age).failed(&format!("{time} {max_age}"));
        assert_eq!(check.part, "binding", "{check:?}");
    }
}

#[test]
fn empty_allow_list_refuses_every_guest() {
    let table: [(&str, Change<Policy>); 5] = [
        ("compose hashes", |it| it.compose_hashes.clear()),
        ("measurements", |it| it.measurements.clear()),
        ("apps", |it| it.app_ids.clear()),
        ("key providers", |it| it.key_providers.clear()),
        ("statuses", |it| it.tcb_statuses.clear()),
    ];
    let mut names = Vec::new();
    for (name, change) in table {
        let check = guest()
            .show()
            .with(|it| change(&mut it.policy))
            .failed(name);
        names.push(check.name);
    }
    names.sort_unstable();
    names.dedup();
    assert_eq!(
        names.len(),
        table.len(),
        "each has its own reason: {names:?}"
    );
    let strictest = guest().show().with(|it| {
        it.policy = Policy {
            insecure_simulator_root: it.policy.insecure_simulator_root,
            ..Policy::default()
        };
    });
    strictest.failed("the default policy");
}

#[test]
fn list_without_the_guests_value_refuses_it() {
    let table: [(&str, Change<Policy>); 10] = [
        ("compose hash", |it| it.compose_hashes[0][31] ^= 1),
        ("MRTD", |it| it.measurements[0].mrtd[47] ^= 1),
        ("RTMR0", |it| {
            it.measurements[0].rtmr0.as_mut().unwrap()[47] ^= 1
        }),
        ("RTMR1", |it| it.measurements[0].rtmr1[47] ^= 1),
        ("RTMR2", |it| it.measurements[0].rtmr2[47] ^= 1),
        ("app", |it| it.app_ids[0][19] ^= 1),
        ("key provider", |it| it.key_providers[0].push('x')),
        ("KMS root", |it| it.kms_root = Some([9; 20])),
        ("PPID", |it| it.ppid_hashes = vec![[9; 32]]),
        ("evaluation number", |it| it.min_evaluation_number = 21),
    ];
    for (name, change) in table {
        guest()
            .show()
            .with(|it| change(&mut it.policy))
            .failed(name);
    }
    // of several entries one is enough, but it has to fit as a whole
    let shown = guest().show().with(|it| {
        let mut other = it.policy.measurements[0].clone();
        other.mrtd[0] ^= 1;
        it.policy.measurements.insert(0, other);
        it.policy.compose_hashes.insert(0, [1; 32]);
    });
    shown.assert_simulated("the second entry");
    let crossed = shown.with(|it| {
        it.policy.measurements[0] = it.policy.measurements[1].clone();
        it.policy.measurements[0].rtmr1[0] ^= 1;
        it.policy.measurements[1].rtmr2[0] ^= 1;
    });
    crossed.failed("half of each entry");
}

#[test]
fn processor_is_identified_by_the_hash_of_its_ppid() {
    let ppid = [0x5c; 16];
    let shown = guest_with(|guest| guest.platform.ppid = Some(ppid));
    let hash: [u8; 32] = Sha256::digest(ppid).into();
    let platform = shown.verdict().platform().unwrap().clone();
    assert_eq!(platform.ppid_hash, hex::encode(hash));
    let listed = shown
        .clone()
        .with(|it| it.policy.ppid_hashes = vec![[1; 32], hash]);
    listed.assert_simulated("listed");
    let told = format!("{:?}", shown.verdict());
    assert!(
        !told.contains(&hex::encode(ppid)),
        "the PPID itself is told to nobody"
    );
}

#[test]
fn policy_with_an_unknown_field_is_rejected() {
    let good = format!(
        "insecure_simulator_root = \"{}\"\ntcb_statuses = [\"UpToDate\"]\n",
        "11".repeat(32)
    );
    assert!(Policy::from_toml(&good).is_ok());
    for bad in [
        "allow_debug = true\n",
        "compose_hash = []\n",
        "insecure_unattested_peers = true\n",
        "[measurements]\n",
        "compose_hashes = [\"11\"]\n",
        "require_mr_config_id = \"maybe\"\n",
    ] {
        let refused = Policy::from_toml(&format!("{bad}{good}"));
        assert!(refused.is_err(), "{bad}");
    }
    let measured = format!(
        "[[measurements]]\nmrtd = \"{0}\"\nrtmr1 = \"{0}\"\nrtmr2 = \"{0}\"\n",
        "11".repeat(48)
    );
    assert!(Policy::from_toml(&measured).is_ok());
    assert!(Policy::from_toml(&format!("{measured}rtmr3 = \"00\"\n")).is_err());
}
