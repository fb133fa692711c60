//! The rules of recovery and retention that are simplest to show in a fixed order of events.

use crate::files::inode;
use crate::host::{Failure, TestHost};
use crate::lab::{FILE, KIB, Lab, MIB, NO_SNAPSHOTS, follower};
use crate::platform::DAY_S;
use crate::readonly::Archive;
use std::collections::BTreeSet;
use synod_volume::recovery::{Request, Source, Stall};
use synod_volume::upkeep::{self, Scrub};
use synod_volume::*;

pub(crate) fn lab() -> Lab {
    let mut lab = Lab::new(true, 8 * MIB, NO_SNAPSHOTS);
    rewrite(&mut lab);
    lab
}

/// Replaces the whole file in a checkpoint, and returns that checkpoint's number.
pub(crate) fn rewrite(lab: &mut Lab) -> u64 {
    lab.write(0, KIB).unwrap();
    lab.checkpoint();
    lab.volume.borrow().checkpoint_number()
}

/// Reads the file from the bucket alone.
pub(crate) fn export(lab: &Lab, number: Option<u64>) -> Result<Vec<u8>, Error> {
    let ports = lab.platform.ports(1);
    let (volume, _) = recovery::open_bucket(ports.store(), lab.settings, number, drop)?;
    volume.read(FILE, 0, u64::MAX).run(&*ports.bucket)
}

#[test]
fn what_the_owner_gives_up_stays_for_30_days_by_both_clocks() {
    let year_s = (365 * DAY_S).cast_signed();
    let mut lab = lab();
    let backup = lab.platform.get().clusters[0].backup();
    (0..40).for_each(|_| lab.checkpoint());
    let (number, newer) = (rewrite(&mut lab), lab.file.clone());
    lab.platform.get().clusters[0].cold_start(backup);
    assert_eq!(
        lab.start(Request::default(), |_| None),
        Err(Failure::Unsigned)
    );
    lab.start(Request::default(), |_| Some(1)).unwrap();
    assert_eq!(lab.is_stored(), Ok(false));
    for (guard_s, cluster_s) in [(0, 0), (year_s, 0), (-year_s, 0), (0, year_s)] {
        lab.platform.get().step_clocks(guard_s, cluster_s);
        lab.pass_days(0);
    }
    lab.pass_days(29);
    assert!(export(&lab, Some(number)) == Ok(newer), "a hold ends early");
    lab.pass_days(2);
    assert_eq!(export(&lab, Some(number)), Err(Error::NoSnapshot(number)));
}

/// The cluster returns to a state before a snapshot's restore, and goes on while the bucket hides that restore.
#[test]
fn a_restore_ranks_after_new_writes_and_before_the_files_that_it_gave_up() {
    for writes_again in [false, true] {
        let retention = Retention {
            recent: 4,
            ..NO_SNAPSHOTS
        };
        let mut lab = Lab::new(true, 8 * MIB, retention);
        lab.write(0, KIB).unwrap();
        let snapshot = lab.volume.borrow_mut().take_snapshot().unwrap();
        lab.checkpoint();
        let mut expected = lab.file.clone();
        let last = rewrite(&mut lab);
        let backup = lab.platform.get().clusters[0].backup();
        (0..10).for_each(|_| _ = rewrite(&mut lab));
        lab.restore(Source::Snapshot(snapshot));
        lab.checkpoint();
        {
            let mut platform = lab.platform.get();
            let later = platform.listed_roots().filter(|it| it.checkpoint > last);
            platform.hidden = later.map(ObjectId::Root).collect();
            platform.clusters[0].restore(backup);
        }
        lab.start(Request::default(), |_| Some(0)).unwrap();
        if writes_again {
            lab.write(0, KIB).unwrap();
            expected = lab.file.clone();
        }
        lab.checkpoint();
        lab.platform.get().hidden.clear();
        assert!(export(&lab, None) == Ok(expected), "{writes_again}");
    }
}

