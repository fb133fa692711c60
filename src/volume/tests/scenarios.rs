//! Space, repair and recovery, each in a fixed order of events.

use crate::files::{inode, noise};
use crate::platform::{Platform, Shared};
use bytes::Bytes;
use rand::RngExt;
use std::cell::RefCell;
use synod_volume::upkeep::{self, Audit, Scrub};
use synod_volume::*;

const FILE: Ino = Ino(2);
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const NO_SNAPSHOTS: Retention = Retention {
    interval_s: 3_600,
    recent: 0,
    daily: 0,
    garbage_s: 5,
};

struct Lab {
    platform: Shared,
    settings: Settings,
    writer: Writer,
    volume: RefCell<Volume>,
    file: Vec<u8>,
}

fn follower(platform: &Shared, settings: Settings) -> (Follower, Reading) {
    let mut follower = Follower::new(platform.ports(), Rules::default(), settings, None);
    let reading = follower.read().unwrap();
    (follower, reading)
}

impl Lab {
    fn new(has_bucket: bool, quota_bytes: u64, retention: Retention) -> Self {
        let platform = Shared::new(Platform::new(1, quota_bytes));
        let mut settings = Settings::new(has_bucket, retention);
        settings.pack_bytes = 128 * KIB;
        let (mut follower, reading) = follower(&platform, settings);
        let (mut writer, volume) = follower.claim(&reading, Permission::Ordinary).unwrap();
        volume.borrow_mut().tick(platform.get().now_s);
        upkeep::fill(&mut writer, &volume, &[Change::Inode(ROOT, inode(0))]).unwrap();
        upkeep::publish(&mut writer, &volume).unwrap();
        Self {
            platform,
            settings,
            writer,
            volume,
            file: Vec::new(),
        }
    }

    fn write(&mut self, offset: u64, len: u64) -> Result<(), Error> {
        let data = noise(&mut self.platform.get().rng, len as usize);
        let size = (offset + len).max(self.file.len() as u64);
        let changes = [
            Change::Inode(FILE, inode(size)),
            Change::Write(FILE, offset, data.clone()),
        ];
        upkeep::fill(&mut self.writer, &self.volume, &changes)?;
        self.file.resize(size as usize, 0);
        self.file[offset as usize..][..data.len()].copy_from_slice(&data);
        Ok(())
    }

    fn append(&mut self, bytes: u64) {
        (0..bytes / (64 * KIB)).for_each(|_| self.write(self.file.len() as u64, 64 * KIB).unwrap());
    }

    fn overwrite(&mut self, len: u64) {
        let offset = self
            .platform
            .get()
            .rng
            .random_range(0..self.file.len() as u64 - len);
        self.write(offset, len).unwrap();
        self.writer.flush(&self.volume).unwrap();
    }

    fn pass_second(&mut self) {
        self.platform.get().now_s += 1;
        self.volume.borrow_mut().tick(self.platform.get().now_s);
        if self.volume.borrow().wants_checkpoint() {
            upkeep::checkpoint(&self.volume, self.writer.ports()).unwrap();
        }
        while self.volume.borrow().wants_commit() {
            self.writer.commit(&self.volume).unwrap();
        }
        upkeep::collect(&self.volume, self.writer.ports()).unwrap();
    }

    fn checkpoint(&mut self) {
        upkeep::checkpoint(&self.volume, self.writer.ports()).unwrap();
        self.writer.flush(&self.volume).unwrap();
    }

    fn restart(&mut self) {
        let (mut follower, reading) = follower(&self.platform, self.settings);
        (self.writer, self.volume) = follower.claim(&reading, Permission::Ordinary).unwrap();
        self.volume.borrow_mut().tick(self.platform.get().now_s);
        upkeep::prepare(&mut self.writer, &self.volume).unwrap();
    }

    /// Whether a new machine finds the file.
    fn is_stored(&self) -> Result<bool, Error> {
        let (mut follower, reading) = follower(&self.platform, self.settings);
        let read = follower.load(&reading)?.read(FILE, 0, u64::MAX);
        Ok(read.run(&*self.platform.ports().bucket)? == self.file)
    }

    fn bucket_bytes(&self) -> u64 {
        self.platform
            .get()
            .packs
            .values()
            .map(|it| it.len() as u64)
            .sum()
    }
}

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
            let disks = &lab.platform.get().disks;
            assert!(disks.stored_bytes() <= disks.reserved_bytes);
        }
        assert_eq!(lab.is_stored(), Ok(true));
    }
}

