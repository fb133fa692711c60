//! The steps of a copy that has mounted the volume.

use super::World;
use super::starts::Approval;
use crate::files::{mark, version_of};
use crate::host::{Failure, TestHost};
use crate::platform::DAY_S;
use rand::RngExt;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use synod_volume::recovery::{Claimed, Stall};
use synod_volume::upkeep::{self, Audit, Scrub};
use synod_volume::*;

pub(super) struct Copy {
    pub machine: usize,
    writer: Writer,
    volume: Rc<RefCell<Volume>>,
    version: usize,
    /// Operations that are not acknowledged yet.
    pending: VecDeque<(Op, usize)>,
    /// The version of its last commit.
    durable: usize,
    stall: Stall,
    audit: Audit,
    scrub: Scrub,
}

impl Copy {
    pub(super) fn new(machine: usize, (writer, volume): Claimed) -> Self {
        let version = version_of(&volume.borrow());
        Self {
            machine,
            writer,
            volume: Rc::new(volume),
            version,
            pending: VecDeque::new(),
            durable: version,
            stall: Stall::default(),
            audit: Audit::default(),
            scrub: Scrub::default(),
        }
    }
}

/// The access of a background thread. Other threads and machines can run before it gets the lock.
struct Background<'a> {
    world: RefCell<&'a mut World>,
    site: usize,
    machine: usize,
    volume: &'a RefCell<Volume>,
}

impl Access for Background<'_> {
    fn with<T>(&self, work: impl FnOnce(&mut Volume) -> T) -> T {
        self.world.borrow_mut().wait(self.site, self.machine);
        self.volume.with(work)
    }
}

impl World {
    pub(super) fn run(&mut self, site: usize) {
        let Some(mut index) = self.sites[site].copies.len().checked_sub(1) else {
            return;
        };
        // The older copies are mostly paused.
        if self.rng.random_bool(0.04) {
            index = self.rng.random_range(0..=index);
        }
        let machine = self.sites[site].copies[index].machine;
        let result = if self.rng.random_bool(0.13) {
            self.checkpoint(site, index)
        } else {
            let mut copy = self.sites[site].copies.remove(index);
            let result = self.advance(site, &mut copy);
            self.sites[site].copies.insert(index, copy);
            result
        };
        match result {
            Ok(()) => return,
            Err(Error::Superseded) => self.count("superseded"),
            Err(Error::Stopped) => self.count("crash"),
            Err(why) => panic!("{why}"),
        }
        self.sites[site].copies.retain(|it| it.machine != machine);
    }

    fn checkpoint(&mut self, site: usize, index: usize) -> Result<(), Error> {
        let copy = &self.sites[site].copies[index];
        let (machine, volume, ports) = (
            copy.machine,
            copy.volume.clone(),
            copy.writer.ports().clone(),
        );
        if self.waiting == Some((site, machine)) {
            return Ok(());
        }
        if !volume.borrow().wants_checkpoint() && self.rng.random_bool(0.7) {
            return upkeep::publish_root(&*volume, &ports);
        }
        let (number, version) = (volume.borrow().checkpoint_number() + 1, copy.version);
        self.log(
            site,
            &format!("machine {machine} writes checkpoint {number} at version {version}"),
        );
        let access = Background {
            world: RefCell::new(self),
            site,
            machine,
            volume: &volume,
        };
        upkeep::checkpoint(&access, &ports)
    }

    fn advance(&mut self, site: usize, copy: &mut Copy) -> Result<(), Error> {
        let (ports, volume) = (copy.writer.ports().clone(), copy.volume.clone());
        match self.rng.random_range(0..100) {
            0..48 if copy.writer.obstacle().is_none() => self.operate(copy),
            48..76 => match self.commit(site, copy) {
                Err(Error::Behind) => self.resolve(site, copy)?,
                other => other?,
            },
            76..88 => {
                self.platform
                    .get()
                    .pass(match self.rng.random_range(0..60) {
                        0..3 => self.rng.random_range(1..35) * DAY_S,
                        3 => 20_000,
                        4..16 => 400,
                        _ => 1,
                    });
                volume.borrow_mut().tick(ports.keys.now_s());
            }
            88..95 if volume.borrow().pending_deletes() > 0 => {
                self.log(site, &format!("machine {} collects", copy.machine));
                let is_done = upkeep::collect(&*volume, &ports)?;
                self.count(if is_done {
                    "collected"
                } else {
                    "refused delete"
                });
            }
            95 => drop(copy.audit.step(&*volume, &ports)?),
            96 if self.settings.has_bucket => drop(copy.scrub.step(&*volume, &ports)?),
            98.. => {
                // A replaced copy may have lost its packs, but never returns other bytes.
                let files = &self.oracle.versions.all[copy.version].1;
                assert_ne!(
                    files.are_in(&volume.borrow(), &*ports.bucket),
                    Ok(false),
                    "wrong data"
                );
            }
            _ => {}
        }
        Ok(())
    }

    fn operate(&mut self, copy: &mut Copy) {
        let versions = &mut self.oracle.versions.all;
        let (mut files, version) = (versions[copy.version].1.clone(), versions.len());
        let mut changes = files.change(&mut self.rng);
        changes.push(mark(version));
        let mut volume = copy.volume.borrow_mut();
        match volume.submit(changes) {
            Ok(op) => {
                versions.push((copy.version, files));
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

    fn commit(&mut self, site: usize, copy: &mut Copy) -> Result<(), Error> {
        let before = self.platform.get().reading(site);
        copy.writer.commit(&*copy.volume)?;
        copy.stall.end(&TestHost::new(
            &self.sites[site].disks[copy.machine],
            |_| None,
        ));
        if before
            .counter
            .is_some_and(|it| it.written != before.history)
        {
            self.count("resumed");
        }
        let committed = copy.volume.borrow().committed();
        while let Some((_, version)) = copy.pending.pop_front_if(|(op, _)| *op <= committed) {
            copy.durable = version;
        }
        self.acknowledge(site, copy.durable);
        Ok(())
    }

    /// The owner approves any frozen copy, however old its data is. Others keep waiting, or are stopped.
    fn resolve(&mut self, site: usize, copy: &mut Copy) -> Result<(), Error> {
        self.log(
            site,
            &format!(
                "machine {} is frozen at version {}",
                copy.machine, copy.durable
            ),
        );
        let (disk, mut approval) = (
            self.sites[site].disks[copy.machine].clone(),
            None::<Approval>,
        );
        let machine = copy.machine;
        let host = TestHost::new(&disk, |question| {
            let is_signed = !question.choices.is_empty() && self.rng.random_bool(0.35);
            let sight = is_signed.then(|| self.sight(site, machine))?;
            approval = Some(self.sign(site, sight, question, 0));
            Some((0, self.rng.random()))
        });
        let result = copy.stall.resolve(&host, &mut copy.writer, &*copy.volume);
        drop(host);
        self.check_step();
        self.sites[site].replays.extend(disk.borrow().clone());
        match result {
            Ok(()) => self.commit(site, copy)?,
            Err(Failure::Unsigned) if self.rng.random_bool(0.5) => return Ok(()),
            Err(Failure::Unsigned) => return Err(Error::Stopped),
            Err(Failure::Engine(why)) => return Err(why),
        }
        self.count("stored again");
        self.complete(
            site,
            approval.expect("a frozen copy goes on without the owner"),
        );
        Ok(())
    }
}
