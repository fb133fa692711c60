//! Several copies of one volume, with pauses, crashes, clones, rollbacks and an owner.
//!
//! Each operation makes a version of the files, and stores that version's number in the volume. A version that a copy
//! has acknowledged must be an ancestor of all later ones, unless the owner has approved its loss.

use crate::files::{Files, inode};
use crate::platform::{Disks, Platform, Shared};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use synod_volume::upkeep::{self, Audit, Scrub};
use synod_volume::*;

const RULES: Rules = Rules {
    max_cold_starts: Some(0),
    accepted_recovery: 0,
    resumes: true,
};

struct Copy {
    writer: Writer,
    volume: RefCell<Volume>,
    version: usize,
    /// Operations that are not acknowledged yet.
    pending: VecDeque<(Op, usize)>,
    /// The version of its last commit.
    durable: usize,
    audit: Audit,
    scrub: Scrub,
}

pub(crate) struct World {
    pub platform: Shared,
    settings: Settings,
    rng: StdRng,
    /// Each with its parent.
    versions: Vec<(usize, Files)>,
    acknowledged: usize,
    copies: Vec<Copy>,
    standby: Follower,
    saved: Option<(Saved, usize)>,
    /// The version of each snapshot, by its digest.
    snapshots: BTreeMap<[u8; 32], usize>,
    pub events: BTreeMap<&'static str, u32>,
}

fn version_of(volume: &Volume) -> usize {
    let stored = volume.tree().attribute(ROOT, b"version").unwrap();
    usize::from_be_bytes(stored[..].try_into().unwrap())
}

