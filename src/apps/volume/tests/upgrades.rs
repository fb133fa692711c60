//! The snapshot that precedes each change of an application's version.

use crate::lab::{FILE, KIB, Lab, MIB, NO_SNAPSHOTS};
use crate::recoveries::{export, rewrite};
use synod_volume::recovery::Source;
use synod_volume::{Author, Change, ROOT, upkeep};

const ONE: [u8; 32] = [1; 32];
const TWO: [u8; 32] = [2; 32];

/// A volume that keeps no scheduled snapshots, and that no version has run on.
fn lab(has_bucket: bool) -> Lab {
    let mut lab = Lab::new(has_bucket, 64 * MIB, NO_SNAPSHOTS);
    lab.append(256 * KIB);
    let name = Change::Entry(ROOT, "file".into(), Some(FILE));
    upkeep::fill(&mut lab.writer, &lab.volume, &[name]).unwrap();
    lab.checkpoint();
    lab
}

/// Starts a version on a new guard, and returns the snapshot that it had to wait for.
fn run(lab: &mut Lab, version: [u8; 32]) -> Option<(u64, Author)> {
    lab.restart();
    let must_wait = !lab.volume.borrow_mut().admit_version(version);
    if must_wait {
        assert!(!lab.volume.borrow_mut().admit_version(version));
        lab.checkpoint();
        assert!(lab.volume.borrow_mut().admit_version(version));
    }
    lab.writer.flush(&lab.volume).unwrap();
    let volume = lab.volume.borrow();
    let number = volume.checkpoint_number();
    must_wait.then(|| (number, volume.author_before_upgrade(number).unwrap()))
}

fn is_listed(lab: &Lab, number: u64) -> bool {
    let volume = lab.volume.borrow();
    volume.snapshots().iter().any(|it| it.number == number)
}

#[test]
fn only_a_change_of_the_version_or_a_restore_takes_a_snapshot() {
    let mut lab = lab(true);
    let (first, author) = run(&mut lab, ONE).unwrap();
    assert_eq!(author, Author::Unknown);
    rewrite(&mut lab);
    assert_eq!(run(&mut lab, ONE), None);
    assert_eq!(run(&mut lab, TWO).unwrap().1, Author::Version(ONE));
    assert_eq!(run(&mut lab, ONE).unwrap().1, Author::Version(TWO));
    lab.restore(Source::Snapshot(first));
    assert_eq!(run(&mut lab, ONE).unwrap().1, Author::Restore);
}

#[test]
fn a_crash_before_the_commit_admits_no_version() {
    let mut lab = lab(true);
    run(&mut lab, ONE);
    assert!(!lab.volume.borrow_mut().admit_version(TWO));
    upkeep::checkpoint(&lab.volume, lab.writer.ports()).unwrap();
    assert!(!lab.volume.borrow_mut().admit_version(TWO));
    assert_eq!(run(&mut lab, ONE), None);
    assert!(run(&mut lab, TWO).is_some());
}

#[test]
fn the_snapshot_stays_for_a_week_through_upgrades_reverts_and_restarts() {
    let mut lab = lab(true);
    run(&mut lab, ONE);
    let (files, (number, _)) = (lab.file.clone(), run(&mut lab, TWO).unwrap());
    for version in [TWO, ONE, [3; 32], TWO, TWO, ONE] {
        rewrite(&mut lab);
        lab.pass_days(1);
        run(&mut lab, version);
    }
    assert!(is_listed(&lab, number));
    assert!(export(&lab, Some(number)) == Ok(files));
    lab.pass_days(1);
    assert!(!is_listed(&lab, number));
}

#[test]
fn a_volume_without_a_bucket_or_without_files_takes_none() {
    for mut lab in [lab(false), Lab::new(true, 64 * MIB, NO_SNAPSHOTS)] {
        assert_eq!((run(&mut lab, ONE), run(&mut lab, TWO)), (None, None));
    }
}
