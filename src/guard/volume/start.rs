//! Decides what a start may do, fences the other copies, and gets the volume ready to mount.

use super::consent::explain;
use super::context::{Context, deleted, note};
use super::filling::{Claimed, Setback, fill};
use super::migration;
use super::options::Source;
use crate::approval::Purpose;
use crate::failure::{Exit, say};
use std::cell::RefCell;
use std::io;
use synod_mount::served;
use synod_volume::{
    ApprovalId, Error, Follower, Obstacle, Permission, Reading, Saved, State, upkeep,
};

/// A start that needs nothing more from the owner.
pub(super) enum Plan {
    Claim(Permission),
    Restore(u64, ApprovalId),
    Resume(Saved, ApprovalId),
    Migrate,
}

impl Context {
    /// It writes nothing to the cluster.
    pub(super) fn plan(&self, follower: &mut Follower, reading: &Reading) -> Result<Plan, Setback> {
        let found = note(reading);
        if found.is_some_and(|it| it.state == State::Deleted) {
            return Err(deleted().into());
        }
        let is_done = found.is_some_and(|it| self.has_used_approval(&it));
        match self.options.restore {
            Some(_) if is_done => say("--restore is ignored, because its approval has been used"),
            Some(source) => return self.plan_restore(follower, reading, source),
            None => {}
        }
        let is_format_1 = migration::is_format_1(reading);
        // Format 1 asks for its own approvals.
        let obstacle = follower
            .obstacle(reading)
            .filter(|it| !is_format_1 || *it == Obstacle::Rollback);
        let Some(obstacle) = obstacle else {
            return match (is_format_1, self.options.migrates) {
                (false, _) => Ok(Plan::Claim(Permission::Ordinary)),
                (true, true) => Ok(Plan::Migrate),
                (true, false) => Err(Exit::Unavailable
                    .with("another copy has created the directory in format 1. Start guard again.")
                    .into()),
            };
        };
        if obstacle == Obstacle::Rollback {
            self.remember_rollback(follower)?;
        }
        let saved = self
            .disk
            .saved()?
            .filter(|it| it.has_data() && follower.lacks(reading));
        let mut questions = Vec::new();
        questions.extend(
            saved
                .iter()
                .map(|it| self.question(Purpose::Replace, reading, it.digest())),
        );
        let has_other_format = reading.counter.is_some() && found.is_none();
        if !has_other_format {
            questions.push(self.question(
                Purpose::Start,
                reading,
                found.unwrap_or_default().digest(),
            ));
        }
        let reason = explain(obstacle, reading);
        if questions.is_empty() {
            return Err(Exit::Mismatch.with(format!(
                "{reason} A running copy can store its data again. With a bucket, --restore bucket gets the last \
                 checkpoint. Otherwise restore the cluster's backup, and delete .synod in --dir."
            )).into());
        }
        Ok(match (self.ask(&reason, &questions)?, saved) {
            ((0, approval), Some(saved)) => Plan::Resume(saved, approval),
            ((_, approval), _) => Plan::Claim(Permission::Start(approval)),
        })
    }

    /// So that the next start on this machine does not accept the rollback either.
    pub(super) fn remember_rollback(&self, follower: &Follower) -> io::Result<()> {
        if self.disk.saved()?.is_none() {
            follower.save().inspect(|it| _ = self.disk.save(it));
        }
        Ok(())
    }

    fn plan_restore(
        &self,
        follower: &mut Follower,
        reading: &Reading,
        source: Source,
    ) -> Result<Plan, Setback> {
        let advice = "If you want no restore, remove --restore or SYNOD_GUARD_RESTORE.";
        let found = note(reading);
        let Source::Snapshot(number) = source else {
            let packs = self.packs.as_ref().ok_or(Error::NeedsBucket)?;
            let volume = found.filter(|it| it.head.next > 0).map(|it| it.volume);
            let none = || {
                Exit::Mismatch.with(
                    "the bucket has no checkpoint of this directory. Check --bucket and --counter.",
                )
            };
            let saved = packs.root(volume)?.ok_or_else(none)?;
            let (_, volume) = follower.resume(reading, &saved, ApprovalId::default())?;
            let time = synod_attest::date::utc(volume.borrow().checkpoint_time_s());
            let reason = format!(
                "this copy has the bucket's checkpoint of {time}. A bucket can hide newer ones. {advice}"
            );
            let (_, approval) = self.ask(
                &reason,
                &[self.question(Purpose::Replace, reading, saved.digest())],
            )?;
            return Ok(Plan::Resume(saved, approval));
        };
        found.ok_or(Error::NoSnapshot(number))?;
        let volume = RefCell::new(follower.load(reading)?);
        upkeep::check_packs(&volume, &self.ports, Some(number))?;
        let volume = volume.into_inner();
        let snapshot = volume.snapshots().iter().find(|it| it.number == number);
        let snapshot = snapshot.ok_or(Error::NoSnapshot(number))?;
        let reason = format!(
            "snapshot {number} is from {}. {advice}",
            synod_attest::date::utc(snapshot.time_s)
        );
        let question = self.question(Purpose::Restore(number), reading, snapshot.digest());
        Ok(Plan::Restore(number, self.ask(&reason, &[question])?.1))
    }

    pub(super) fn take_over(&self, follower: &mut Follower) -> Result<Claimed, Setback> {
        let reading = follower.read()?;
        let plan = self.plan(follower, &reading)?;
        let is_approved = !matches!(plan, Plan::Claim(Permission::Ordinary) | Plan::Migrate);
        let (mut writer, mut volume) = match &plan {
            Plan::Claim(permission) => follower.claim(&reading, *permission)?,
            Plan::Restore(..) => follower.claim(&reading, Permission::Restore)?,
            Plan::Resume(saved, approval) => follower.resume(&reading, saved, *approval)?,
            Plan::Migrate => migration::migrate(self, follower)?,
        };
        volume.borrow_mut().tick(self.ports.keys.now_s());
        match (plan, &self.import) {
            (Plan::Restore(number, approval), _) => {
                upkeep::restore(&mut writer, &volume, number, approval)?;
                say(&format!("restored snapshot {number}"));
            }
            (Plan::Resume(..), _) => upkeep::check_packs(&volume, &self.ports, None)?,
            (_, Some(plain)) if writer.is_hidden() => {
                fill(&mut writer, &mut volume, |it| served::import(plain, it))?
            }
            (_, None) if writer.is_hidden() => fill(&mut writer, &mut volume, |it| {
                served::create_root(&self.dir, it)
            })?,
            (_, Some(_)) => {
                say("--import is ignored, because the cluster already has this directory")
            }
            (_, None) => {}
        }
        upkeep::prepare(&mut writer, &volume)?;
        if is_approved {
            self.disk.forget();
        }
        migration::delete_records(self, || writer.commit(&volume))?;
        Ok((writer, volume))
    }
}
