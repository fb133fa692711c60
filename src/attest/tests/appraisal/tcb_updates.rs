//! Intel's real demotion of 2026-08-13, and the grace period after it.

use crate::own::{NOW, guest_with};
use crate::real;
use dstack_simulator::hardware::TcbStatus;
use synod_attest::{Policy, Reason, TrustRoots, tcb, verify_platform};

const DAY_S: u64 = 86_400;
/// 2026-08-13, when evaluation 20 became standard.
const DEMOTED_AT: u64 = 1_786_579_200;

fn with_grace(grace_s: u64) -> Policy {
    Policy {
        tcb_statuses: vec!["UpToDate".to_owned(), "OutOfDate".to_owned()],
        out_of_date_grace_s: grace_s,
        ..Policy::default()
    }
}

#[test]
fn the_grace_period_starts_on_the_day_intel_demoted_a_real_platform() {
    let test = "the_grace_period_starts_on_the_day_intel_demoted_a_real_platform";
    let august = real::collateral(test, "../dstack-0.6/collateral-b0c06f-2026-08.json");
    let (Some(quote), Some(august)) = (real::quote(test, real::A), august) else {
        return;
    };
    let roots = TrustRoots::production();
    let reason = |collateral, policy: &Policy, now| {
        verify_platform(&quote, Some(collateral), policy, &roots, now).reason
    };
    let rejected = Some(Reason::Check("TCB status"));
    let (policy, end) = (with_grace(14 * DAY_S), DEMOTED_AT + 14 * DAY_S);
    assert_eq!(reason(&august, &policy, DEMOTED_AT + DAY_S), None);
    assert_eq!(reason(&august, &policy, end), None);
    assert_eq!(reason(&august, &policy, end + 1), rejected);
    assert_eq!(reason(&august, &with_grace(0), end), rejected);
    // Collateral that Intel issued later does not start the period again.
    let (file, in_october) = real::B0C06F_2026;
    let october = real::collateral(test, file).unwrap();
    assert_eq!(reason(&october, &policy, in_october), rejected);

    let assessed = tcb::assess(&quote, &august, &policy, &roots, end).unwrap();
    assert!(assessed.demoted && assessed.status == "OutOfDate");
    assert_eq!(assessed.demoted_at, Some(DEMOTED_AT));
    assert_eq!(assessed.grace_until, Some(end));
    let strict = tcb::assess(&quote, &august, &Policy::default(), &roots, end).unwrap();
    assert_eq!((strict.demoted, strict.grace_until), (true, None));

    let (file, in_2025) = real::B0C06F_2025;
    let before = real::collateral(test, file).unwrap();
    let assessed = tcb::assess(&quote, &before, &policy, &roots, in_2025).unwrap();
    assert_eq!((assessed.demoted, assessed.demoted_at), (false, None));
    let mut forged = august.clone();
    forged.tcb_info = forged.tcb_info.replace("2025-08-13", "2025-09-13");
    assert!(tcb::assess(&quote, &forged, &policy, &roots, end).is_err());
}

#[test]
fn a_verdict_ends_with_the_grace_period_of_the_component_demoted_first() {
    // The platform was demoted 3 days ago, and its TDX module 10 days ago.
    let shown = guest_with(|guest| {
        guest.collateral = Box::new(|spec| {
            let successor = |days_ago: u64| NOW - (365 + days_ago) * DAY_S;
            let levels = &mut spec.tcb_info.levels;
            let mut newer = levels[0].clone();
            (newer.pce_svn, newer.date) = (newer.pce_svn + 1, successor(3));
            (levels[0].status, levels[0].date) = (TcbStatus::OutOfDate, successor(100));
            levels.truncate(1);
            levels.insert(0, newer);
            for module in &mut spec.tcb_info.modules {
                let levels = &mut module.levels;
                let mut newer = levels[0].clone();
                (newer.isv_svn, newer.date) = (u8::MAX, successor(10));
                (levels[0].status, levels[0].date) = (TcbStatus::OutOfDate, successor(100));
                levels.truncate(1);
                levels.insert(0, newer);
            }
        });
    });
    let graced = |grace_s| {
        shown.clone().with(|it| {
            it.policy.tcb_statuses = with_grace(grace_s).tcb_statuses;
            it.policy.out_of_date_grace_s = grace_s;
        })
    };
    let verdict = graced(10 * DAY_S + 60).assert_simulated("a minute is left");
    assert_eq!(verdict.valid_until(), NOW + 60);
    assert_eq!(graced(9 * DAY_S).failed("the module").name, "TCB status");
}
