//! Which platforms a policy accepts, by the TCB status of the processor, the TDX module and the quoting enclave, and by
//! the age of that status.

use crate::own::{NOW, Shown, guest, guest_with};
use dstack_simulator::hardware::{CollateralSpec, ModuleLevel, QuoteForm, TcbStatus};
use synod_attest::{Class, PlatformFault, Reason};

/// What a test does to a collateral.
type Change = fn(&mut CollateralSpec);

/// What a module's level and a quoting enclave's may say.
const OF_MODULES: [TcbStatus; 3] = [
    TcbStatus::UpToDate,
    TcbStatus::OutOfDate,
    TcbStatus::Revoked,
];
const OF_QES: [TcbStatus; 5] = [
    TcbStatus::UpToDate,
    TcbStatus::OutOfDate,
    TcbStatus::ConfigurationNeeded,
    TcbStatus::OutOfDateConfigurationNeeded,
    TcbStatus::Revoked,
];
/// All that can come out of it and can be allowed.
const STATUSES: [&str; 6] = [
    "UpToDate",
    "SWHardeningNeeded",
    "ConfigurationNeeded",
    "ConfigurationAndSWHardeningNeeded",
    "OutOfDate",
    "OutOfDateConfigurationNeeded",
];
const AGE: u64 = 10 * 24 * 3_600;

fn collateral(change: impl FnOnce(&mut CollateralSpec) + 'static) -> Shown {
    guest_with(|guest| guest.collateral = Box::new(change))
}

/// A platform of which every level says this, dated this long ago. Its module's level is of today, because the older date
/// of both counts.
fn platform(status: TcbStatus, age: u64) -> Shown {
    collateral(move |spec| {
        for level in &mut spec.tcb_info.levels {
            (level.status, level.date) = (status, NOW - age);
        }
        modules(spec).for_each(|level| level.date = NOW);
    })
}

fn modules(spec: &mut CollateralSpec) -> impl Iterator<Item = &mut ModuleLevel> {
    let modules = spec.tcb_info.modules.iter_mut();
    modules.flat_map(|module| &mut module.levels)
}

fn allowing(shown: Shown, statuses: &[&str], grace: u64) -> Shown {
    shown.with(|it| {
        it.policy.tcb_statuses = statuses.iter().map(|&status| status.to_owned()).collect();
        it.policy.out_of_date_grace_s = grace;
    })
}

fn is_revoked(shown: &Shown, what: &str) {
    match shown.refused(what) {
        Reason::Platform {
            what: PlatformFault::Tcb,
            found,
        } => {
            assert!(found.contains("Revoked"), "{what}: {found}");
        }
        other => panic!("{what}: {other}"),
    }
}

/// What comes of several parts, as Intel converges them: the worse, and both where they concern different things.
fn converged(platform: TcbStatus, component: TcbStatus) -> &'static str {
    use TcbStatus::{
        ConfigurationAndSwHardeningNeeded, ConfigurationNeeded, OutOfDate,
        OutOfDateConfigurationNeeded, Revoked, SwHardeningNeeded, UpToDate,
    };
    match (platform, component) {
        (Revoked, _) | (_, Revoked) => "Revoked",
        (status, UpToDate) => status.word(),
        (UpToDate | SwHardeningNeeded | OutOfDate, OutOfDate) => "OutOfDate",
        (
            ConfigurationNeeded | ConfigurationAndSwHardeningNeeded | OutOfDateConfigurationNeeded,
            OutOfDate,
        ) => "OutOfDateConfigurationNeeded",
        (_, other) => unreachable!("no component says {other:?} here"),
    }
}

#[test]
fn tcb_status_passes_only_if_the_policy_lists_it() {
    for status in TcbStatus::ALL {
        let all_levels = platform(status, AGE);
        if status == TcbStatus::Revoked {
            let every = [&STATUSES[..], &["Revoked"]].concat();
            is_revoked(&allowing(all_levels, &every, u64::MAX), "platform");
            continue;
        }
        for allowed in STATUSES {
            let what = format!("{status:?} where {allowed} is allowed");
            let shown = allowing(all_levels.clone(), &[allowed], AGE);
            if allowed == status.word() {
                let verdict = shown.assert_simulated(&what);
                assert_eq!(verdict.platform().unwrap().tcb_status, allowed, "{what}");
            } else {
                let check = shown.failed(&what);
                assert_eq!(check.part, "platform", "{what}");
                assert!(check.found.contains(status.word()), "{what}: {check:?}");
            }
        }
    }
}

#[test]
fn worse_of_platform_and_module_status_decides() {
    for status in TcbStatus::ALL {
        for module in OF_MODULES {
            let shown = collateral(move |spec| {
                spec.tcb_info
                    .levels
                    .iter_mut()
                    .for_each(|it| it.status = status);
                modules(spec).for_each(|it| it.status = module);
            });
            let what = format!("platform {status:?}, module {module:?}");
            let expected = converged(status, module);
            if expected == "Revoked" {
                is_revoked(&shown, &what);
                continue;
            }
            let shown = allowing(shown, &[expected], u64::MAX);
            let verdict = shown.assert_simulated(&what);
            assert_eq!(verdict.platform().unwrap().tcb_status, expected, "{what}");
        }
    }
}

