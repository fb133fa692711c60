//! What guard does instead of running a program: export, list the snapshots, or delete the directory.

use super::context::{Context, deleted, note};
use super::filling::Setback;
use super::migration;
use super::options::Task;
use super::wording::explain;
use crate::approval::Purpose;
use crate::failure::{Exit, Failure};
use std::io::ErrorKind;
use std::path::Path;
use synod_attest::date::utc;
use synod_command::output;
use synod_volume::{Bucket, Error, Follower, Reading, State, Volume};

impl Context {
    pub(super) fn run_task(&self, follower: &mut Follower, task: Task) -> Result<(), Setback> {
        let reading = follower.read()?;
        match task {
            Task::Delete => self.delete(follower, &reading),
            Task::ListSnapshots => {
                let volume = follower.load_for_snapshots(self.existing(&reading)?)?;
                Ok(list_snapshots(&volume)?)
            }
            Task::Export(snapshot) => {
                if let Some(obstacle) = follower.obstacle(&reading) {
                    let digest = note(&reading).unwrap_or_default().digest();
                    self.ask(
                        &format!(
                            "{} A bucket may have newer files, which --from-bucket exports.",
                            explain(obstacle, &reading)
                        ),
                        &[self.question(Purpose::Start, &reading, digest)],
                    )?;
                }
                let (reading, bucket) = (self.existing(&reading)?, &*self.ports.bucket);
                let mut volume = match snapshot {
                    Some(_) => follower.load_for_snapshots(reading)?,
                    None => follower.load_for_export(reading)?,
                };
                if let Some(number) = snapshot {
                    volume.show_snapshot_for_export(number, bucket)?;
                }
                Ok(export(&volume, bucket, &self.dir)?)
            }
        }
    }

    fn existing<'a>(&self, reading: &'a Reading) -> Result<&'a Reading, Setback> {
        match note(reading) {
            Some(found) if found.state == State::Deleted => Err(deleted().into()),
            Some(found) if found.head.next > 0 => Ok(reading),
            _ => Err(unknown(&self.session.counter).into()),
        }
    }

    /// A further run completes one that was interrupted.
    fn delete(&self, follower: &mut Follower, reading: &Reading) -> Result<(), Setback> {
        let volume = match note(reading) {
            Some(found) if found.state == State::Deleted => found.volume,
            None if !reading.is_format_1() => return Err(unknown(&self.session.counter).into()),
            _ => {
                if self.is_held()? {
                    return Err(Exit::Forked
                        .with("a copy is running on this volume. Stop all copies first.")
                        .into());
                }
                let digest = reading
                    .counter
                    .as_ref()
                    .map(|it| it.digest)
                    .unwrap_or_default();
                let question = self.question(Purpose::Delete, reading, digest);
                self.ask("a deletion needs an approval.", &[question])?;
                follower.delete(reading)?
            }
        };
        migration::delete_records(self, || match note(&follower.read()?) {
            Some(found) if found.state == State::Deleted => Ok(()),
            _ => Err(Error::Changed),
        })?;
        match self
            .packs
            .as_ref()
            .map(|it| it.delete_volume(volume))
            .transpose()?
        {
            Some(count @ 1..) => {
                tracing::info!("deleted the volume, and {count} packs in the bucket")
            }
            _ => tracing::info!(
                "deleted the volume, but no packs. If it had a bucket, repeat this with that --bucket"
            ),
        }
        if let Some(packs) = &self.packs {
            for folder in packs.folders()? {
                tracing::warn!(
                    "the bucket still has the folder {folder}, from which files can be restored. Delete it \
                     yourself once no cluster needs it"
                );
            }
        }
        Ok(())
    }
}

pub(super) fn unknown(name: &str) -> Failure {
    Exit::Mismatch.with(format!(
        "this application has no volume {name}. Check --counter."
    ))
}

pub(super) fn list_snapshots(volume: &Volume) -> Result<(), Failure> {
    let row = |it: &synod_volume::Snapshot| {
        let size = format!("{} KiB", it.data_bytes.div_ceil(1024));
        [it.number.to_string(), utc(it.time_s), size]
    };
    if volume.snapshots().is_empty() {
        tracing::info!(
            "there are no snapshots. A running copy takes them with --bucket or --keep-snapshots"
        );
    }
    let rows = Vec::from_iter(volume.snapshots().iter().map(row));
    Ok(output::write(&output::table(
        ["SNAPSHOT", "TIME", "SIZE"],
        &rows,
    ))?)
}

pub(super) fn export(volume: &Volume, bucket: &dyn Bucket, dir: &Path) -> Result<(), Failure> {
    synod_mount::export(volume, bucket, dir).map_err(|why| match why.kind() {
        ErrorKind::InvalidData => Exit::Mismatch.with(format!(
            "{why}. Check --bucket, or export a volume snapshot."
        )),
        _ => Exit::Failed.with(format!("{why}. Empty it and try again.")),
    })?;
    tracing::info!("exported the files to {}, unencrypted", dir.display());
    Ok(())
}