/// Without a bucket, the packs of a restore can take several commits. Its version must not precede them, or the files
/// that a crash leaves would rank as those of the snapshot.
#[test]
fn a_restore_that_crashes_gives_the_old_files_no_new_version() {
    let retention = Retention {
        recent: 4,
        ..NO_SNAPSHOTS
    };
    let mut lab = Lab::new(false, 32 * MIB, retention);
    lab.write(0, KIB).unwrap();
    // Half of each pack dies, so that the restore has packs to clean.
    let (files, data) = ((3..131).map(Ino), bytes::Bytes::from(vec![1; 32 << 10]));
    for ino in files.clone() {
        let changes = [
            Change::Inode(ino, inode(32 * KIB)),
            Change::Write(ino, 0, data.clone()),
        ];
        upkeep::fill(&mut lab.writer, &lab.volume, &changes).unwrap();
    }
    lab.checkpoint();
    for ino in files.step_by(2) {
        upkeep::fill(&mut lab.writer, &lab.volume, &[Change::Inode(ino, None)]).unwrap();
    }
    let snapshot = lab.volume.borrow_mut().take_snapshot().unwrap();
    lab.checkpoint();
    lab.write(0, KIB).unwrap();
    lab.writer.flush(&lab.volume).unwrap();
    let stored_ops = |lab: &Lab| {
        let (mut follower, reading) = follower(&lab.platform, lab.settings);
        follower.load(&reading).unwrap().last().0
    };
    let mut decided = 0;
    while lab.is_stored() == Ok(true) {
        let request = Request {
            restore: Some(Source::Snapshot(snapshot)),
            ..Request::default()
        };
        let before = stored_ops(&lab);
        lab.platform.get().faults.crashes = 0.15;
        let _ = lab.start(request, |_| Some(0));
        lab.platform.get().faults.crashes = 0.0;
        // The owner's decision is one operation, and the restore is another.
        let ops = stored_ops(&lab) - before;
        assert_eq!(lab.is_stored(), Ok(ops < 2));
        decided += u32::from(ops == 1);
    }
    assert!(decided > 0, "no crash has followed the decision");
}

