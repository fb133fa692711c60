//! The procedures around a mounted volume: filling, checkpoints, restores, and the search for damage.

use crate::cipher;
use crate::error::Error;
use crate::id::PackId;
use crate::image::in_bucket;
use crate::item::Change;
use crate::note::ApprovalId;
use crate::pack::{Pack, Place};
use crate::ports::Ports;
use crate::space::Refusal;
use crate::volume::{Access, Volume};
use crate::writer::Writer;
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// What one audit downloads and compares.
const AUDIT_BYTES_MAX: usize = 4 << 20;

/// Writes a checkpoint, unless one is under way. The next commits complete it.
pub fn checkpoint(volume: &impl Access, ports: &Ports) -> Result<(), Error> {
    run_checkpoint(volume, ports, false)
}

fn run_checkpoint(volume: &impl Access, ports: &Ports, is_snapshot: bool) -> Result<(), Error> {
    if let Some(job) = volume.with(|it| it.begin_checkpoint(is_snapshot)) {
        let checkpoint = job.run(ports)?;
        volume.with(|it| it.end_checkpoint(checkpoint));
    }
    Ok(())
}

/// Deletes the packs that committed checkpoints have given up.
pub fn collect(volume: &impl Access, ports: &Ports) -> Result<(), Error> {
    let packs = volume.with(Volume::take_deletable);
    packs.into_iter().try_for_each(|id| ports.bucket.delete(id))
}

/// Applies an operation of an import, and makes room for it. The data passes only through checkpoints.
pub fn fill(
    writer: &mut Writer,
    volume: &RefCell<Volume>,
    changes: &[Change],
) -> Result<(), Error> {
    loop {
        let result = volume.borrow_mut().submit(changes.to_vec());
        if result == Err(Refusal::Full) {
            return Err(Error::Full);
        }
        if volume.borrow().wants_checkpoint() {
            checkpoint(volume, writer.ports())?;
        }
        while volume.borrow().wants_commit() {
            writer.commit(volume)?;
        }
        if result.is_ok() {
            return Ok(());
        }
    }
}

/// Makes the counter name all that has been filled in, in one step.
pub fn publish(writer: &mut Writer, volume: &RefCell<Volume>) -> Result<(), Error> {
    checkpoint(volume, writer.ports())?;
    writer.flush(volume)?;
    writer.reveal();
    volume.borrow_mut().begin_snapshots();
    writer.commit(volume)
}

/// Comes before the mount. Afterwards no start needs the key of an earlier epoch.
pub fn prepare(writer: &mut Writer, volume: &RefCell<Volume>) -> Result<(), Error> {
    writer.commit(volume)?;
    if volume.borrow().has_old_keys() {
        checkpoint(volume, writer.ports())?;
        writer.flush(volume)?;
    }
    volume.borrow_mut().delete_orphans();
    Ok(())
}

/// Replaces the files with those of a snapshot. With a bucket, the files as they are become a snapshot first.
pub fn restore(
    writer: &mut Writer,
    volume: &RefCell<Volume>,
    number: u64,
    approval: ApprovalId,
) -> Result<(), Error> {
    let ports = writer.ports().clone();
    check_packs(volume, &ports, Some(number))?;
    writer.flush(volume)?;
    let settings = volume.borrow().settings();
    if settings.has_bucket && volume.borrow().has_files() {
        // The snapshot that is to be restored may be the next to expire.
        volume.borrow_mut().keep_snapshots(usize::MAX);
        run_checkpoint(volume, &ports, true)?;
        writer.flush(volume)?;
        volume
            .borrow_mut()
            .keep_snapshots(settings.retention.recent);
    }
    volume.borrow_mut().show_snapshot(number, &*ports.bucket)?;
    checkpoint(volume, &ports)?;
    writer.restore_with_next_root(approval);
    writer.flush(volume)
}

/// Fails unless the bucket lists every pack of a snapshot, or of the current files.
pub fn check_packs(
    volume: &impl Access,
    ports: &Ports,
    snapshot: Option<u64>,
) -> Result<(), Error> {
    let (id, packs) = volume.with(|volume| {
        let image = volume.image();
        let snapshot = snapshot.map(|it| image.snapshot(it)).transpose()?;
        let is_needed = |pack: &&Pack| snapshot.map_or(pack.retired.is_none(), |it| it.needs(pack));
        Ok((volume.id(), in_bucket(image.packs().filter(is_needed))))
    })?;
    if packs.is_empty() {
        return Ok(());
    }
    let listed = ports.bucket.list(id)?;
    let mut missing = packs
        .iter()
        .filter(|(id, bytes)| listed.get(id) != Some(bytes));
    missing
        .next()
        .map_or(Ok(()), |(id, _)| Err(Error::Damaged(*id)))
}

