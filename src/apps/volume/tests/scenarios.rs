//! Space, repair and recovery, each in a fixed order of events.

use crate::host::Failure;
use crate::lab::{FILE, KIB, Lab, MIB, NO_SNAPSHOTS, follower};
use crate::platform::Shared;
use bytes::Bytes;
use synod_volume::recovery::{Request, Source};
use synod_volume::upkeep::{self, Audit, Scrub};
use synod_volume::*;

#[test]
fn a_full_volume_takes_overwrites_at_a_bounded_cost() {
    for recent in [0, 3] {
        let mut lab = Lab::new(
            false,
            6 * MIB,
            Retention {
                interval_s: 1,
                recent,
                ..NO_SNAPSHOTS
            },
        );
        while lab.write(lab.file.len() as u64, 64 * KIB).is_ok() {}
        assert!(lab.file.len() as u64 > 2 * MIB);
        assert!(lab.volume.borrow().usage().free_bytes < 128 * KIB);
        for step in 0..300 {
            let before = lab.platform.get().sent_bytes;
            lab.overwrite([1, 4 * KIB, 128 * KIB][step % 3]);
            assert!(lab.platform.get().sent_bytes - before < 3 * MIB);
            if step % 20 == 0 {
                lab.pass_second();
            }
            let disks = &lab.platform.get().clusters[0].disks;
            assert!(disks.stored_bytes() <= disks.reserved_bytes);
        }
        assert_eq!(lab.is_stored(), Ok(true));
    }
}

#[test]
fn a_lower_quota_stops_only_growth_and_a_higher_one_is_noticed() {
    let mut lab = Lab::new(false, 8 * MIB, NO_SNAPSHOTS);
    lab.append(MIB);
    lab.platform.get().clusters[0].disks.set_quota(MIB);
    (0..60).for_each(|_| lab.overwrite(100 * KIB));
    while lab.write(lab.file.len() as u64, 64 * KIB).is_ok() {}
    lab.platform.get().clusters[0].disks.set_quota(16 * MIB);
    lab.pass_second();
    lab.append(2 * MIB);
}

