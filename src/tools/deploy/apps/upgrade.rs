//! Records an application's upgrade, judges it, and offers the ways back.

use super::failure::Failure;
use super::plan::Facts;
use super::release::Draft;
use super::state::{Application, Version};
use super::versions::{Recorded, Slot};
use crate::journal::Upgrade;
use crate::provider::Unreachable;
use crate::wait::Paused;
use anyhow::{Result, ensure};
use synod_api::types::{CopyState, CopyStatus, SnapshotAuthor, VolumeSnapshot};
use synod_attest::date::utc;
use synod_command::output::{plain, told, warn};
use synod_command::owner::confirmed;

/// Marks a failed upgrade that is to be taken back.
#[derive(Debug, thiserror::Error)]
#[error(
    "the upgrade has failed, and the old version serves again. Correct your files before the next run"
)]
pub(super) struct Revert;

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

/// The snapshot that guard took when the version with this compose hash made way for the one that `holder` runs.
pub(super) fn last_snapshot_of<'a>(
    holder: &'a CopyStatus,
    compose_hash: &str,
) -> Option<&'a VolumeSnapshot> {
    let it = &holder.services;
    let names = [&it.undecided, &it.unconfirmed, &it.failed, &it.failed_jobs];
    let has_started = [CopyState::Serving, CopyState::Unhealthy].contains(&holder.state)
        || names.iter().any(|it| !it.is_empty());
    // Until another version has started its services, any such snapshot is from an earlier upgrade.
    if holder.compose_hash == compose_hash || !has_started {
        return None;
    }
    let snapshots = &holder.snapshots;
    let authors = [
        SnapshotAuthor::Version(compose_hash.to_owned()),
        SnapshotAuthor::Unknown,
    ];
    let newest = |author| {
        snapshots
            .iter()
            .rfind(|it| it.written_by.as_ref() == Some(author))
    };
    authors.iter().find_map(newest)
}