#[test]
fn a_lower_quota_stops_only_growth_and_a_higher_one_is_noticed() {
    let mut lab = Lab::new(false, 8 * MIB, NO_SNAPSHOTS);
    lab.append(MIB);
    lab.platform.get().quota_bytes = MIB;
    (0..60).for_each(|_| lab.overwrite(100 * KIB));
    while lab.write(lab.file.len() as u64, 64 * KIB).is_ok() {}
    lab.platform.get().quota_bytes = 16 * MIB;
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
fn packs_of_a_crashed_copy_are_deleted_after_a_week() {
    let mut lab = Lab::new(true, 4 * MIB, NO_SNAPSHOTS);
    let before = lab.platform.get().packs.clone();
    lab.append(256 * KIB);
    upkeep::checkpoint(&lab.volume, lab.writer.ports()).unwrap();
    let mut orphans = lab.platform.get().packs.clone();
    orphans.retain(|id, _| !before.contains_key(id));
    lab.restart();
    for (days, are_kept) in [(0, true), (6, true), (2, false)] {
        lab.platform.get().now_s += days * 86_400;
        for _ in 0..3 {
            lab.pass_second();
            lab.checkpoint();
        }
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
    for days in [0, 8] {
        lab.platform.get().now_s += days * 86_400;
        for _ in 0..3 {
            lab.pass_second();
            lab.checkpoint();
        }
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
        let old_objects = lab.platform.get().disks.objects.clone();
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
                .any(|it| platform.disks.objects.contains_key(it))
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
    assert!(lab.platform.get().disks.stored_bytes() < 8 * KIB);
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
    let whole = lab.platform.get().disks.objects.clone();
    {
        let objects = &mut lab.platform.get().disks.objects;
        objects.pop_first();
        objects
            .values_mut()
            .for_each(|it| *it = vec![7; it.len()].into());
        objects.insert("stray".into(), "x".into());
    }
    assert!(lab.is_stored().is_err());
    let mut audit = Audit::default();
    assert_eq!(audit.step(&lab.volume, lab.writer.ports()), Ok(true));
    lab.writer.flush(&lab.volume).unwrap();
    assert_eq!(lab.platform.get().disks.objects, whole);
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
    while !scrub.step(&lab.volume, lab.writer.ports(), true).unwrap() {}
    assert_eq!((scrub.repaired, lab.is_stored()), (2, Ok(true)));

    // The new machine has no cache. Writes over the lost pack still commit, and nothing is lost once it is back.
    lab.restart();
    lab.platform.get().packs.remove(&packs[0].0);
    scrub.step(&lab.volume, lab.writer.ports(), false).unwrap();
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
    let saved = Saved::of_checkpoint(&lab.volume, &*lab.writer.ports().keys)
        .unwrap()
        .unwrap();
    lab.platform.get().disks = Default::default();
    let (follower, reading) = follower(&lab.platform, lab.settings);
    (lab.writer, lab.volume) = follower.resume(&reading, &saved, [1; 8]).unwrap();
    upkeep::prepare(&mut lab.writer, &lab.volume).unwrap();
    lab.overwrite(KIB);
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn a_restart_remembers_a_rollback_until_the_owner_approves() {
    let mut lab = Lab::new(false, 8 * MIB, NO_SNAPSHOTS);
    let old = lab.platform.get().disks.clone();
    lab.append(64 * KIB);
    lab.overwrite(KIB);
    lab.platform.get().cold_start(old);
    assert_eq!(lab.writer.commit(&lab.volume), Err(Error::Behind));
    let saved = lab.writer.save(&lab.volume).unwrap();
    // A machine that has seen nothing goes on from the old state, and overtakes the saved one.
    lab.restart();
    (0..5).for_each(|_| lab.overwrite(KIB));
    let mut restarted = Follower::new(
        lab.platform.ports(),
        Rules::default(),
        lab.settings,
        Some(&saved),
    );
    let reading = restarted.read().unwrap();
    assert_eq!(restarted.obstacle(&reading), Some(Obstacle::Rollback));
    assert!(matches!(
        restarted.claim(&reading, Permission::Ordinary),
        Err(Error::Changed)
    ));
    restarted.claim(&reading, Permission::Start).unwrap();
    let reading = restarted.read().unwrap();
    assert_eq!(restarted.obstacle(&reading), None);
}

#[test]
fn a_lease_that_returns_counts_only_after_the_counter_is_confirmed() {
    let mut lease = LeaseState::new(5_000);
    assert_eq!(lease.standing(0), Standing::Lapsed);
    lease.taken(100);
    let Standing::Unconfirmed(first) = lease.standing(200) else {
        panic!()
    };
    lease.confirmed(first);
    assert_eq!(lease.standing(5_099), Standing::Valid(5_100));
    assert_eq!(lease.standing(5_100), Standing::Lapsed);
    lease.renewed(6_000);
    assert_eq!(lease.standing(6_001), Standing::Valid(11_000));
    lease.lost();
    lease.taken(7_000);
    lease.confirmed(first);
    assert!(matches!(lease.standing(7_001), Standing::Unconfirmed(_)));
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
                .step(&lab.volume, lab.writer.ports(), false)
                .unwrap();
            lab.pass_second();
        } else {
            let number = lab.volume.borrow().snapshots()[0].number;
            let (mut follower, reading) = follower(&lab.platform, lab.settings);
            let (mut writer, volume) = follower.claim(&reading, Permission::Restore).unwrap();
            upkeep::restore(&mut writer, &volume, number, [1; 8]).unwrap();
            lab.file = old_file;
        }
        assert_eq!(lab.is_stored(), Ok(true));
    }
}

#[test]
fn an_import_that_does_not_fit_gives_its_space_back() {
    let platform = Shared::new(Platform::new(1, 2 * MIB));
    let (mut follower, reading) = follower(&platform, Settings::new(false, NO_SNAPSHOTS));
    let (mut writer, volume) = follower.claim(&reading, Permission::Ordinary).unwrap();
    let data = Bytes::from(vec![1; 64 << 10]);
    let write = |at: u64| [Change::Write(FILE, at << 16, data.clone())];
    let filled = (0..99).try_for_each(|at| upkeep::fill(&mut writer, &volume, &write(at)));
    assert_eq!(filled, Err(Error::Full));
    writer.abandon().unwrap();
    let disks = &platform.get().disks;
    assert_eq!((disks.stored_bytes(), disks.reserved_bytes), (0, 0));
}
