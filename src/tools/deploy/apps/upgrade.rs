//! Prepares the way back from an application's upgrade, and offers it after a failure.

use super::failure::Failure;
use super::release::Draft;
use super::snapshot::approver;
use super::state::{Application, Version};
use crate::journal::Upgrade;
use anyhow::{Context, Result, ensure};
use synod_api::types::{CopyState, CopyStatus};
use synod_attest::date::utc;
use synod_command::output::{plain, told, warn};
use synod_command::owner::confirmed;
use synod_command::say;
use synod_node::clock::unix_seconds;

/// How long the snapshot from before a key rotation counts as the upgrade's way back. A rotation can pause for days,
/// while the application keeps writing.
const ROTATION_SNAPSHOT_AGE_MAX_S: u64 = 2 * 60 * 60;

/// The services that have failed, or that have a fault which has not lasted long enough for that.
fn failing(status: &CopyStatus) -> Vec<String> {
    let has_fault = |name: &&String| {
        status
            .details
            .iter()
            .any(|it| it.split(' ').next() == Some(name))
    };
    let faulty = status.services.undecided.iter().filter(has_fault);
    faulty.chain(&status.services.failed).cloned().collect()
}

impl Application<'_> {
    /// Records the start of an upgrade, before any copy changes. An earlier record stays, because the data may have been
    /// migrated since then.
    pub(super) async fn begin_upgrade(&mut self) -> Result<()> {
        if !self.record().has_ever_served || self.record().upgrade.is_some() {
            return Ok(());
        }
        let address = self.address()?;
        let statuses = address.statuses().await;
        let holder = statuses.values().flatten().find(|it| it.is_mounted);
        self.record().upgrade = Some(Upgrade {
            snapshot: holder
                .and_then(|it| it.snapshots.last())
                .map(|it| (it.number, it.time_s)),
            failed: holder.map(failing).unwrap_or_default(),
            has_run: false,
        });
        self.save()
    }

    /// Whether the next stop of this copy gives the volume to a new version for the first time.
    fn needs_snapshot(&mut self, status: &CopyStatus) -> bool {
        let record = self.record();
        // The old version may serve again after a restore, without a run of this command.
        let is_back = status.state == CopyState::Serving
            && record.served_hash.as_ref() == Some(&status.compose_hash);
        let is_untouched = is_back
            || record.has_ever_served && record.upgrade.as_ref().is_none_or(|it| !it.has_run);
        is_untouched
            && status.is_mounted
            && status.compose_hash != self.release.hash.to_string()
            && self.version == Version::OfFile
            && self.site.wants_snapshot(self.app)
    }

    /// Fails if this run could not sign for the snapshot of an upgrade. Call it before anything is paid or changed.
    pub(super) async fn check_approver(&mut self) -> Result<()> {
        if !self.record().has_ever_served {
            return Ok(());
        }
        let address = self.address()?;
        for status in address.statuses().await.values().flatten() {
            if self.needs_snapshot(status) {
                approver(self.app, self.wallet.as_deref(), status)?;
            }
        }
        Ok(())
    }

    /// Takes a volume snapshot on the copy that has the volume, just before that copy stops.
    pub(super) async fn snapshot_before_stop(
        &mut self,
        copy: &str,
        status: &CopyStatus,
    ) -> Result<()> {
        let (needs_snapshot, address) = (self.needs_snapshot(status), self.address()?);
        // The address has the earlier root too, until the application has served under the new one.
        let root = self.site.kms_root(self.app).to_string();
        let is_recent = |time_s| unix_seconds().abs_diff(time_s) <= ROTATION_SNAPSHOT_AGE_MAX_S;
        let prepared = self.record().rotation_snapshot.as_ref();
        let is_prepared = address.kms_roots.len() > 1
            && prepared.is_some_and(|it| it.new_root == root && is_recent(it.time_s));
        let is_frozen_by_rotation = is_prepared && status.state == CopyState::Frozen;
        let earlier = status.snapshots.last().filter(|_| is_frozen_by_rotation);
        if needs_snapshot && let Some(earlier) = earlier {
            let (number, time) = (earlier.number, utc(earlier.time_s));
            say!(
                "        the key rotation has frozen {copy}, whose last volume snapshot is {number}, of {time}"
            );
        } else if needs_snapshot {
            let approver = approver(self.app, self.wallet.as_deref(), status)?;
            let taken = self.site.take_snapshot(&address, copy, approver).await;
            let taken = taken.with_context(|| {
                format!(
                    "{copy} keeps the old version, because no volume snapshot could be taken. To upgrade without that \
                     way back, pass --no-snapshot"
                )
            })?;
            say!("        took volume snapshot {}", taken.number);
            self.record().upgrade.get_or_insert_default().snapshot =
                Some((taken.number, taken.time_s));
        }
        self.record()
            .upgrade
            .iter_mut()
            .for_each(|it| it.has_run = true);
        self.save()
    }

    /// Fails with a [`Failure`] if this copy's version does not work. `starts` counts the runs of its guard.
    pub(super) fn check_copy(
        &mut self,
        copy: &str,
        status: &CopyStatus,
        starts: usize,
    ) -> Result<()> {
        if let Some(upgrade) = self
            .record()
            .upgrade
            .as_mut()
            .filter(|it| status.is_mounted && !it.has_run)
        {
            // It has taken over by itself.
            upgrade.has_run = true;
            self.save()?;
        }
        let failure = Failure::of(copy, status, self.record().upgrade.as_ref(), starts);
        // A conflict must not block the way back, on which a service may have changed the failed version's files.
        let is_upgrade = self.record().upgrade.is_some() && self.version == Version::OfFile;
        let failure = failure.or(Failure::of_conflicts(copy, status).filter(|_| is_upgrade));
        failure.map_or(Ok(()), |it| Err(it.into()))
    }

    /// Fails while the serving copy has not shown that an upgrade has worked.
    pub(super) fn check_services(&mut self, status: &CopyStatus) -> Result<()> {
        let undecided = &status.services.undecided;
        ensure!(
            undecided.is_empty() || self.record().upgrade.is_none(),
            plain(&format!(
                "these services must still end, or keep running: {}",
                undecided.join(", ")
            ))
        );
        Ok(())
    }

    /// Ends an upgrade, and makes this version the one to which a later one can go back.
    pub(super) fn record_as_served(&mut self) -> Result<()> {
        self.draft.save_as_served(self.folder)?;
        self.record().served_hash = Some(self.release.hash.to_string());
        self.record().upgrade = None;
        self.save()
    }

    /// Shows why the copies have not come up, and the ways back. Returns whether to go back now, on the present data. It
    /// never restores a snapshot, because a host can force the failure.
    pub(super) async fn explain_failure(&mut self, why: &anyhow::Error) -> Result<bool> {
        let (address, name) = (self.address()?, &self.app.name);
        let statuses = address.statuses().await;
        let is_slow =
            |it: &CopyStatus| [CopyState::Starting, CopyState::Unhealthy].contains(&it.state);
        let slow = statuses.iter().find(|it| it.1.as_ref().is_ok_and(is_slow));
        let slow = slow.map(|it| Failure::of_guard(it.0, String::new()));
        let Some(failure) = why.downcast_ref().or(slow.as_ref()) else {
            return Ok(false);
        };
        failure
            .show_cause(name, &address, self.wallet.as_deref())
            .await;
        let Some(upgrade) = self.record().upgrade.clone() else {
            return Ok(false);
        };
        let reason = plain(&why.root_cause().to_string());
        warn(&format!("\nThe upgrade of {name} has failed: {reason}"));
        let old = Draft::served(self.site, self.app, self.folder, self.cluster);
        self.show_ways_back(&upgrade, old.as_ref());
        let (Ok(old), Version::OfFile) = (old, self.version) else {
            return Ok(false);
        };
        Ok(match self.site.options.never_asks {
            true => {
                let is_compatible = self.draft.application.settings.is_backward_compatible;
                is_compatible && self.draft.has_guard_of(&old) && self.draft.has_secret_of(&old)
            }
            false => confirmed("Run the old version on the present data now?", false).is_ok(),
        })
    }

    fn show_ways_back(&self, upgrade: &Upgrade, old: Result<&Draft, &anyhow::Error>) {
        let (name, dir) = (&self.app.name, self.site.folder.path.display());
        if self.version == Version::OfFile {
            let cost = match upgrade.has_run {
                true => {
                    "It loses no write, but must cope with whatever the new version has changed."
                }
                false => "The new version has not been given the data.",
            };
            let way = old.map_or_else(told, |_| format!("synod deploy --revert {name}"));
            warn(&format!(
                "- The old version on the present data. {cost}\n    {way}"
            ));
        }
        if old.is_ok_and(|it| !self.draft.has_guard_of(it)) {
            warn(
                "  Synod's image has changed too, and the old one may refuse a volume that the new one has written.",
            );
        }
        if old.is_ok_and(|it| !self.draft.has_secret_of(it)) {
            warn(
                "  This also accepts the earlier variables-secret again, which you have replaced.",
            );
        }
        match upgrade.snapshot.filter(|_| upgrade.has_run) {
            Some((number, time_s)) => warn(&format!(
                "- The old version on volume snapshot {number}. It undoes every write since {}. Go back first, and run:\n    \
                 synod app restore {name} {number} --deployment {dir}",
                utc(time_s)
            )),
            None if upgrade.has_run => warn("There is no volume snapshot from before the upgrade."),
            None => {}
        }
    }
}