impl Application<'_> {
    /// The status of the copy that has the volume, if one answers.
    async fn holder(&self) -> Option<CopyStatus> {
        let address = self.address().ok()?;
        let statuses = address.statuses().await.into_values();
        statuses.flatten().find(|it| it.is_mounted)
    }

    /// Fails if the copies would get this release's files with the guard of an earlier one, which takes no snapshot
    /// before an upgrade, and overwrites files in writable mounts.
    pub(super) async fn check_guard_release(&self, facts: &Facts) -> Result<()> {
        let served = Slot::Served.read(self.folder)?;
        let new = self.draft.to_record();
        let keeps_guard = served.is_some_and(|it| it.json != new.json && it.has_guard_of(&new));
        if keeps_guard && self.version == Version::OfFile && facts.changed_hosts().next().is_some()
        {
            ensure!(
                self.holder().await.is_none_or(|it| !it.release.is_empty()),
                "its guard is from an earlier release, and takes no snapshot before an upgrade. Set `image` to that of \
                 release {}",
                env!("CARGO_PKG_VERSION")
            );
        }
        Ok(())
    }

    /// Records the start of a change of the version, before anything is paid. An earlier record stays.
    pub(super) async fn begin_upgrade(&mut self) -> Result<()> {
        let (hash, version) = (Some(self.release.hash.to_string()), self.version);
        if version == Version::OfFile {
            Slot::Latest.write(self.folder, &self.draft.to_record())?;
        }
        let record = self.record();
        if record.has_ever_served && record.served_hash != hash && record.upgrade.is_none() {
            let failed = self.holder().await.as_ref().map(failing);
            self.record().upgrade = Some(Upgrade {
                failed: failed.unwrap_or_default(),
                rejects_served: version == Version::Earlier,
            });
        }
        Ok(())
    }

    /// Fails with a [`Failure`] if this copy's version does not work. `starts` counts the runs of its guard.
    pub(super) fn check_copy(
        &mut self,
        copy: &str,
        status: &CopyStatus,
        starts: usize,
    ) -> Result<()> {
        let failure = Failure::of(copy, status, self.record().upgrade.as_ref(), starts);
        failure.map_or(Ok(()), |it| Err(it.into()))
    }

    /// Fails while a job of the serving copy has not succeeded, or a health check does not pass. After an upgrade, each
    /// service must also have run for a while.
    pub(super) fn check_services(&mut self, status: &CopyStatus) -> Result<()> {
        let services = &status.services;
        ensure!(
            services.unconfirmed.is_empty(),
            plain(&format!(
                "these services must still succeed, or pass their health check: {}",
                services.unconfirmed.join(", ")
            ))
        );
        ensure!(
            services.undecided.is_empty() || self.record().upgrade.is_none(),
            plain(&format!(
                "these services must still end, or keep running: {}",
                services.undecided.join(", ")
            ))
        );
        Ok(())
    }

    /// Ends an upgrade, and keeps the version before it for a revert.
    pub(super) fn record_as_served(&mut self) -> Result<()> {
        let (folder, new) = (self.folder, self.draft.to_record());
        let is_way_back = Slot::way_back(self.record()) == Slot::Served;
        if let Some(old) = Slot::Served
            .read(folder)?
            .filter(|it| is_way_back && it.json != new.json)
        {
            Slot::Previous.write(folder, &old)?;
        }
        Slot::Served.write(folder, &new)?;
        self.record().served_hash = Some(self.release.hash.to_string());
        self.record().upgrade = None;
        self.save()?;
        let is_previous = Slot::Previous
            .read(folder)?
            .is_some_and(|it| it.json == new.json);
        if is_previous || self.version == Version::Earlier {
            Slot::Previous.clear(folder)?;
        }
        Slot::Latest.clear(folder)
    }

    /// Names the snapshot of the data as the version `old` left it, and the command that restores it.
    async fn describe_snapshot(&self, old: &Draft) -> Result<Option<String>> {
        let (name, dir) = (&self.app.name, self.site.folder.path.display());
        let hash = self.rewritten(old)?.hash.to_string();
        let holder = self.holder().await;
        let snapshot = holder.as_ref().and_then(|it| last_snapshot_of(it, &hash));
        Ok(snapshot.map(|it| {
            format!(
                "Volume snapshot {number} has the data from before the upgrade. To undo every write since {} as well, run \
                 this after the revert:\n    synod app restore {name} {number} --deployment {dir}",
                utc(it.time_s),
                number = it.number
            )
        }))
    }

    /// The plan's lines about what a revert changes, and what it keeps.
    pub(super) async fn describe_revert(&self) -> Result<Vec<String>> {
        let old = &self.draft;
        let mut lines = vec![
            "The earlier version runs on the present data. Your own files do not change."
                .to_owned(),
        ];
        if let Some(newest) = Recorded::newest(self.folder)? {
            let names = Vec::from_iter(newest.changed_variables(&old.to_record())?);
            lines.push(match names.is_empty() {
                true => "No variable changes.".to_owned(),
                false => plain(&format!("These variables go back: {}", names.join(", "))),
            });
            lines.extend((!newest.has_guard_of(&old.to_record())).then(|| {
                "Synod's image goes back too. Release 0.6.0 takes no snapshot at its start, and repeats failed jobs.".to_owned()
            }));
        }
        let snapshot = self.describe_snapshot(old).await?;
        lines.push(snapshot.unwrap_or_else(|| {
            "No copy lists a volume snapshot from before the upgrade.".to_owned()
        }));
        Ok(lines)
    }

    /// Returns the error with which a failed or paused run ends. It names the next command, or is a [`Revert`].
    pub(super) async fn conclude(&mut self, why: anyhow::Error) -> anyhow::Error {
        let (name, dir) = (&self.app.name, self.site.folder.path.display());
        if why.is::<Paused>() {
            return match self.version {
                Version::OfFile => why,
                Version::Earlier => why.context(format!(
                    "To go on, run `synod deploy --revert {name}`, because the compose file still has the newer version"
                )),
            };
        }
        if self.explain_failure(&why).await.unwrap_or_default() {
            return Revert.into();
        }
        // The caller adds the advice for this error.
        if why.is::<Unreachable>() {
            return why;
        }
        let next = match why.downcast_ref().and_then(Failure::job) {
            Some(job) => format!(
                "If the job is safe to repeat, run this, and then deploy again: synod app retry {name} {}",
                plain(job)
            ),
            None => format!("To see what each copy does, run: synod app status {name}"),
        };
        anyhow::anyhow!("{why:#}\n{next} --deployment {dir}")
    }

    /// Shows why the copies have not come up, and the ways back. Returns whether to go back now, on the present data. It
    /// never restores a snapshot, because a host can force the failure.
    async fn explain_failure(&mut self, why: &anyhow::Error) -> Result<bool> {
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
        if self.record().upgrade.is_none() {
            return Ok(false);
        }
        let reason = plain(&why.root_cause().to_string());
        warn(&format!("\nThe upgrade of {name} has failed: {reason}"));
        let way_back = Slot::way_back(self.record());
        let old = match Draft::earlier(self.site, self.app, self.folder, self.cluster, way_back) {
            Ok(old) => old,
            Err(why) => {
                warn(&told(&why));
                return Ok(false);
            }
        };
        if self.version == Version::OfFile {
            warn(&format!(
                "The old version can run on the present data. That loses no write, but it must cope with whatever the \
                 new version has changed:\n    synod deploy --revert {name}"
            ));
        }
        self.describe_snapshot(&old).await?.inspect(|it| warn(it));
        Ok(match (self.version, self.site.options.never_asks) {
            (Version::Earlier, _) => false,
            (Version::OfFile, true) => {
                let is_compatible = self.draft.application.settings.is_backward_compatible;
                // Only the owner may allow a withdrawn hash again.
                is_compatible
                    && way_back == Slot::Served
                    && self.draft.to_record().has_guard_of(&old.to_record())
            }
            (Version::OfFile, false) => {
                confirmed("Run the old version on the present data now?", false).is_ok()
            }
        })
    }
}
