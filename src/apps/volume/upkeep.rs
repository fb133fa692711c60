//! The procedures around a mounted volume: filling, checkpoints, deletes, restores and audits.

pub use crate::scrub::Scrub;

use crate::error::Error;
use crate::id::{ObjectId, PackId, RootId};
use crate::image::in_bucket;
use crate::item::Change;
use crate::note::ApprovalId;
use crate::ports::Ports;
use crate::saved::Saved;
use crate::space::Refusal;
use crate::volume::{Access, Volume};
use crate::writer::{Completion, Writer};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// What one audit downloads and compares.
const AUDIT_BYTES_MAX: usize = 4 << 20;

/// Writes a checkpoint, unless one is under way. The next commits complete it.
pub fn checkpoint(volume: &impl Access, ports: &Ports) -> Result<(), Error> {
    run_checkpoint(volume, ports, false)
}

/// `is_complete` marks the last checkpoint of a volume that is being filled.
fn run_checkpoint(volume: &impl Access, ports: &Ports, is_complete: bool) -> Result<(), Error> {
    publish_root(volume, ports)?;
    if let Some(job) = volume.with(|it| it.begin_checkpoint(is_complete)) {
        let checkpoint = job.run(ports)?;
        volume.with(|it| it.end_checkpoint(checkpoint));
    }
    Ok(())
}

/// Stores the root of the newest committed checkpoint in the bucket, if that is due.
pub fn publish_root(volume: &impl Access, ports: &Ports) -> Result<(), Error> {
    let Some(due) = volume.with(Volume::begin_publication) else {
        return Ok(());
    };
    if let Some(root) = &due.root {
        if !due.is_check || ports.bucket.read_root(root.id)?.as_ref() != Some(&root.bytes) {
            ports.bucket.store_root(root.id, root.bytes.clone())?;
        }
        // A guard of release 0.4.0 could restore its outdated root, and would then collect all newer packs.
        let old = RootId::unnumbered(root.id.volume);
        if due.has_unnumbered_root
            && let Some((saved, summary)) = Saved::read_root(old, ports.store())?
        {
            let renamed = saved.to_root(&summary);
            ports.bucket.store_root(renamed.id, renamed.bytes)?;
            volume.with(|it| it.deletable().push_front(ObjectId::Root(old)));
        }
    }
    volume.with(|it| it.end_publication(&due));
    Ok(())
}

/// Deletes what committed checkpoints have given up. Returns `false` at the first refusal, and tries that object last.
pub fn collect(volume: &impl Access, ports: &Ports) -> Result<bool, Error> {
    while let (own, Some(id)) = volume.with(|it| (it.id(), it.deletable().front().copied())) {
        assert_eq!(id.volume(), own, "a volume deletes only its own objects");
        // After a rollback or an approval, the cluster can have data that needs these objects again.
        let reading = ports.cluster.read()?;
        if !volume.with(|it| it.may_delete(&reading)) {
            // A later checkpoint finds them as orphans.
            volume.with(|it| it.deletable().clear());
            break;
        }
        // The queue is from an earlier checkpoint, and a start reads the packs of the newest one.
        assert!(!volume.with(|it| it.needs(id)), "a needed pack is deleted");
        let is_deleted = ports.bucket.delete(id)?;
        volume.with(|volume| {
            let queue = volume.deletable();
            let tried = queue.pop_front_if(|it| *it == id);
            queue.extend(tried.filter(|_| !is_deleted));
        });
        if !is_deleted {
            return Ok(false);
        }
    }
    Ok(true)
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
    run_checkpoint(volume, writer.ports(), true)?;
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
pub(crate) fn restore(
    writer: &mut Writer,
    volume: &RefCell<Volume>,
    number: u64,
    approval: ApprovalId,
) -> Result<(), Error> {
    let ports = writer.ports().clone();
    check_packs(volume, &ports, Some(number))?;
    writer.flush(volume)?;
    if volume.borrow().settings().has_bucket && volume.borrow().has_files() {
        let undo = volume.borrow_mut().request_snapshot();
        volume.borrow_mut().undo_snapshot = Some(undo);
        checkpoint(volume, &ports)?;
        writer.flush(volume)?;
    }
    let snapshot_ops = volume.borrow().image().snapshot(number)?.ops;
    volume.borrow_mut().show_snapshot(number, &*ports.bucket)?;
    volume.borrow_mut().forget_losses();
    volume.borrow_mut().leave_checkpoint();
    volume.borrow_mut().note_restore(snapshot_ops);
    checkpoint(volume, &ports)?;
    writer.complete(Completion::WithRoot(approval));
    // The restore's operation must arrive with its root. Before it, it would misname the files that a crash leaves.
    volume.borrow_mut().withdraw_requests();
    while volume.borrow().wants_commit() {
        writer.commit(volume)?;
    }
    Ok(())
}

/// Fails unless the bucket lists every pack of a snapshot, or of the current files.
pub fn check_packs(
    volume: &impl Access,
    ports: &Ports,
    snapshot: Option<u64>,
) -> Result<(), Error> {
    let (id, image) = volume.with(|it| (it.id(), it.image().clone()));
    let snapshot = snapshot.map(|it| image.snapshot(it)).transpose()?;
    if in_bucket(image.packs()).is_empty() {
        return Ok(());
    }
    let missing = image.missing(snapshot, &ports.bucket.list(id)?);
    missing
        .first()
        .map_or(Ok(()), |it| Err(Error::Damaged(it.id)))
}

/// The packs of the current files with their sizes, newest first.
pub fn newest_packs(volume: &impl Access) -> Vec<(PackId, u64)> {
    volume.with(|it| it.image().newest_packs())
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