#[test]
fn the_bucket_stays_bounded_under_overwrites() {
    let mut lab = Lab::new(true, 4 * MIB, NO_SNAPSHOTS);
    lab.append(2 * MIB);
    for _ in 0..150 {
        (0..8).for_each(|_| lab.overwrite(8 * KIB));
        lab.pass_second();
        assert!(lab.bucket_bytes() < 9 * MIB);
    }
    (0..200).for_each(|_| lab.pass_second());
    assert!(lab.bucket_bytes() < 3 * MIB + 512 * KIB);
    assert!(!lab.volume.borrow().wants_checkpoint());
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn a_bulk_load_bypasses_the_cluster() {
    let mut lab = Lab::new(true, 256 * MIB, NO_SNAPSHOTS);
    lab.append(5 * MIB);
    lab.pass_second();
    assert_eq!(lab.is_stored(), Ok(true));
    assert!(lab.platform.get().sent_bytes < 8 * KIB);
}

#[test]
fn without_the_bucket_commits_fill_the_log_and_then_wait() {
    let mut lab = Lab::new(true, 4 * MIB, NO_SNAPSHOTS);
    let packs = lab.platform.get().packs.len();
    let write = vec![Change::Write(ROOT, 0, Bytes::from(vec![1; 64 << 10]))];
    let mut count = 0;
    while lab.volume.get_mut().submit(write.clone()).is_ok() {
        lab.writer.flush(&lab.volume).unwrap();
        count += 1;
    }
    assert!(count > 16 && lab.platform.get().packs.len() == packs);
    assert_eq!(
        lab.volume.get_mut().submit(write.clone()),
        Err(Refusal::Wait)
    );
    lab.pass_second();
    assert!(lab.volume.get_mut().submit(write).is_ok());
}

#[test]
fn packs_of_a_crashed_copy_are_deleted_after_30_days() {
    let mut lab = Lab::new(true, 4 * MIB, NO_SNAPSHOTS);
    let before = lab.platform.get().packs.clone();
    lab.append(256 * KIB);
    upkeep::checkpoint(&lab.volume, lab.writer.ports()).unwrap();
    let mut orphans = lab.platform.get().packs.clone();
    orphans.retain(|id, _| !before.contains_key(id));
    lab.restart();
    for (days, are_kept) in [(0, true), (29, true), (2, false)] {
        lab.pass_days(days);
        let packs = &lab.platform.get().packs;
        assert!(orphans.keys().all(|it| packs.contains_key(it) == are_kept));
    }
}

#[test]
fn packs_in_use_are_not_taken_for_orphans() {
    let mut lab = Lab::new(true, 4 * MIB, NO_SNAPSHOTS);
    lab.append(MIB);
    lab.checkpoint();
    lab.restart();
    for days in [0, 31] {
        lab.pass_days(days);
    }
    let stored: usize = lab.platform.get().packs.values().map(|it| it.len()).sum();
    assert!(stored >= 1 << 20, "the bucket has only {stored} bytes");
}

#[test]
fn a_key_rotation_needs_the_old_key_for_one_start_and_rewrites_every_pack() {
    for has_bucket in [false, true] {
        let mut lab = Lab::new(has_bucket, 8 * MIB, NO_SNAPSHOTS);
        lab.append(MIB);
        lab.checkpoint();
        lab.overwrite(KIB);
        let old_packs = lab.platform.get().packs.clone();
        let old_objects = lab.platform.get().clusters[0].disks.view.objects.clone();
        lab.platform.get().epoch = 1;
        lab.restart();
        lab.platform.get().min_epoch = 1;
        assert_eq!(lab.is_stored(), Ok(true));
        (0..40).for_each(|_| lab.pass_second());
        let platform = lab.platform.get();
        assert!(!old_packs.keys().any(|it| platform.packs.contains_key(it)));
        assert!(
            !old_objects
                .keys()
                .any(|it| platform.clusters[0].disks.view.objects.contains_key(it))
        );
    }
}

#[test]
fn packs_move_into_a_new_bucket_and_never_back() {
    let mut lab = Lab::new(false, 8 * MIB, NO_SNAPSHOTS);
    lab.append(MIB);
    lab.checkpoint();
    lab.settings.has_bucket = true;
    lab.restart();
    (0..10).for_each(|_| lab.pass_second());
    assert!(lab.platform.get().clusters[0].disks.stored_bytes() < 8 * KIB);
    assert_eq!(lab.is_stored(), Ok(true));
    lab.settings.has_bucket = false;
    assert_eq!(lab.is_stored(), Err(Error::NeedsBucket));
}

#[test]
fn an_audit_repairs_the_cluster() {
    let mut lab = Lab::new(false, 8 * MIB, NO_SNAPSHOTS);
    lab.append(512 * KIB);
    lab.checkpoint();
    lab.overwrite(KIB);
    let whole = lab.platform.get().clusters[0].disks.view.objects.clone();
    let mut puts = Vec::from_iter(
        whole
            .iter()
            .map(|(name, it)| (name.clone(), Bytes::from(vec![7; it.len()]))),
    );
    let deletes = Vec::from([puts[0].0.clone()..puts[1].0.clone()]);
    puts[0] = ("stray".into(), "x".into());
    lab.platform.get().clusters[0].disks.tamper(&ObjectChanges {
        deletes,
        puts,
        ..ObjectChanges::default()
    });
    assert!(lab.is_stored().is_err());
    let mut audit = Audit::default();
    assert_eq!(audit.step(&lab.volume, lab.writer.ports()), Ok(true));
    lab.writer.flush(&lab.volume).unwrap();
    assert_eq!(lab.platform.get().clusters[0].disks.view.objects, whole);
    assert_eq!(audit.step(&lab.volume, lab.writer.ports()), Ok(false));
}

#[test]
fn a_scrub_repairs_the_bucket_from_the_cache_and_names_the_rest() {
    let mut lab = Lab::new(true, 8 * MIB, NO_SNAPSHOTS);
    lab.append(512 * KIB);
    lab.checkpoint();
    let large = |platform: &Shared| {
        let packs = platform.get().packs.clone().into_iter();
        Vec::from_iter(packs.filter(|(_, it)| it.len() as u64 > 100 * KIB))
    };
    let packs = large(&lab.platform);
    lab.platform.get().packs.remove(&packs[0].0);
    lab.platform
        .get()
        .packs
        .insert(packs[1].0, packs[2].1.clone());
    assert!(matches!(lab.is_stored(), Err(Error::Damaged(_))));
    let mut scrub = Scrub::default();
    while !scrub.step(&lab.volume, lab.writer.ports()).unwrap() {}
    assert_eq!((scrub.repaired, lab.is_stored()), (2, Ok(true)));

    // The new machine has no cache. Writes over the lost pack still commit, and nothing is lost once it is back.
    lab.restart();
    lab.platform.get().packs.remove(&packs[0].0);
    scrub.step(&lab.volume, lab.writer.ports()).unwrap();
    assert_eq!(Vec::from_iter(scrub.lost()), [&packs[0].0]);
    (0..32).for_each(|block| lab.write(block * BLOCK_BYTES + 5, 10).unwrap());
    lab.checkpoint();
    assert_eq!(lab.is_stored(), Err(Error::Damaged(packs[0].0)));
    lab.platform
        .get()
        .packs
        .insert(packs[0].0, packs[0].1.clone());
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn the_bucket_alone_restores_the_last_checkpoint() {
    let mut lab = Lab::new(true, 8 * MIB, NO_SNAPSHOTS);
    lab.append(256 * KIB);
    lab.checkpoint();
    lab.site = 1;
    lab.restore(Source::Bucket);
    lab.overwrite(KIB);
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn a_restart_remembers_a_rollback_until_the_owner_approves() {
    let mut lab = Lab::new(false, 8 * MIB, NO_SNAPSHOTS);
    let old = lab.platform.get().clusters[0].backup();
    lab.append(64 * KIB);
    lab.overwrite(KIB);
    lab.platform.get().clusters[0].cold_start(old);
    assert_eq!(lab.writer.commit(&lab.volume), Err(Error::Behind));
    let saved = lab.writer.save(&lab.volume).unwrap();
    // A machine that has seen nothing goes on from the old state, and overtakes the saved one.
    lab.restart();
    (0..5).for_each(|_| lab.overwrite(KIB));
    for (line, result) in [
        (None, Err(Failure::Unsigned)),
        (Some(0), Ok(())),
        (None, Ok(())),
    ] {
        lab.disk.replace(Some(saved.clone().into()));
        assert_eq!(lab.start(Request::default(), |_| line), result);
    }
}

#[test]
fn snapshots_in_the_cluster_give_way_to_growth() {
    let retention = Retention {
        interval_s: 1,
        recent: 20,
        ..NO_SNAPSHOTS
    };
    let mut lab = Lab::new(false, 6 * MIB, retention);
    lab.append(512 * KIB);
    for _ in 0..40 {
        (0..4).for_each(|_| lab.overwrite(100 * KIB));
        lab.pass_second();
    }
    let before = lab.volume.borrow().snapshots().len();
    lab.append(1536 * KIB);
    lab.checkpoint();
    assert!(lab.volume.borrow().snapshots().len() < before);
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn a_lost_index_is_written_again_or_else_a_snapshot_returns() {
    for is_scrubbed in [true, false] {
        let retention = Retention {
            recent: 5,
            ..NO_SNAPSHOTS
        };
        let mut lab = Lab::new(true, 8 * MIB, retention);
        lab.append(64 * KIB);
        lab.pass_second();
        let (old_file, old_packs) = (lab.file.clone(), lab.platform.get().packs.clone());
        lab.overwrite(KIB);
        lab.checkpoint();
        lab.restart();
        // A checkpoint writes its blocks, its leaves and its manifest in this order.
        let newest = upkeep::newest_packs(&lab.volume)[1].0;
        assert!(!old_packs.contains_key(&newest));
        lab.platform.get().packs.remove(&newest);
        assert_eq!(lab.is_stored(), Err(Error::Damaged(newest)));
        if is_scrubbed {
            Scrub::default()
                .step(&lab.volume, lab.writer.ports())
                .unwrap();
            lab.pass_second();
        } else {
            let number = lab.volume.borrow().snapshots()[0].number;
            lab.restore(Source::Snapshot(number));
            lab.file = old_file;
        }
        assert_eq!(lab.is_stored(), Ok(true));
    }
}

#[test]
fn an_import_that_does_not_fit_gives_its_space_back() {
    let platform = Shared::new(1, 2 * MIB);
    let (mut follower, reading) = follower(&platform, Settings::new(false, NO_SNAPSHOTS));
    let (mut writer, volume) = follower.claim(&reading, Permission::Ordinary).unwrap();
    let data = Bytes::from(vec![1; 64 << 10]);
    let write = |at: u64| [Change::Write(FILE, at << 16, data.clone())];
    let filled = (0..99).try_for_each(|at| upkeep::fill(&mut writer, &volume, &write(at)));
    assert_eq!(filled, Err(Error::Full));
    writer.abandon().unwrap();
    let disks = &platform.get().clusters[0].disks;
    assert_eq!((disks.stored_bytes(), disks.reserved_bytes), (0, 0));
}
