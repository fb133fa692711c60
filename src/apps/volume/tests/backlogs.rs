//! Commits whose records do not fit in one request, and what can happen before the last request.

use crate::files::{inode, noise};
use crate::host::TestHost;
use crate::lab::{FILE, KIB, Lab, MIB, NO_SNAPSHOTS, follower};
use crate::platform::Shared;
use synod_volume::*;

/// A sync waits for five records.
fn backlog() -> Lab {
    backlog_for_checkpoints_of(32 * MIB)
}

fn backlog_for_checkpoints_of(checkpoint_bytes: u64) -> Lab {
    let mut lab = Lab::new(true, 32 * MIB, NO_SNAPSHOTS);
    (lab.settings.record_bytes, lab.settings.checkpoint_bytes) = (100 * KIB, checkpoint_bytes);
    lab.restart();
    for _ in 0..5 {
        let data = noise(&mut lab.platform.get().rng, 64 << 10);
        let offset = lab.file.len() as u64;
        lab.file.extend_from_slice(&data);
        let size = Change::Inode(FILE, inode(lab.file.len() as u64));
        let mut volume = lab.volume.borrow_mut();
        let op = volume.submit(vec![size, Change::Write(FILE, offset, data)]);
        volume.request(op.unwrap());
    }
    lab
}

fn counter(platform: &Shared) -> u64 {
    platform.get().reading(0).counter.unwrap().value
}

fn objects(platform: &Shared) -> usize {
    platform.get().clusters[0].disks.view.objects.len()
}

fn assert_committed(lab: &Lab) {
    let volume = lab.volume.borrow();
    assert_eq!(volume.committed(), volume.last());
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn a_backlog_advances_the_counter_once_if_the_cluster_can_stage() {
    for (can_stage, writes) in [(true, 1), (false, 5)] {
        let mut lab = backlog();
        lab.platform.get().can_stage = can_stage;
        let before = counter(&lab.platform);
        lab.writer.commit(&lab.volume).unwrap();
        assert_eq!(counter(&lab.platform) - before, writes);
        assert_committed(&lab);
    }
}

#[test]
fn a_takeover_refuses_the_commit_and_removes_the_staged_records() {
    let mut lab = backlog();
    let (before, settings) = (objects(&lab.platform), lab.settings);
    let old = lab.platform.get().reading(0).counter.unwrap();
    lab.platform.get().after_staging = Some(Box::new(move |platform| {
        assert_eq!(objects(platform), before + 4);
        let (mut successor, reading) = follower(platform, settings);
        successor.claim(&reading, Permission::Ordinary).unwrap();
    }));
    assert_eq!(lab.writer.commit(&lab.volume), Err(Error::Superseded));
    let late = [("r late".into(), "record".into())];
    assert_eq!(lab.writer.ports().cluster.stage(&old, &late), Ok(true));
    assert_eq!(objects(&lab.platform), before);
}

#[test]
fn a_cold_start_that_loses_staged_records_makes_the_copy_store_them_again() {
    for can_stage in [true, false] {
        let mut lab = backlog();
        let disks = lab.platform.get().clusters[0].backup();
        lab.platform.get().after_staging = Some(Box::new(move |platform| {
            platform.get().clusters[0].cold_start(disks);
            // The disks may be from before feature level 5.
            platform.get().can_stage = can_stage;
        }));
        lab.writer.commit(&lab.volume).unwrap();
        assert_committed(&lab);
    }
}

#[test]
fn a_commit_is_refused_while_a_staged_record_is_missing() {
    let mut lab = backlog();
    let (before, disks) = (
        counter(&lab.platform),
        lab.platform.get().clusters[0].disks.clone(),
    );
    lab.platform.get().after_staging = Some(Box::new(|platform| {
        platform.get().clusters[0].disks = disks
    }));
    assert_eq!(lab.writer.commit(&lab.volume), Err(Error::Full));
    assert_eq!(counter(&lab.platform), before);
    lab.writer.commit(&lab.volume).unwrap();
    assert_committed(&lab);
}

#[test]
fn a_copy_that_waits_for_its_owner_does_not_stage_again() {
    let mut lab = backlog();
    let disks = lab.platform.get().clusters[0].backup();
    lab.platform.get().clusters[0].restore(disks);
    for _ in 0..3 {
        assert_eq!(lab.writer.commit(&lab.volume), Err(Error::Behind));
        assert_eq!(lab.platform.get().staged, 4);
    }
}

#[test]
fn an_approved_commit_keeps_the_records_that_an_audit_took_for_strays() {
    let mut lab = backlog();
    lab.platform.get().after_staging = Some(Box::new(|platform| {
        let disks = platform.get().clusters[0].backup();
        platform.get().clusters[0].restore(disks);
    }));
    assert_eq!(lab.writer.commit(&lab.volume), Err(Error::Behind));
    let audit = upkeep::Audit::default().step(&lab.volume, lab.writer.ports());
    assert_eq!(audit, Ok(false));
    let host = TestHost::new(&lab.disk, |_| Some((0, [1; 8])));
    let approved = recovery::Stall::default().resolve(&host, &mut lab.writer, &lab.volume);
    assert_eq!(approved, Ok(()));
    lab.writer.flush(&lab.volume).unwrap();
    assert_committed(&lab);
}

#[test]
fn a_large_backlog_waits_for_a_checkpoint_only_while_the_bucket_keeps_up() {
    let mut lab = backlog_for_checkpoints_of(400 * KIB);
    assert!(lab.volume.borrow().wants_checkpoint() && !lab.volume.borrow().wants_commit_now());
    upkeep::checkpoint(&lab.volume, lab.writer.ports()).unwrap();
    assert!(lab.volume.borrow().wants_commit_now());
    lab.writer.commit(&lab.volume).unwrap();
    assert_committed(&lab);
    assert_eq!(lab.platform.get().staged, 0);

    let lab = backlog_for_checkpoints_of(400 * KIB);
    let now_s = lab.platform.get().now.guard_s;
    (0..4).for_each(|_| lab.volume.borrow_mut().tick(now_s));
    assert!(lab.volume.borrow().wants_commit_now());

    let mut lab = backlog_for_checkpoints_of(400 * KIB);
    lab.writer.flush(&lab.volume).unwrap();
    assert_committed(&lab);
}
