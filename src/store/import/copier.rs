//! The order of an import's steps.

use super::merge::{Key, Merge};
use super::report::{Report, note};
use super::source::{Compacted, Source};
use super::target::{BATCH_LEN, Batch, Target};
use super::users::UserCopier;
use anyhow::{Context, Result, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_command::output::escaped;
use synod_etcd::pb;
use synod_etcd::pb::import::{Action, ImportRequest, Phase};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A switch needs this long without a write to etcd.
const QUIET: Duration = Duration::from_secs(3);
const LEASE_QUERIES_MAX: usize = 32;
/// The nodes report an import as abandoned after five minutes without a step.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Copier<'a> {
    source: &'a Source,
    target: Target,
    users: UserCopier<'a>,
    report: Report,
    /// The copy's revision, or the store's own if that is later.
    revision: i64,
    /// Whether the copy has exactly etcd's keys of that revision.
    is_complete: bool,
}

/// Turns a compaction into `None`.
fn unless_compacted<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(why) if why.is::<Compacted>() => Ok(None),
        result => result.map(Some),
    }
}

impl<'a> Copier<'a> {
    pub(crate) async fn open(
        source: &'a Source,
        mut target: Target,
        mut users: UserCopier<'a>,
        report: Report,
    ) -> Result<Self> {
        let request = ImportRequest {
            source: source.cluster_id,
            revision: source.revision().await?,
            ..Default::default()
        };
        target.step(Action::Open, request).await?;
        // Passwords can then be set while the keys are copied.
        users.copy(&mut target).await?;
        let status = target.status().await?;
        let revision = status
            .revision
            .max(status.header.unwrap_or_default().revision);
        let is_complete = status.phase == Phase::Following as i32 && revision == status.revision;
        Ok(Self {
            source,
            target,
            users,
            report,
            revision,
            is_complete,
        })
    }

    pub(crate) async fn report_users(&self) -> Result<()> {
        self.users.report(&self.target).await
    }

    /// Waits a moment, and catches up.
    pub(crate) async fn poll(&mut self) -> Result<()> {
        sleep(POLL_INTERVAL).await;
        let phase = Phase::from_number(self.target.status().await?.phase);
        ensure!(
            !matches!(phase, Some(Phase::None | Phase::Finished)),
            "another command has finished or aborted the import"
        );
        self.catch_up().await?;
        if self.target.idle_for() >= HEARTBEAT_INTERVAL {
            self.target
                .send(Action::Replay, &mut Batch::default(), false)
                .await?;
        }
        Ok(())
    }

    /// Brings the copy at least to etcd's current revision.
    pub(crate) async fn catch_up(&mut self) -> Result<()> {
        while unless_compacted(self.advance().await)?.is_none() {
            note(
                "etcd has compacted history that the copy needs. Looking for the keys that have changed.",
            );
            self.is_complete = false;
        }
        Ok(())
    }

    async fn advance(&mut self) -> Result<()> {
        if !self.is_complete {
            self.load().await?;
        }
        let mut changes = self.source.changes_after(self.revision).await?;
        while let Some(events) = changes.next().await? {
            let mut batch = Batch::default();
            for kv in events.into_iter().filter_map(|it| it.kv) {
                if !batch.has_room_for(&kv) {
                    let more = batch.last_revision() == Some(kv.mod_revision);
                    self.target.send(Action::Replay, &mut batch, more).await?;
                }
                batch.push(kv);
            }
            self.target.send(Action::Replay, &mut batch, false).await?;
            self.revision = changes.revision;
            let [done, all] =
                [self.revision, self.revision.max(changes.until)].map(i64::unsigned_abs);
            self.report.step(done, all, "revisions copied");
        }
        Ok(())
    }

