//! Decides what a start may do, fences the other copies, and gets the volume ready to mount.

use super::consent::{Question, explain};
use super::context::{Context, deleted, note};
use super::filling::{Claimed, Setback, fill};
use super::migration;
use super::options::Source;
use crate::approval::Purpose;
use crate::failure::{Exit, say};
use std::cell::RefCell;
use std::io;
use synod_attest::date::utc;
use synod_mount::served;
use synod_volume::{
    ApprovalId, Error, Follower, Note, Obstacle, Permission, Reading, Saved, State, upkeep,
};

/// A start that needs nothing more from the owner.
pub(super) enum Plan {
    Claim(Permission),
    Restore(u64),
    Resume(Saved),
    Migrate,
}

const IMPORTING: &str = "an import into this directory has not finished. Repeat it with --import, or pass another --counter.";
const NO_RESTORE: &str = "If you want no restore, remove --restore or SYNOD_GUARD_RESTORE.";

/// Why the owner has to decide, and between what.
type Choice = (String, Vec<(Question, Plan)>);

impl Context {
    /// It writes nothing to the cluster.
    pub(super) fn plan(
        &self,
        follower: &mut Follower,
        reading: &Reading,
    ) -> Result<(Plan, ApprovalId), Setback> {
        let found = note(reading);
        if found.is_some_and(|it| it.state == State::Deleted) {
            return Err(deleted().into());
        }
        let is_importing =
            self.import.is_none() && found.is_some_and(|it| it.state == State::Importing);
        let mut restore = self.options.restore;
        if restore
            .take_if(|_| found.is_some_and(|it| self.has_used_approval(&it)))
            .is_some()
        {
            self.announce("--restore is ignored, because it has been done. To repeat it, remove the old signature".to_owned());
        }
        let is_format_1 = migration::is_format_1(reading);
        // Format 1 asks for its own approvals.
        let obstacle = follower
            .obstacle(reading)
            .filter(|it| !is_format_1 || *it == Obstacle::Rollback);
        if obstacle == Some(Obstacle::Rollback) {
            self.remember_rollback(follower, reading)?;
        }
        let (mut reason, mut choices) = match (restore, obstacle) {
            (Some(Source::Snapshot(number)), _) => {
                self.snapshot_choice(follower, reading, number)?
            }
            (Some(Source::Bucket), _) => self.bucket_choice(follower, reading)?,
            (None, None) if is_importing => return Err(Exit::Mismatch.with(IMPORTING).into()),
            // The cluster may have been restored to the middle of an import.
            (None, Some(_)) if is_importing => (IMPORTING.to_owned(), Vec::new()),
            (None, Some(obstacle)) => self.start_choice(obstacle, reading),
            (None, None) if !is_format_1 => {
                return Ok((Plan::Claim(Permission::Ordinary), ApprovalId::default()));
            }
            (None, None) if self.options.migrates => {
                return Ok((Plan::Migrate, ApprovalId::default()));
            }
            (None, None) => {
                let why = "another copy has created the directory in format 1. Start guard again.";
                return Err(Exit::Unavailable.with(why).into());
            }
        };
        if let Some(saved) = self.lost_data(follower, reading)? {
            reason += " This copy has saved newer data, which any other choice deletes.";
            let question = self.question(Purpose::Replace, reading, saved.digest());
            choices.insert(0, (question, Plan::Resume(saved)));
        }
        if choices.is_empty() {
            return Err(Exit::Mismatch.with(format!(
                "{reason} A running copy can store its data again. With a bucket, --restore bucket gets the last \
                 checkpoint. Otherwise restore the cluster's backup, and delete .synod in --dir."
            )).into());
        }
        let (questions, mut plans): (Vec<_>, Vec<_>) = choices.into_iter().unzip();
        let (index, approval) = self.ask(&reason, &questions)?;
        Ok((plans.swap_remove(index), approval))
    }

    /// What an earlier run has saved, if the cluster still lacks it.
    fn lost_data(&self, follower: &Follower, reading: &Reading) -> io::Result<Option<Saved>> {
        let saved = self.disk.saved()?;
        Ok(saved.filter(|it| it.has_data() && follower.lacks(reading)))
    }

    /// So that the next start on this machine does not accept the rollback either.
    pub(super) fn remember_rollback(
        &self,
        follower: &Follower,
        reading: &Reading,
    ) -> io::Result<()> {
        if self.lost_data(follower, reading)?.is_none() {
            follower.save().inspect(|it| _ = self.disk.save(it));
        }
        Ok(())
    }