fn mark(version: usize) -> Change {
    Change::Attribute(
        ROOT,
        "version".into(),
        Some(version.to_be_bytes().to_vec().into()),
    )
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let retention = Retention {
            interval_s: 900,
            recent: (seed / 2 % 3) as usize,
            daily: (seed / 6 % 2) as usize,
            garbage_s: 10,
        };
        let mut settings = Settings::new(seed.is_multiple_of(2), retention);
        (settings.pack_bytes, settings.checkpoint_bytes) = (48 << 10, 200 << 10);
        let mut platform = Platform::new(seed, [3 << 20, 2200 << 10][(seed / 4 % 2) as usize]);
        (platform.crashes, platform.has_liar) = (0.005, seed.is_multiple_of(3));
        platform.bucket_lies = if seed.is_multiple_of(5) { 0.02 } else { 0.0 };
        let platform = Shared::new(platform);
        Self {
            standby: Follower::new(platform.ports(), RULES, settings, None),
            platform,
            settings,
            rng: StdRng::seed_from_u64(!seed),
            versions: vec![(0, Files::default())],
            acknowledged: 0,
            copies: Vec::new(),
            saved: None,
            snapshots: BTreeMap::new(),
            events: BTreeMap::new(),
        }
    }

    fn count(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }

    pub(crate) fn step(&mut self) {
        match self.rng.random_range(0..1000) {
            _ if self.copies.is_empty() => self.start(),
            0..15 => self.start(),
            15..25 => drop(self.standby.follow()),
            25..45 => self.platform.get().deliver(),
            45..95 => self.disturb(),
            95..110 => self.verify(),
            _ => {
                // The older copies are mostly paused.
                let newest = self.copies.len() - 1;
                let is_old = self.rng.random_bool(0.03);
                let index = if is_old {
                    self.rng.random_range(0..=newest)
                } else {
                    newest
                };
                let mut copy = self.copies.remove(index);
                match self.run(&mut copy) {
                    Ok(()) => self.copies.insert(index, copy),
                    Err(Error::Behind) => self.decide(copy),
                    Err(Error::Superseded) => self.count("superseded"),
                    Err(Error::Stopped) => self.count("crash"),
                    Err(why) => panic!("{why}"),
                }
            }
        }
    }

    fn run(&mut self, copy: &mut Copy) -> Result<(), Error> {
        let ports = copy.writer.ports().clone();
        match self.rng.random_range(0..100) {
            0..45 => self.operate(copy),
            45..70 => self.commit(copy)?,
            70..80 => {
                self.platform.get().now_s += match self.rng.random_range(0..40) {
                    0 => 20_000,
                    1..6 => 400,
                    _ => 1,
                };
                copy.volume.borrow_mut().tick(self.platform.get().now_s);
            }
            80..90 if copy.volume.borrow().wants_checkpoint() || self.rng.random_bool(0.2) => {
                upkeep::checkpoint(&copy.volume, &ports)?;
            }
            90..95 => upkeep::collect(&copy.volume, &ports)?,
            95 => drop(copy.audit.step(&copy.volume, &ports)?),
            96 if self.settings.has_bucket => drop(copy.scrub.step(&copy.volume, &ports, true)?),
            97.. => {
                // A replaced copy may have lost its packs, but never returns other bytes.
                let found = Files::of(&copy.volume.borrow(), &*ports.bucket);
                assert!(
                    found.is_err() || found.is_ok_and(|it| it == self.versions[copy.version].1)
                );
            }
            _ => {}
        }
        Ok(())
    }

    fn operate(&mut self, copy: &mut Copy) {
        let (mut files, version) = (self.versions[copy.version].1.clone(), self.versions.len());
        let mut changes = files.change(&mut self.rng);
        changes.push(mark(version));
        let volume = copy.volume.get_mut();
        match volume.submit(changes) {
            Ok(op) => {
                self.versions.push((copy.version, files));
                copy.pending.push_back((op, version));
                copy.version = version;
                if self.rng.random_bool(0.5) {
                    volume.request(op);
                }
            }
            Err(Refusal::Wait) => self.count("wait"),
            Err(Refusal::Full) => self.count("full"),
        }
    }

    fn commit(&mut self, copy: &mut Copy) -> Result<(), Error> {
        let cold_starts =
            |it: &Platform| it.disks.counter.as_ref().map(|it| it.written.cold_starts);
        let before = cold_starts(&self.platform.get());
        copy.writer.commit(&copy.volume)?;
        if cold_starts(&self.platform.get()) != before {
            self.count("resumed");
        }
        let committed = copy.volume.borrow().committed();
        while let Some((_, version)) = copy.pending.pop_front_if(|(op, _)| *op <= committed) {
            copy.durable = version;
        }
        self.acknowledge(copy.durable);
        Ok(())
    }

    fn acknowledge(&mut self, version: usize) {
        let mut ancestor = version;
        while ancestor > self.acknowledged {
            ancestor = self.versions[ancestor].0;
        }
        assert_eq!(ancestor, self.acknowledged, "an acknowledged write is lost");
        self.acknowledged = version;
    }

    /// The owner approves the copy that has the newest data. Others keep waiting, or end after they have saved theirs.
    fn decide(&mut self, mut copy: Copy) {
        self.count("behind");
        let saved = copy.writer.save(&copy.volume);
        let is_whole = upkeep::check_packs(&copy.volume, copy.writer.ports(), None).is_ok();
        if copy.durable != self.acknowledged || !is_whole {
            return;
        }
        match saved.filter(|_| self.rng.random_bool(0.3)) {
            Some(saved) => self.saved = Saved::decode(&saved.encode()).map(|it| (it, copy.durable)),
            None => {
                copy.writer.approve();
                match self.commit(&mut copy) {
                    Ok(()) => self.count("stored again"),
                    Err(why) => return assert_eq!(why, Error::Stopped),
                }
                self.copies.push(copy);
            }
        }
    }

    fn start(&mut self) {
        let saved = self
            .saved
            .take()
            .filter(|(_, version)| *version == self.acknowledged);
        let fresh = Follower::new(self.platform.ports(), RULES, self.settings, None);
        let mut follower = std::mem::replace(&mut self.standby, fresh);
        let may_fail = self.platform.get().bucket_lies > 0.0;
        match self.take_over(&mut follower, saved.map(|(it, _)| it)) {
            Ok(copy) => self.copies.extend(copy),
            Err(Error::Stopped) => {}
            Err(Error::Damaged(_)) if may_fail => self.count("refused a wrong pack"),
            Err(why) => panic!("{why}"),
        }
        if self.copies.len() > 4 {
            self.copies.remove(0);
        }
    }

    fn take_over(
        &mut self,
        follower: &mut Follower,
        saved: Option<Saved>,
    ) -> Result<Option<Copy>, Error> {
        let reading = follower.read()?;
        let is_blocked = follower.obstacle(&reading).is_some();
        if is_blocked && saved.is_none() && !self.copies.is_empty() && self.rng.random_bool(0.8) {
            return Ok(None);
        }
        let has_files = reading
            .counter
            .as_ref()
            .and_then(Note::of)
            .is_some_and(|it| it.head.next > 0);
        let mut snapshot = None;
        if has_files && self.rng.random_bool(0.2) {
            snapshot = follower.load(&reading)?.snapshots().first().cloned();
        }
        let (mut writer, volume) = match saved.filter(|_| is_blocked) {
            Some(saved) => {
                snapshot = None;
                self.count("resumed from saved data");
                follower.resume(&reading, &saved, [2; 8])?
            }
            None if snapshot.is_some() || is_blocked => {
                self.acknowledged = 0;
                let permission = snapshot
                    .as_ref()
                    .map_or(Permission::Start, |_| Permission::Restore);
                follower.claim(&reading, permission)?
            }
            None => follower.claim(&reading, Permission::Ordinary)?,
        };
        volume.borrow_mut().tick(self.platform.get().now_s);
        if writer.is_hidden() {
            upkeep::fill(
                &mut writer,
                &volume,
                &[Change::Inode(ROOT, inode(0)), mark(0)],
            )?;
            upkeep::publish(&mut writer, &volume)?;
        }
        if let Some(snapshot) = snapshot {
            upkeep::restore(&mut writer, &volume, snapshot.number, [4; 8])?;
            self.check_snapshot(&snapshot, &volume.borrow());
            self.count("restore");
        }
        upkeep::prepare(&mut writer, &volume)?;
        let version = version_of(&volume.borrow());
        self.acknowledge(version);
        self.count("takeover");
        Ok(Some(Copy {
            writer,
            volume,
            version,
            pending: VecDeque::new(),
            durable: version,
            audit: Audit::default(),
            scrub: Scrub::default(),
        }))
    }

    fn check_snapshot(&mut self, snapshot: &Snapshot, shown: &Volume) {
        let version = version_of(shown);
        assert_eq!(
            *self.snapshots.entry(snapshot.digest()).or_insert(version),
            version
        );
    }

    fn disturb(&mut self) {
        let platform = &mut *self.platform.get();
        match self.rng.random_range(0..50) {
            0..25 => platform.old_disks.push(Disks {
                time_s: platform.now_s,
                ..platform.disks.clone()
            }),
            25..29 => platform.cold_start(platform.disks.clone()),
            29..35 if !platform.old_disks.is_empty() => {
                let index = self.rng.random_range(0..platform.old_disks.len());
                let old = platform.old_disks.swap_remove(index);
                // Older disks may name packs that have been collected.
                if !self.settings.has_bucket
                    || platform.now_s < old.time_s + self.settings.retention.garbage_s
                {
                    platform.cold_start(old);
                }
            }
            35..43 => {
                platform
                    .backups
                    .push((platform.now_s, platform.disks.clone()));
                let excess = platform.backups.len().saturating_sub(2);
                platform.backups.drain(..excess);
            }
            43 if !platform.backups.is_empty() => {
                platform.disks.history.recovery_term += 1;
                platform.cold_start(platform.backups[0].1.clone());
            }
            44 => platform.epoch += 1,
            _ => {}
        }
    }

    /// The cluster, each backup, and each of their snapshots hold a whole version.
    pub(crate) fn verify(&mut self) {
        let (current, backups, packs, epoch) = {
            let it = self.platform.get();
            (
                it.disks.clone(),
                it.backups.clone(),
                it.packs.clone(),
                it.epoch,
            )
        };
        let all = [current]
            .into_iter()
            .chain(backups.into_iter().map(|(_, it)| it));
        for disks in all {
            let mut copy = Platform::new(0, 0);
            (copy.disks, copy.packs, copy.epoch) = (disks, packs.clone(), epoch);
            let ports = Shared::new(copy).ports();
            let mut follower = Follower::new(ports.clone(), RULES, self.settings, None);
            let reading = follower.read().unwrap();
            if reading
                .counter
                .as_ref()
                .and_then(Note::of)
                .is_none_or(|it| it.state != State::Ready)
            {
                continue;
            }
            let mut volume = follower.load(&reading).expect("a needed pack is gone");
            let check = |volume: &Volume| {
                let files = Files::of(volume, &*ports.bucket).expect("a needed pack is gone");
                assert!(files == self.versions[version_of(volume)].1, "wrong data");
            };
            check(&volume);
            let mut shown = Vec::new();
            for snapshot in volume.snapshots().to_vec() {
                volume
                    .show_snapshot(snapshot.number, &*ports.bucket)
                    .expect("a needed pack is gone");
                check(&volume);
                shown.push((snapshot.digest(), version_of(&volume)));
            }
            for (digest, version) in shown {
                assert_eq!(*self.snapshots.entry(digest).or_insert(version), version);
            }
        }
    }
}