/// Intel's convergence passes over a quoting enclave that needs configuration; a policy that does not name that does not.
#[test]
fn quoting_enclave_status_is_checked_too() {
    for status in OF_QES {
        let shown = collateral(move |spec| {
            let levels = spec.qe_identity.levels.iter_mut();
            levels.for_each(|it| it.status = status);
        });
        let what = format!("quoting enclave {status:?}");
        if status == TcbStatus::Revoked {
            is_revoked(&shown, &what);
            continue;
        }
        let allowed = allowing(shown.clone(), &["UpToDate", status.word()], u64::MAX);
        match status {
            // out of date, and nobody looks at its date: there is no grace for it
            TcbStatus::OutOfDateConfigurationNeeded => drop(allowed.failed(&what)),
            _ => drop(allowed.assert_simulated(&what)),
        }
        if status != TcbStatus::UpToDate {
            let check = allowing(shown, &["UpToDate"], u64::MAX).failed(&what);
            assert!(check.found.contains(status.word()), "{what}: {check:?}");
        }
    }
}

#[test]
fn a_platform_gets_the_highest_level_that_it_meets() {
    let svn = |change: fn(&mut [u8; 16], &mut u16)| {
        let shown = guest_with(|guest| {
            // the maker speaks of the ordinary processor; this one is below it
            let ordinary = guest.platform.clone();
            change(&mut guest.platform.cpu_svn, &mut guest.platform.pce_svn);
            guest.collateral = Box::new(move |spec| {
                *spec = CollateralSpec::of_week(&ordinary, NOW);
            });
        });
        allowing(shown, &STATUSES, u64::MAX)
    };
    let status = |shown: Shown| shown.assert_simulated("level").platform().unwrap().clone();
    assert_eq!(status(svn(|_, _| ())).tcb_status, "UpToDate");
    let steps: [fn(&mut [u8; 16], &mut u16); 3] = [
        |svn, _| svn[0] -= 1,
        |svn, _| svn[7] -= 1,
        |_, pce| *pce -= 1,
    ];
    for step in steps {
        let platform = status(svn(step));
        assert_eq!(platform.tcb_status, "OutOfDate");
        assert_eq!(platform.tcb_date, 1_747_180_800, "the second level's");
        assert!(!platform.advisories.is_empty());
    }
    assert_eq!(
        status(svn(|svn, _| svn[0] -= 2)).tcb_date,
        1_710_288_000,
        "the third level's"
    );
    assert_eq!(
        status(svn(|svn, pce| {
            svn[0] += 1;
            *pce += 200;
        }))
        .tcb_status,
        "UpToDate"
    );
    match svn(|svn, _| svn[0] -= 3).refused("below every level") {
        Reason::Platform { what, found } => {
            assert_eq!(what, PlatformFault::Tcb);
            assert!(found.contains("No matching TCB level"), "{found}");
        }
        other => panic!("{other}"),
    }
}

#[test]
fn grace_period_ends_on_time_and_needs_an_allowed_status() {
    let both = ["UpToDate", "OutOfDate"];
    for (grace, passes) in [(AGE, true), (AGE + 1, true), (AGE - 1, false), (0, false)] {
        let shown = allowing(platform(TcbStatus::OutOfDate, AGE), &both, grace);
        assert_eq!(shown.verdict().is_admissible(), passes, "{grace}");
        if !passes {
            let check = shown.failed("grace");
            assert!(check.found.contains("OutOfDate"), "{check:?}");
        }
    }
    // the same second, by the clock
    let shown = allowing(platform(TcbStatus::OutOfDate, AGE), &both, AGE);
    let later = shown.with(|it| it.now += 1);
    assert!(!later.verdict().is_admissible());
    allowing(platform(TcbStatus::OutOfDate, 0), &["UpToDate"], u64::MAX).failed("grace alone");
}

#[test]
fn grace_period_counts_from_the_outdated_component() {
    let both = ["UpToDate", "OutOfDate"];
    let parts: [(&str, Change); 2] = [
        ("quoting enclave", |spec| {
            for level in &mut spec.qe_identity.levels {
                (level.status, level.date) = (TcbStatus::OutOfDate, NOW - AGE);
            }
        }),
        ("TDX module", |spec| {
            for level in modules(spec) {
                (level.status, level.date) = (TcbStatus::OutOfDate, NOW - AGE);
            }
        }),
    ];
    for (name, change) in parts {
        let shown = |grace| {
            let shown = collateral(move |spec| {
                // everything else is of today
                spec.tcb_info.levels.iter_mut().for_each(|it| it.date = NOW);
                modules(spec).for_each(|it| it.date = NOW);
                change(spec);
            });
            allowing(shown, &both, grace)
        };
        shown(AGE).assert_simulated(name);
        shown(AGE - 1).failed(name);
    }
}

