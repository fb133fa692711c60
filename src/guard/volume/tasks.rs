//! What guard does instead of running a program: export, list the snapshots, or delete the directory.

use super::consent::explain;
use super::context::{Context, deleted, note};
use super::filling::Setback;
use super::migration;
use super::options::Task;
use crate::approval::Purpose;
use crate::failure::{Exit, Failure, say};
use std::io::ErrorKind;
use synod_attest::date::utc;
use synod_client::EtcdMethod;
use synod_command::output;
use synod_etcd::pb;
use synod_volume::{Error, Follower, Reading, State, Volume};

impl Context {
    pub(super) fn run_task(&self, follower: &mut Follower, task: Task) -> Result<(), Setback> {
        let reading = follower.read()?;
        match task {
            Task::Delete => self.delete(follower, &reading),
            Task::ListSnapshots => {
                let volume = self.load(follower, &reading)?;
                let row = |it: &synod_volume::Snapshot| {
                    let size = format!("{} KiB", it.data_bytes.div_ceil(1024));
                    [it.number.to_string(), utc(it.time_s), size]
                };
                let rows = Vec::from_iter(volume.snapshots().iter().map(row));
                Ok(output::write(&output::table(
                    ["SNAPSHOT", "TIME", "SIZE"],
                    &rows,
                ))?)
            }
            Task::Export(snapshot) => {
                if let Some(obstacle) = follower.obstacle(&reading) {
                    let digest = note(&reading).unwrap_or_default().digest();
                    self.ask(
                        &explain(obstacle, &reading),
                        &[self.question(Purpose::Start, &reading, digest)],
                    )?;
                }
                let (mut volume, bucket) = (self.load(follower, &reading)?, &*self.ports.bucket);
                if let Some(number) = snapshot {
                    volume.show_snapshot(number, bucket)?;
                }
                synod_mount::served::export(&volume, bucket, &self.dir).map_err(|why| match why
                    .kind()
                {
                    ErrorKind::InvalidData => {
                        Exit::Mismatch.with(format!("{why}. Check --bucket, or export a snapshot."))
                    }
                    _ => Exit::Failed.with(format!("{why}. Empty it and try again.")),
                })?;
                say(&format!(
                    "exported the files to {}, unencrypted",
                    self.dir.display()
                ));
                Ok(())
            }
        }
    }

    fn load(&self, follower: &mut Follower, reading: &Reading) -> Result<Volume, Setback> {
        match note(reading) {
            Some(found) if found.state == State::Deleted => Err(deleted().into()),
            Some(found) if found.head.next > 0 => Ok(follower.load(reading)?),
            _ => Err(self.unknown().into()),
        }
    }

    fn unknown(&self) -> Failure {
        let name = &self.session.counter;
        Exit::Mismatch.with(format!(
            "this application has no replicated directory {name}. Check --counter."
        ))
    }

    /// A further run completes one that was interrupted.
    fn delete(&self, follower: &mut Follower, reading: &Reading) -> Result<(), Setback> {
        let volume = match note(reading) {
            Some(found) if found.state == State::Deleted => found.volume,
            None if !migration::is_format_1(reading) => return Err(self.unknown().into()),
            _ => {
                self.require_abandoned()?;
                let digest = reading
                    .counter
                    .as_ref()
                    .map(|it| it.digest)
                    .unwrap_or_default();
                let question = self.question(Purpose::Delete, reading, digest);
                let (_, approval) = self.ask("a deletion needs an approval.", &[question])?;
                follower.delete(reading, approval)?
            }
        };
        migration::delete_records(self, || match note(&follower.read()?) {
            Some(found) if found.state == State::Deleted => Ok(()),
            _ => Err(Error::Changed),
        })?;
        match &self.packs {
            Some(packs) => say(&format!(
                "deleted the directory, and {} packs in the bucket",
                packs.delete_volume(volume)?
            )),
            None => say("deleted the directory. If it had a bucket, repeat this with --bucket"),
        }
        Ok(())
    }

    fn require_abandoned(&self) -> Result<(), Setback> {
        let request = pb::RangeRequest {
            key: self.session.key("holder"),
            ..Default::default()
        };
        let found = self
            .session
            .block_on(self.session.call(EtcdMethod::Range, &request));
        let found: pb::RangeResponse = found.map_err(|_| Error::Stopped)?;
        match found.kvs.is_empty() {
            true => Ok(()),
            false => Err(Exit::Forked
                .with("a copy is running on this directory. Stop all copies first.")
                .into()),
        }
    }
}