#[test]
fn a_copy_of_the_bucket_that_was_made_during_writes_restores_with_read_access() {
    let mut lab = lab();
    let (file, packs) = (lab.file.clone(), lab.platform.get().packs.clone());
    for _ in 1..NO_SNAPSHOTS.garbage_s {
        rewrite(&mut lab);
        lab.pass_second();
    }
    let mut objects = BTreeSet::from_iter(lab.platform.get().objects());
    objects.retain(|it| !matches!(it, ObjectId::Pack(id) if !packs.contains_key(id)));
    let copy = Archive::new(&lab.platform, Some(objects));
    (lab.site, lab.file) = (1, file);
    lab.platform.get().packs.clear();
    let request = Request {
        restore: Some(Source::Bucket),
        from_bucket: Some(&copy),
        ..Request::default()
    };
    assert_eq!(
        lab.start(request, |_| Some(0)),
        Ok(()),
        "a copy of the bucket does not restore"
    );
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn an_accepted_loss_keeps_a_snapshot_first_and_works_once() {
    let mut lab = lab();
    let pack = upkeep::newest_packs(&lab.volume)[2].0;
    lab.overwrite(10);
    lab.restart();
    lab.platform.get().hidden.insert(ObjectId::Pack(pack));
    assert_eq!(lab.is_stored(), Err(Error::Damaged(pack)));
    let (lost, file) = (BTreeSet::from([pack]), lab.file.clone());
    let digest = lab.volume.borrow().loss_digest(&lost);
    lab.volume.get_mut().accept_loss(lost.clone());
    lab.pass_second();
    assert!(
        !lab.volume.borrow().is_loss_accepted(pack),
        "a loss precedes its snapshot"
    );
    let number = lab.volume.borrow().snapshots()[0].number;
    upkeep::publish_root(&lab.volume, lab.writer.ports()).unwrap();
    lab.pass_second();
    lab.restart();
    assert!(lab.volume.borrow().is_loss_accepted(pack));

    lab.platform.get().hidden.clear();
    Scrub::default()
        .step(&lab.volume, lab.writer.ports())
        .unwrap();
    assert!(
        !lab.volume.borrow().is_loss_accepted(pack),
        "an approval works twice"
    );
    assert_ne!(
        lab.volume.borrow().loss_digest(&lost),
        digest,
        "an approval works twice"
    );
    rewrite(&mut lab);
    lab.pass_days(29);
    lab.restore(Source::Snapshot(number));
    lab.file = file;
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn the_restore_of_a_snapshot_ends_an_accepted_loss() {
    let mut lab = lab();
    let pack = upkeep::newest_packs(&lab.volume)[2].0;
    lab.volume.get_mut().accept_loss(BTreeSet::from([pack]));
    lab.checkpoint();
    lab.pass_second();
    assert!(lab.volume.borrow().is_loss_accepted(pack));
    let number = lab.volume.borrow().snapshots()[0].number;
    lab.restore(Source::Snapshot(number));
    lab.restart();
    assert!(
        !lab.volume.borrow().is_loss_accepted(pack),
        "an approval outlives a restore"
    );
}

#[test]
fn the_scrub_resumes_after_a_restart_and_reads_each_pack_once_a_month() {
    let mut lab = lab();
    lab.append(512 * KIB);
    lab.checkpoint();
    let mut packs = upkeep::newest_packs(&lab.volume);
    packs.retain(|(_, bytes)| *bytes > 100 * KIB);
    assert!(packs.len() > 2);
    for (days, reads) in [(0, 1), (29, 1), (2, 2)] {
        lab.pass_days(days);
        for _ in 0..10 {
            Scrub::default()
                .step(&lab.volume, lab.writer.ports())
                .unwrap();
            lab.volume.get_mut().request_checkpoint();
            lab.pass_second();
            lab.restart();
        }
        for (id, _) in &packs {
            let count = lab
                .platform
                .get()
                .downloads
                .iter()
                .filter(|it| *it == id)
                .count();
            assert_eq!(count, reads, "the scrub loses its place");
        }
    }
}

#[test]
fn refused_deletes_stop_no_checkpoint_and_are_repeated() {
    let mut lab = lab();
    let old = upkeep::newest_packs(&lab.volume);
    lab.platform.get().faults.refused_deletes = 1.0;
    for _ in 0..3 {
        rewrite(&mut lab);
        lab.pass_days(0);
    }
    assert!(export(&lab, None).unwrap() == lab.file);
    assert_eq!(upkeep::collect(&lab.volume, lab.writer.ports()), Ok(false));
    lab.platform.get().faults.refused_deletes = 0.0;
    lab.pass_second();
    assert!(
        old.iter()
            .all(|(id, _)| !lab.platform.get().packs.contains_key(id)),
        "garbage stays"
    );
}

#[test]
fn a_requested_checkpoint_brings_the_bucket_up_to_date() {
    let mut lab = lab();
    lab.overwrite(10);
    lab.volume.get_mut().request_checkpoint();
    lab.pass_second();
    assert!(
        !lab.volume.borrow().is_in_bucket(),
        "a stop leaves the bucket behind"
    );
    upkeep::publish_root(&lab.volume, lab.writer.ports()).unwrap();
    assert!(lab.volume.borrow().is_in_bucket());
    assert!(export(&lab, None).unwrap() == lab.file);
}

#[test]
fn a_frozen_copy_exits_if_a_later_run_has_all_its_writes() {
    let mut lab = lab();
    let (mut follower, reading) = crate::lab::follower(&lab.platform, lab.settings);
    let (mut writer, volume) = follower.claim(&reading, Permission::Ordinary).unwrap();
    (0..2).for_each(|_| lab.restart());
    lab.overwrite(10);
    let disks = lab.platform.get().clusters[0].backup();
    lab.platform.get().clusters[0].cold_start(disks);
    assert_eq!(writer.commit(&volume), Err(Error::Behind));
    let result =
        Stall::default().resolve(&TestHost::new(&lab.disk, |_| None), &mut writer, &volume);
    assert_eq!(
        result,
        Err(Error::Superseded.into()),
        "a replaced copy asks the owner"
    );
}

#[test]
fn the_objects_of_a_restored_cluster_make_room_for_the_approved_commit() {
    let mut lab = lab();
    lab.append(768 * KIB);
    // The backup's further records fit beside the copy's, but not together with the next commit.
    let counter = lab.platform.get().reading(0).counter.unwrap();
    for number in 0..8 {
        let record = (format!("r{number}").into(), vec![1; 960 << 10].into());
        let staged = lab.writer.ports().cluster.stage(&counter, &[record]);
        assert_eq!(staged, Ok(true));
    }
    let backup = lab.platform.get().clusters[0].backup();
    lab.platform.get().clusters[0].restore(backup);
    assert_eq!(lab.writer.flush(&lab.volume), Err(Error::Behind));
    let host = TestHost::new(&lab.disk, |_| Some((0, [1; 8])));
    let approved = Stall::default().resolve(&host, &mut lab.writer, &lab.volume);
    assert_eq!(approved, Ok(()));
    assert_eq!(lab.writer.flush(&lab.volume), Ok(()));
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn nothing_is_deleted_before_its_commit_or_after_a_rollback() {
    let mut lab = lab();
    let (old, file) = (lab.platform.get().clusters[0].backup(), lab.file.clone());
    rewrite(&mut lab);
    lab.checkpoint();
    lab.platform.get().pass(10);
    upkeep::checkpoint(&lab.volume, lab.writer.ports()).unwrap();
    upkeep::collect(&lab.volume, lab.writer.ports()).unwrap();
    assert!(
        lab.platform.get().journal.deleted.is_empty(),
        "a delete precedes its commit"
    );
    lab.writer.flush(&lab.volume).unwrap();
    assert!(lab.volume.borrow().pending_deletes() > 0);
    lab.platform.get().clusters[0].cold_start(old);
    upkeep::collect(&lab.volume, lab.writer.ports()).unwrap();
    lab.file = file;
    assert_eq!(lab.is_stored(), Ok(true), "a needed pack is deleted");
}

#[test]
fn a_start_waits_for_a_newer_root_that_is_unreadable_for_a_moment() {
    let lab = lab();
    let roots = lab.platform.get().roots.clone();
    lab.platform
        .get()
        .roots
        .values_mut()
        .for_each(|it| it.clear());
    let mut host = TestHost::new(&lab.disk, |_| None);
    host.pause =
        Box::new(|| std::mem::replace(&mut lab.platform.get().roots, roots.clone()) != roots);
    let mut follower = Follower::new(lab.platform.ports(1), Rules::default(), lab.settings, None);
    let result = recovery::check(&host, &mut follower, Request::default());
    assert_eq!(result, Err(Failure::Unsigned), "a new counter starts empty");
}

#[test]
fn a_second_approval_joins_a_loss_that_waits_for_its_snapshot() {
    let mut lab = lab();
    let packs = upkeep::newest_packs(&lab.volume);
    for (id, _) in &packs {
        lab.volume.get_mut().accept_loss(BTreeSet::from([*id]));
    }
    lab.checkpoint();
    assert!(
        packs.len() > 1
            && packs
                .iter()
                .all(|(id, _)| lab.volume.borrow().is_loss_accepted(*id))
    );
}

#[test]
fn an_export_outlives_the_loss_of_any_leaf_and_takes_no_gap_for_a_hole() {
    const FILES: u64 = 200;
    let mut lab = Lab::new(true, 8 * MIB, NO_SNAPSHOTS);
    let contents = |number: u64| format!("contents of {number}");
    for number in 10..10 + FILES {
        let changes = [
            Change::Inode(Ino(number), inode(contents(number).len() as u64)),
            Change::Entry(ROOT, number.to_string().into(), Some(Ino(number))),
            Change::Write(Ino(number), 0, contents(number).into()),
        ];
        upkeep::fill(&mut lab.writer, &lab.volume, &changes).unwrap();
    }
    lab.checkpoint();
    let pack = upkeep::newest_packs(&lab.volume)[1].0;
    rewrite(&mut lab);
    let good = lab.platform.get().packs[&pack].clone();
    let ports = lab.platform.ports(1);
    let mut seen = BTreeSet::new();
    for at in (0..good.len()).step_by(500) {
        let mut bytes = good.to_vec();
        bytes[at] ^= 1;
        lab.platform.get().packs.insert(pack, bytes.into());
        let (volume, _) = recovery::open_bucket(ports.store(), lab.settings, None, drop).unwrap();
        assert_eq!(
            lab.is_stored().is_ok(),
            volume.index_gaps().packs().is_empty()
        );
        let files = Vec::from_iter(volume.tree().entries(ROOT).filter(|(_, ino)| *ino != FILE));
        assert_eq!(files.len() as u64, FILES);
        let mut whole = 0;
        for (name, ino) in files {
            let data = volume.read(ino, 0, u64::MAX).run(&*ports.bucket).unwrap();
            let gaps = volume.index_gaps().of_file(ino, data.len() as u64);
            let lost = match gaps.first() {
                Some((bytes, _)) if bytes.end == u64::MAX => "inode",
                Some(_) => "block",
                None if name.starts_with(b"lost+found") => "name",
                None => "nothing",
            };
            assert_eq!(data == contents(ino.0).as_bytes(), lost != "block");
            whole += u64::from(gaps.is_empty());
            seen.insert(lost);
        }
        assert!(whole > FILES / 2);
    }
    assert_eq!(Vec::from_iter(seen), ["block", "inode", "name", "nothing"]);
}
