//! How long the cluster's backups keep a volume's garbage.

use crate::recoveries::{export, lab, rewrite};
use synod_volume::Error;
use synod_volume::recovery::Request;

#[test]
fn garbage_waits_a_week_for_a_list_of_the_backups_and_says_so() {
    let mut lab = lab();
    let (listed, listed_file) = (lab.volume.borrow().checkpoint_number(), lab.file.clone());
    let backup = lab.platform.get().clusters[0].backup();
    lab.platform.get().clusters[0].backups.push(backup);
    rewrite(&mut lab);
    lab.platform.get().faults.unknown_backups = 1.0;
    rewrite(&mut lab);
    let (number, old) = (rewrite(&mut lab), lab.file.clone());
    rewrite(&mut lab);
    lab.pass_days(0);
    lab.pass_days(1);
    lab.pass_days(5);
    assert!(export(&lab, Some(number)) == Ok(old), "the wait ends early");
    assert!(lab.volume.borrow().waits_for_backups());
    lab.pass_days(2);
    assert_eq!(export(&lab, Some(number)), Err(Error::NoSnapshot(number)));
    assert!(
        export(&lab, Some(listed)) == Ok(listed_file),
        "a listed backup"
    );
    lab.platform.get().faults.unknown_backups = 0.0;
    lab.pass_days(0);
    assert!(!lab.volume.borrow().waits_for_backups());
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn only_a_backup_from_before_a_recovery_stops_keeping_its_files() {
    for has_recovery in [false, true] {
        let mut lab = lab();
        let (number, old) = (rewrite(&mut lab), lab.file.clone());
        let backup = lab.platform.get().clusters[0].backup();
        lab.platform.get().clusters[0].backups.push(backup.clone());
        if has_recovery {
            lab.platform.get().clusters[0].restore(backup);
            lab.start(Request::default(), |_| Some(0)).unwrap();
        }
        rewrite(&mut lab);
        lab.pass_days(0);
        lab.pass_days(29);
        assert!(export(&lab, Some(number)) == Ok(old.clone()));
        lab.pass_days(2);
        let expected = match has_recovery {
            true => Err(Error::NoSnapshot(number)),
            false => Ok(old),
        };
        assert!(export(&lab, Some(number)) == expected, "{has_recovery}");
    }
}

#[test]
fn a_short_failure_of_the_list_costs_an_old_backup_nothing() {
    let mut lab = lab();
    let (number, old) = (rewrite(&mut lab), lab.file.clone());
    let backup = lab.platform.get().clusters[0].backup();
    lab.platform.get().clusters[0].backups.push(backup);
    rewrite(&mut lab);
    for (unknown_backups, days) in [(0.0, 0), (0.0, 20), (1.0, 20), (1.0, 6), (0.0, 0), (1.0, 6)] {
        lab.platform.get().faults.unknown_backups = unknown_backups;
        lab.pass_days(days);
    }
    assert!(export(&lab, Some(number)) == Ok(old));
}