    fn start_choice(&self, obstacle: Obstacle, reading: &Reading) -> Choice {
        let start = note(reading).or(reading.counter.is_none().then(Note::default));
        let start = start.map(|it| self.question(Purpose::Start, reading, it.digest()));
        let choices = start.map(|it| (it, Plan::Claim(Permission::Start)));
        (explain(obstacle, reading), choices.into_iter().collect())
    }

    fn snapshot_choice(
        &self,
        follower: &mut Follower,
        reading: &Reading,
        number: u64,
    ) -> Result<Choice, Setback> {
        self.existing(reading)?;
        let volume = RefCell::new(follower.load_for_snapshots(reading)?);
        let all = volume.borrow().snapshots().to_vec();
        let Some(snapshot) = all.iter().find(|it| it.number == number) else {
            let rows = all
                .iter()
                .map(|it| format!("\n  {} from {}", it.number, utc(it.time_s)));
            let (count, rows) = (all.len(), String::from_iter(rows));
            let why = format!(
                "the directory has no snapshot {number}. {NO_RESTORE} It has {count}:{rows}"
            );
            return Err(Exit::Mismatch.with(why).into());
        };
        upkeep::check_packs(&volume, &self.ports, Some(number))?;
        let reason = format!(
            "snapshot {number} is from {}. {NO_RESTORE}",
            utc(snapshot.time_s)
        );
        let question = self.question(Purpose::Restore(number), reading, snapshot.digest());
        Ok((reason, vec![(question, Plan::Restore(number))]))
    }

    /// A start on a new cluster without `--restore` adds a second volume under the same name.
    fn bucket_choice(&self, follower: &Follower, reading: &Reading) -> Result<Choice, Setback> {
        let mut choices = Vec::new();
        let mut failure = Exit::Mismatch
            .with("the bucket has no checkpoint of this directory. Check --bucket and --counter.");
        for saved in self.packs.as_ref().ok_or(Error::NeedsBucket)?.roots()? {
            let volume = match follower.resume(reading, &saved, ApprovalId::default()) {
                Ok((_, volume)) => volume.into_inner(),
                Err(why) => {
                    failure = why.into();
                    continue;
                }
            };
            let (time, kib) = (
                utc(volume.checkpoint_time_s()),
                volume.data_bytes().div_ceil(1024),
            );
            let question = self.question(Purpose::Replace, reading, saved.digest());
            let question = question.to(format!(
                "restore the bucket's checkpoint of {time}, with {kib} KiB"
            ));
            choices.push((question, Plan::Resume(saved)));
        }
        if choices.is_empty() {
            return Err(failure.into());
        }
        Ok((
            format!("a bucket can hide newer checkpoints, so check the time. {NO_RESTORE}"),
            choices,
        ))
    }

    pub(super) fn take_over(&self, follower: &mut Follower) -> Result<Claimed, Setback> {
        let reading = follower.read()?;
        let (plan, approval) = self.plan(follower, &reading)?;
        let is_approved = !matches!(plan, Plan::Claim(Permission::Ordinary) | Plan::Migrate);
        let (mut writer, mut volume) = match &plan {
            Plan::Claim(permission) => follower.claim(&reading, *permission)?,
            Plan::Restore(..) => follower.claim(&reading, Permission::Restore)?,
            Plan::Resume(saved) => follower.resume(&reading, saved, approval)?,
            Plan::Migrate => migration::migrate(self, follower)?,
        };
        volume.borrow_mut().tick(self.ports.keys.now_s());
        match (plan, &self.import) {
            (Plan::Restore(number), _) => {
                upkeep::restore(&mut writer, &volume, number, approval)?;
                say(&format!("restored snapshot {number}"));
            }
            (Plan::Resume(..), _) => upkeep::check_packs(&volume, &self.ports, None)?,
            (_, Some(plain)) if writer.is_hidden() => {
                say(&format!("importing {}", plain.display()));
                writer.begin_import()?;
                fill(&mut writer, &mut volume, |it| served::import(plain, it))?;
                say("the import is complete");
            }
            (_, None) if writer.is_hidden() => fill(&mut writer, &mut volume, |it| {
                served::create_root(&self.dir, it)
            })?,
            (_, Some(_)) => say(
                "--import is ignored, because the cluster already has this directory. To import again, pass a new --counter",
            ),
            (_, None) => {}
        }
        upkeep::prepare(&mut writer, &volume)?;
        if is_approved && self.options.restore.is_some() && !self.has_used_approval(writer.note()) {
            say(
                "warning: the next start would wait for another restore. Remove --restore, or put the signature into SYNOD_GUARD_APPROVAL",
            );
        }
        if is_approved {
            self.disk.forget();
        }
        migration::delete_records(self, || writer.commit(&volume))?;
        Ok((writer, volume))
    }
}