/// The packs of the current files with their sizes, newest first.
pub fn newest_packs(volume: &impl Access) -> Vec<(PackId, u64)> {
    volume.with(|it| in_bucket(it.image().packs().rev().filter(|it| it.retired.is_none())))
}

/// Compares the cluster's objects with those in memory.
#[derive(Default)]
pub struct Audit {
    /// The contents of the objects after this name are compared next.
    cursor: Bytes,
}

impl Audit {
    /// Asks another node, and has the next commits repair what is wrong. Returns whether anything was.
    pub fn step(&mut self, volume: &impl Access, ports: &Ports) -> Result<bool, Error> {
        ports.cluster.next_node();
        let before = volume.with(|it| it.objects().clone());
        let listed = ports.cluster.list()?;
        let mut bytes = 0;
        let later = before.iter().filter(|(name, _)| **name > self.cursor);
        let compared = later.take_while(|(_, value)| {
            bytes += value.len();
            bytes - value.len() < AUDIT_BYTES_MAX
        });
        let names = Vec::from_iter(compared.map(|(name, _)| name.clone()));
        let mut damaged = BTreeSet::from_iter(names.iter().cloned());
        for (name, value) in ports.cluster.get(&names)? {
            if before.get(&name) == Some(&value) {
                damaged.remove(&name);
            }
        }
        let is_unfinished = bytes >= AUDIT_BYTES_MAX;
        self.cursor = names
            .last()
            .filter(|_| is_unfinished)
            .cloned()
            .unwrap_or_default();
        let unlisted = before
            .iter()
            .filter(|(name, it)| listed.get(*name) != Some(&(it.len() as u64)));
        damaged.extend(unlisted.map(|(name, _)| name.clone()));
        let strays = listed.into_keys().filter(|it| before.get(it).is_none());
        let strays = Vec::from_iter(strays);
        Ok(volume.with(|volume| {
            strays.into_iter().for_each(|it| volume.delete_later(it));
            // This also shows whether the copy has been replaced, or the cluster restarted.
            volume.refresh();
            damaged
                .into_iter()
                .filter(|it| volume.repair_later(it))
                .count()
                > 0
        }))
    }
}

/// Looks for packs that the bucket has lost or changed.
#[derive(Default)]
pub struct Scrub {
    /// The pack that was verified last.
    cursor: Option<PackId>,
    lost: BTreeSet<PackId>,
    pub repaired: u64,
}

impl Scrub {
    /// The packs that neither the bucket nor the cache has whole.
    pub fn lost(&self) -> &BTreeSet<PackId> {
        &self.lost
    }

    /// Checks the size of every pack, and the contents of one if `reads` is set. Returns whether that was the last one.
    pub fn step(
        &mut self,
        volume: &impl Access,
        ports: &Ports,
        reads: bool,
    ) -> Result<bool, Error> {
        let needed = |volume: &mut Volume| {
            let packs = volume.image().needed_packs();
            Vec::from_iter(packs.filter(|it| it.place == Place::Bucket).cloned())
        };
        let (id, packs) = volume.with(|it| (it.id(), needed(it)));
        let listed = ports.bucket.list(id)?;
        let later = packs
            .iter()
            .map(|it| it.id)
            .filter(|id| Some(*id) > self.cursor);
        let next = later.min().filter(|_| reads);
        let mut lost = BTreeSet::new();
        for pack in &packs {
            let is_whole = |bytes: &Bytes| cipher::hash(bytes) == pack.hash;
            let is_suspect =
                listed.get(&pack.id) != Some(&pack.bytes) || self.lost.contains(&pack.id);
            if !is_suspect && next != Some(pack.id)
                || ports.bucket.download(pack.id, pack.bytes)?.is_some_and(|it| is_whole(&it))
                // It may have been collected meanwhile.
                || !volume.with(|it| it.image().needed_packs().any(|it| it.id == pack.id))
            {
                continue;
            }
            match ports.bucket.cached(pack.id, 0..pack.bytes).filter(is_whole) {
                Some(bytes) => {
                    ports.bucket.store(pack.id, bytes)?;
                    self.repaired += 1;
                }
                None => _ = lost.insert(pack.id),
            }
        }
        for id in lost.difference(&self.lost) {
            volume.with(|it| it.replace_index_in(*id));
        }
        self.lost = lost;
        if reads {
            self.cursor = next;
        }
        Ok(reads && next.is_none())
    }
}
