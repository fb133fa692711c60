//! One copy with one file, for tests with a fixed order of events.

use crate::files::{inode, noise};
use crate::host::{Disk, Failure, TestHost};
use crate::platform::{DAY_S, Shared};
use rand::RngExt;
use std::cell::RefCell;
use synod_volume::recovery::{Question, Request, Source};
use synod_volume::*;

pub(crate) const FILE: Ino = Ino(2);
pub(crate) const KIB: u64 = 1 << 10;
pub(crate) const MIB: u64 = 1 << 20;
pub(crate) const NO_SNAPSHOTS: Retention = Retention {
    interval_s: 3_600,
    recent: 0,
    daily: 0,
    garbage_s: 5,
};

pub(crate) struct Lab {
    pub platform: Shared,
    /// The cluster and the disk of the next start.
    pub site: usize,
    pub disk: Disk,
    pub settings: Settings,
    pub writer: Writer,
    pub volume: RefCell<Volume>,
    pub file: Vec<u8>,
}

pub(crate) fn follower(platform: &Shared, settings: Settings) -> (Follower, Reading) {
    let mut follower = Follower::new(platform.ports(0), Rules::default(), settings, None);
    let reading = follower.read().unwrap();
    (follower, reading)
}

impl Lab {
    pub(crate) fn new(has_bucket: bool, quota_bytes: u64, retention: Retention) -> Self {
        let platform = Shared::new(1, quota_bytes);
        let mut settings = Settings::new(has_bucket, retention);
        settings.pack_bytes = 128 * KIB;
        let (mut follower, reading) = follower(&platform, settings);
        let (mut writer, volume) = follower.claim(&reading, Permission::Ordinary).unwrap();
        volume.borrow_mut().tick(platform.get().now.guard_s);
        upkeep::fill(&mut writer, &volume, &[Change::Inode(ROOT, inode(0))]).unwrap();
        upkeep::publish(&mut writer, &volume).unwrap();
        Self {
            platform,
            site: 0,
            disk: Disk::default(),
            settings,
            writer,
            volume,
            file: Vec::new(),
        }
    }

    pub(crate) fn write(&mut self, offset: u64, len: u64) -> Result<(), Error> {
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

    pub(crate) fn append(&mut self, bytes: u64) {
        (0..bytes / (64 * KIB)).for_each(|_| self.write(self.file.len() as u64, 64 * KIB).unwrap());
    }

    pub(crate) fn overwrite(&mut self, len: u64) {
        let offset = self
            .platform
            .get()
            .rng
            .random_range(0..self.file.len() as u64 - len);
        self.write(offset, len).unwrap();
        self.writer.flush(&self.volume).unwrap();
    }

    pub(crate) fn pass_second(&mut self) {
        self.platform.get().pass(1);
        self.volume
            .borrow_mut()
            .tick(self.platform.get().now.guard_s);
        if self.volume.borrow().wants_checkpoint() {
            upkeep::checkpoint(&self.volume, self.writer.ports()).unwrap();
        }
        while self.volume.borrow().wants_commit() {
            self.writer.commit(&self.volume).unwrap();
        }
        upkeep::collect(&self.volume, self.writer.ports()).unwrap();
    }

    pub(crate) fn checkpoint(&mut self) {
        upkeep::checkpoint(&self.volume, self.writer.ports()).unwrap();
        self.writer.flush(&self.volume).unwrap();
        upkeep::publish_root(&self.volume, self.writer.ports()).unwrap();
    }

    pub(crate) fn restart(&mut self) {
        self.start(Request::default(), |_| None).unwrap();
    }

    /// Starts a new guard. The owner signs the line that `owner` returns.
    pub(crate) fn start(
        &mut self,
        request: Request,
        mut owner: impl FnMut(&Question) -> Option<usize>,
    ) -> Result<(), Failure> {
        let settings = Settings {
            cluster: self.platform.get().clusters[self.site].id,
            ..self.settings
        };
        let mut follower = Follower::new(
            self.platform.ports(self.site),
            Rules::default(),
            settings,
            self.disk.borrow().as_deref(),
        );
        let approval = self.platform.get().rng.random();
        let host = TestHost::new(&self.disk, |it| Some((owner(it)?, approval)));
        (self.writer, self.volume) = recovery::take_over(&host, &mut follower, request)?;
        Ok(())
    }

    pub(crate) fn restore(&mut self, source: Source) {
        self.start(
            Request {
                restore: Some(source),
                ..Request::default()
            },
            |_| Some(0),
        )
        .unwrap();
    }

    /// Lets time pass, and gives the collector the checkpoints that it needs.
    pub(crate) fn pass_days(&mut self, days: u64) {
        self.platform.get().pass(days * DAY_S);
        for _ in 0..3 {
            self.platform.get().pass(10);
            self.checkpoint();
            self.pass_second();
        }
    }

    /// Whether a new machine finds the file.
    pub(crate) fn is_stored(&self) -> Result<bool, Error> {
        let mut follower = Follower::new(
            self.platform.ports(self.site),
            Rules::default(),
            self.settings,
            None,
        );
        let reading = follower.read()?;
        let read = follower.load(&reading)?.read(FILE, 0, u64::MAX);
        Ok(read.run(&*self.platform.ports(0).bucket)? == self.file)
    }

    pub(crate) fn bucket_bytes(&self) -> u64 {
        self.platform
            .get()
            .packs
            .values()
            .map(|it| it.len() as u64)
            .sum()
    }
}