    /// Sends the keys that differ. What it has sent stays, so a pass after a compaction mostly reads.
    async fn load(&mut self) -> Result<()> {
        let mut revision = self.source.revision().await?;
        // Clients may watch from the current revision, so its changes are replayed if etcd still has them.
        if revision - 1 > self.revision
            && unless_compacted(self.source.revision_since(revision - 1).await)?.is_some()
        {
            revision -= 1;
        }
        self.target
            .step(
                Action::Rebase,
                ImportRequest {
                    revision,
                    ..Default::default()
                },
            )
            .await?;
        self.revision = revision;
        let (mut merge, mut batch, mut sent) = (Merge::at(revision), Batch::default(), 0_u64);
        while let Some(key) = merge.next(self.source, &self.target).await? {
            if let Key::Different(kv) = key {
                if !batch.has_room_for(&kv) {
                    self.target.send(Action::Load, &mut batch, true).await?;
                }
                batch.push(kv);
                sent += 1;
            }
            self.report.step(merge.done, merge.all, "keys copied");
        }
        self.target.send(Action::Load, &mut batch, false).await?;
        self.is_complete = true;
        note(&format!(
            "Copied a snapshot: {} keys, {sent} sent. Catching up with later changes.",
            merge.done
        ));
        Ok(())
    }

    /// Opens the copy to clients, and returns its revision.
    pub(crate) async fn switch(mut self) -> Result<i64> {
        loop {
            self.catch_up().await?;
            match unless_compacted(self.prepare_switch().await)? {
                Some(true) => break,
                Some(false) => {
                    note("etcd still gets writes. The switch waits until its clients have stopped.")
                }
                None => {}
            }
        }
        self.target
            .step(Action::Finish, ImportRequest::default())
            .await?;
        // A role may have changed since the last reading.
        let copied = self.users.copy(&mut self.target).await;
        copied.context(
            "Synod serves etcd's keys, but a late change of a user or role cannot be ruled out",
        )?;
        self.report_users().await?;
        Ok(self.revision)
    }

    /// Returns `false` if a client has written to etcd meanwhile.
    async fn prepare_switch(&mut self) -> Result<bool> {
        // The clients are down by now, so the comparison runs during the quiet time.
        let quiet = sleep(QUIET);
        sleep(POLL_INTERVAL).await;
        if self.source.is_written_after(self.revision).await? {
            quiet.await;
            return Ok(false);
        }
        let leases_in_use = self.compare().await?;
        quiet.await;
        self.copy_leases(leases_in_use).await?;
        self.users.copy(&mut self.target).await?;
        Ok(!self.source.is_written_after(self.revision).await?)
    }

    /// Reads both sides again. Returns the leases that have keys.
    async fn compare(&mut self) -> Result<BTreeSet<i64>> {
        let revision = self.revision;
        let (mut merge, mut leases) = (Merge::at(revision), BTreeSet::new());
        while let Some(key) = merge.next(self.source, &self.target).await? {
            match key {
                Key::Equal(kv) => leases.extend(Some(kv.lease).filter(|id| *id != 0)),
                Key::Different(kv) => bail!(
                    "the key \"{}\" differs between etcd and the copy at revision {revision}, so nothing was switched. \
                     Check --from and `etcdctl endpoint hashkv --cluster`, run `synod kv import --abort`, and start again",
                    escaped(&kv.key)
                ),
            }
            self.report.step(merge.done, merge.all, "keys compared");
        }
        note(&format!(
            "Compared revision {revision}: all {} keys are equal.",
            merge.done
        ));
        Ok(leases)
    }

    async fn copy_leases(&mut self, mut ids: BTreeSet<i64>) -> Result<()> {
        let source = self.source;
        ids.extend(source.lease_ids().await?);
        let (ids, mut done) = (Vec::from_iter(ids), 0);
        for batch in ids.chunks(BATCH_LEN) {
            // A lease that has just ended gets the shortest time, and takes its keys with it after the switch.
            let read = |&id| async move {
                anyhow::Ok(pb::LeaseGrantRequest {
                    id,
                    ttl: source.lease_ttl(id).await?.unwrap_or(0),
                })
            };
            let leases = stream::iter(batch)
                .map(read)
                .buffered(LEASE_QUERIES_MAX)
                .try_collect()
                .await?;
            self.target
                .step(
                    Action::Leases,
                    ImportRequest {
                        leases,
                        ..Default::default()
                    },
                )
                .await?;
            done += batch.len() as u64;
            self.report.step(done, ids.len() as u64, "leases copied");
        }
        note(&format!("Copied {done} leases."));
        Ok(())
    }
}
