//! Starts that find objects which the bucket lists, but does not deliver.

use crate::host::{Failure, TestHost};
use crate::lab::Lab;
use crate::platform::Backup;
use crate::recoveries::{export, lab, rewrite};
use std::cell::Cell;
use synod_volume::recovery::{Question, Relation, Request, Source};
use synod_volume::*;

fn backup(lab: &Lab) -> Backup {
    lab.platform.get().clusters[lab.site].backup()
}

/// Restarts the cluster without a loss. The lab's options accept that.
fn cold_start(lab: &Lab) {
    let disks = backup(lab);
    lab.platform.get().clusters[lab.site].cold_start(disks);
}

fn refuse(lab: &Lab, is_refused: impl Fn(&RootId) -> bool) {
    let mut platform = lab.platform.get();
    let roots = Vec::from_iter(platform.listed_roots().filter(is_refused));
    assert!(!roots.is_empty());
    platform.refuse(&roots);
}

/// Starts without a signature, and returns the question if there is one.
fn question(lab: &mut Lab) -> Option<Question> {
    let mut asked = None;
    let result = lab.start(Request::default(), |it| {
        asked = Some(it.clone());
        None
    });
    assert_eq!(result.err(), asked.as_ref().map(|_| Failure::Unsigned));
    asked
}

#[test]
fn a_new_cluster_starts_empty_only_with_an_approval() {
    let mut lab = lab();
    refuse(&lab, |_| true);
    lab.site = 1;
    let asked = question(&mut lab).expect("a new counter starts empty");
    assert_eq!(asked.choices[0].facts.unwrap().relation, Relation::Older);
    lab.start(Request::default(), |_| Some(0)).unwrap();
    cold_start(&lab);
    assert!(question(&mut lab).is_none());
}

#[test]
fn a_refused_root_is_given_up_once_and_stays_restorable() {
    let mut lab = lab();
    let old = backup(&lab);
    let (number, newer) = (rewrite(&mut lab), lab.file.clone());
    refuse(&lab, |it| it.checkpoint == number);
    lab.platform.get().clusters[0].cold_start(old);
    assert!(
        question(&mut lab).is_some(),
        "a start passes over a refused root"
    );
    lab.start(Request::default(), |_| Some(0)).unwrap();
    cold_start(&lab);
    assert!(
        question(&mut lab).is_none(),
        "a root that was given up blocks again"
    );
    lab.pass_days(0);
    lab.pass_days(29);
    lab.platform.get().hidden.clear();
    assert!(export(&lab, Some(number)) == Ok(newer));
}

#[test]
fn a_forged_name_gives_up_no_other_root() {
    let mut lab = lab();
    let old = backup(&lab);
    rewrite(&mut lab);
    let real = lab.platform.get().listed_roots().last().unwrap();
    // The name has the real root's run, and more operations.
    let name = real.to_string();
    let mut parts = Vec::from_iter(name.split('.'));
    parts[1] = "1000000";
    let forged = RootId::parse(&parts.join(".")).unwrap();
    lab.platform.get().roots.insert(forged, "forged".into());
    lab.platform.get().hidden.insert(ObjectId::Root(real));
    lab.platform.get().clusters[0].cold_start(old);
    assert!(question(&mut lab).is_some());
    lab.start(Request::default(), |_| Some(0)).unwrap();

    cold_start(&lab);
    lab.platform.get().refuse(&[real]);
    assert!(
        question(&mut lab).is_some(),
        "a forged name gives up a refused root"
    );
    lab.platform.get().hidden.clear();
    let asked = question(&mut lab).expect("a forged name gives up a readable root");
    assert!(
        asked
            .choices
            .iter()
            .any(|it| it.digest == real.digest && it.facts.is_some_and(|it| !it.is_given_up))
    );
}

#[test]
fn another_folder_counts_only_if_the_start_needs_an_approval() {
    let mut lab = lab();
    let (old, first) = (backup(&lab), lab.volume.borrow().id());
    let number = lab.volume.borrow().checkpoint_number();
    rewrite(&mut lab);
    lab.restore(Source::Snapshot(number));
    rewrite(&mut lab);
    assert_ne!(lab.volume.borrow().id(), first);
    // The cluster's own folder has nothing newer than the backup.
    lab.platform
        .get()
        .roots
        .retain(|id, _| id.volume != first || id.checkpoint <= number);
    refuse(&lab, |it| it.volume != first);

    let pauses = |lab: &Lab| {
        let count = Cell::new(0);
        let mut host = TestHost::new(&lab.disk, |_| None);
        host.pause = Box::new(|| count.replace(count.get() + 1) < 2);
        let mut follower =
            Follower::new(lab.platform.ports(0), Rules::default(), lab.settings, None);
        let result = recovery::check(&host, &mut follower, Request::default());
        (result, count.get())
    };
    lab.platform.get().clusters[0].cold_start(old.clone());
    assert_eq!(pauses(&lab), (Ok(()), 0), "a drill stops the original");
    lab.platform.get().clusters[0].restore(old);
    assert_eq!(
        pauses(&lab),
        (Err(Failure::Unsigned), 3),
        "the other folder is ignored"
    );
}

#[test]
fn refused_packs_are_skipped_for_a_restore_and_after_the_claim() {
    let lab = lab();
    let follower = || Follower::new(lab.platform.ports(0), Rules::default(), lab.settings, None);
    for restore in [None, Some(Source::Bucket)] {
        let host = TestHost::new(&lab.disk, |_| None);
        let request = Request {
            restore,
            ..Request::default()
        };
        assert_eq!(
            recovery::check(&host, &mut follower(), request).is_err(),
            restore.is_some()
        );
        assert_eq!(host.skips_refused_packs.get(), restore.is_some());
    }
    let host = TestHost::new(&lab.disk, |_| None);
    recovery::take_over(&host, &mut follower(), Request::default()).unwrap();
    assert!(host.skips_refused_packs.get());
}