#[test]
fn module_is_checked_at_its_launch_version_and_its_current_version() {
    let shown = |launch: u8, now: u8| {
        guest_with(|guest| {
            guest.form = QuoteForm::V5Td15;
            guest.report.tee_tcb_svn[0] = launch;
            guest.report.tee_tcb_svn2[0] = now;
        })
    };
    shown(5, 5).assert_simulated("both up to date");
    let check = shown(3, 5).failed("launched out of date");
    assert!(check.found.contains("TDRelaunchAdvised"), "{check:?}");
    let allowed = allowing(shown(3, 5), &["TDRelaunchAdvised"], u64::MAX);
    let verdict = allowed.assert_simulated("allowed by name");
    assert_eq!(verdict.platform().unwrap().tcb_status, "TDRelaunchAdvised");
    for (launch, now) in [(3, 3), (5, 3)] {
        let verdict = shown(launch, now).verdict();
        assert!(!verdict.is_admissible(), "{launch} then {now}: {verdict}");
    }
    for (launch, now) in [(1, 5), (5, 1)] {
        match shown(launch, now).refused("below the lowest level") {
            Reason::Platform { what, .. } => assert_eq!(what, PlatformFault::Tcb),
            other => panic!("{launch} then {now}: {other}"),
        }
    }
}

#[test]
fn denied_advisory_is_refused_at_any_status() {
    let name = "SIMULATED-SA-00077";
    let parts: [fn(&mut CollateralSpec, String); 3] = [
        |spec, name| spec.tcb_info.levels[0].advisories.push(name),
        |spec, name| spec.qe_identity.levels[0].advisories.push(name),
        |spec, name| {
            let modules = spec.tcb_info.modules.iter_mut();
            modules.for_each(|it| it.levels[0].advisories.push(name.clone()));
        },
    ];
    for (number, part) in parts.into_iter().enumerate() {
        let shown = collateral(move |spec| part(spec, name.to_owned()));
        let verdict = shown.assert_simulated("an advisory alone refuses nobody");
        assert_eq!(verdict.platform().unwrap().advisories, [name], "{number}");
        let other = shown
            .clone()
            .with(|it| it.policy.refused_advisories = vec!["X".into()]);
        other.assert_simulated("another advisory");
        let list = vec!["X".to_owned(), name.to_owned()];
        let check = shown
            .with(|it| it.policy.refused_advisories = list)
            .failed(name);
        assert!(check.found.contains(name), "{number}: {check:?}");
    }
}

#[test]
fn the_lower_evaluation_number_counts() {
    let shown = |tcb_info, qe_identity, least| {
        collateral(move |spec| {
            spec.tcb_info.evaluation_number = tcb_info;
            spec.qe_identity.evaluation_number = qe_identity;
        })
        .with(|it| it.policy.min_evaluation_number = least)
    };
    for (tcb_info, qe_identity) in [(20, 20), (20, 21), (21, 20)] {
        let verdict = shown(tcb_info, qe_identity, 20).assert_simulated("reached");
        assert_eq!(verdict.platform().unwrap().evaluation_number, 20);
        let check = shown(tcb_info, qe_identity, 21).failed("not reached");
        assert!(
            check.found.contains("20") && check.expected.contains("21"),
            "{check:?}"
        );
    }
}

#[test]
fn an_unknown_status_in_a_policy_allows_nothing_else() {
    for word in ["Revoked", "uptodate", "UpToDate ", "*", ""] {
        let shown = allowing(platform(TcbStatus::UpToDate, 0), &[word], u64::MAX);
        assert!(
            matches!(shown.verdict().class(), Class::Refused(_)),
            "{word:?}"
        );
    }
}

#[test]
fn unknown_age_is_refused_unless_waived_and_then_has_no_validity_period() {
    let unknown = guest().show().with(|it| it.expected.nonce_time = None);
    let check = unknown.failed("unknown age");
    assert_eq!((check.part, check.name), ("binding", "freshness"));
    assert_eq!(check.found, "unknown age");
    let waived = unknown.with(|it| it.policy.any_age = true);
    let verdict = waived.assert_simulated("waived");
    assert_eq!(verdict.valid_until(), 0);
    assert!(verdict.is_of_unknown_age());
    let words = verdict.to_string();
    let expected = "SIMULATED, no hardware, of unknown age: ";
    assert!(words.starts_with(expected), "{words}");
    // the waiver is for what nobody knows: what is known to be old stays old
    let old = waived.with(|it| it.expected.nonce_time = Some(1));
    assert_eq!(old.failed("old").name, "freshness");
    let known = guest().show().verdict();
    assert!(!known.is_of_unknown_age(), "{known}");
}
