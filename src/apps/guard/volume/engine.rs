//! Runs the blocking steps of a start for the supervisor.

use super::context::{Context, note};
use super::exports;
use super::filling::Setback;
use super::options::Task;
use super::running::Mounted;
use crate::copy::Replication;
use crate::failure::{Exit, Failure};
use crate::lock;
use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_client::KeyEpoch;
use synod_mount::{CommitOn, FolderModes};
use synod_volume::{Error, Follower, Obstacle, PackId, Reading, VolumeId, recovery};

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const RESTORE_INTERVAL: Duration = Duration::from_secs(3);
/// How often a start is decided again because the counter has changed under it.
const ATTEMPTS_MAX: usize = 10;
const OTHER_BUCKET: &str = "this standby cannot take over, because its bucket has nothing of the volume. Pass the holder's --bucket.";

/// A volume that this copy does not hold yet. All its futures run on the main task, so none may block its thread.
pub(crate) struct Engine {
    pub(super) context: Arc<Context>,
    follower: Arc<Mutex<Follower>>,
    commit_on: CommitOn,
    folder_modes: Option<FolderModes>,
    has_waited: Cell<bool>,
    /// A start that needs an approval waits for it, because the owner of a CVM can read only the health port.
    awaits_approval: bool,
    /// Why this copy last did not start.
    refusal: RefCell<String>,
}

impl Engine {
    pub(super) fn new(context: Context, replication: &Replication) -> Result<Self, Failure> {
        let (ports, saved) = (context.ports.clone(), context.disk.saved()?);
        context.session.status.set_unchecked(true);
        let follower = Follower::new(ports, context.rules, context.settings, saved.as_ref());
        Ok(Self {
            context: Arc::new(context),
            follower: Arc::new(Mutex::new(follower)),
            commit_on: replication.commit_on(),
            folder_modes: replication
                .application()
                .map(|it| crate::application::folder_modes(it, replication.commit_mode)),
            has_waited: Cell::new(false),
            awaits_approval: replication.waits && replication.health.is_some(),
            refusal: RefCell::default(),
        })
    }

    /// The counter, and whether it lacks what an earlier run on this machine has seen.
    pub(super) async fn look(&self) -> Result<(Reading, bool), Failure> {
        self.blocking(|_, follower| {
            let reading = follower.read()?;
            let is_rolled_back = follower.obstacle(&reading) == Some(Obstacle::Rollback);
            Ok((reading, is_rolled_back))
        })
        .await
    }

    /// As [`Self::begin`], but a refused restore waits and shows its reason on the health port. The owner of a CVM
    /// cannot read its log.
    pub(super) async fn begin_visibly(&self, waits: bool) -> Result<(), Failure> {
        loop {
            match self.begin(waits).await {
                Err(why) if matches!(why.exit, Exit::NeedsApproval | Exit::Mismatch) => {
                    self.block(why)
                }
                other => {
                    self.context.session.status.set_blocked(None);
                    return other;
                }
            }
            tokio::time::sleep(RESTORE_INTERVAL).await;
        }
    }

    /// Whether this copy becomes a standby again after a refused takeover.
    fn outlasts(&self, why: &Failure) -> bool {
        // The copy that it has stood by for may only have been slower to renew its lease.
        let has_waited = self.has_waited.get();
        has_waited && matches!(why.exit, Exit::NeedsApproval | Exit::Forked)
            || self.awaits_approval && matches!(why.exit, Exit::NeedsApproval)
    }

    fn block(&self, why: Failure) {
        if self.refusal.replace(why.message.clone()) != why.message {
            tracing::info!("{}", why.message);
        }
        self.context.session.status.set_blocked(Some(why.message));
    }

    /// Runs the task, if there is one. Otherwise a start that would take the lease from a running copy, or wait for it
    /// without end, checks here whether it needs an approval.
    pub(super) async fn begin(&self, waits: bool) -> Result<(), Failure> {
        let work = self.blocking(move |context, follower| match context.options.task {
            Some(task) => context.run_task(follower, task),
            None if waits && context.options.restore.is_none() => Ok(()),
            None => {
                context.begin_start();
                recovery::check(context, follower, context.request())
            }
        });
        match (self.context.options.task, &self.context.packs) {
            (Some(Task::Export(_)), Some(_)) => {
                exports::announced(&self.context.session, work).await
            }
            _ => work.await,
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl Fn(&Context, &mut Follower) -> Result<T, Setback> + Send + 'static,
    ) -> Result<T, Failure> {
        let (context, follower) = (Arc::clone(&self.context), Arc::clone(&self.follower));
        let attempts = move || {
            for _ in 0..ATTEMPTS_MAX {
                match work(&context, &mut lock(&follower)) {
                    Ok(value) => return Ok(value),
                    Err(Setback::Failed(why)) => return Err(why),
                    Err(Setback::Damaged(pack)) => return Err(unreadable(&context, pack)),
                    Err(Setback::Full) => return Err(Error::Full.into()),
                    Err(Setback::Changed) => {}
                }
            }
            Err(Error::Changed.into())
        };
        let result = tokio::task::spawn_blocking(attempts).await;
        // The session has the reason why a port gave up.
        if self.context.session.has_stopped() {
            return Err(self.context.session.stopped().await);
        }
        result.map_err(anyhow::Error::from)?
    }
}

/// Why a start cannot read this pack. A bucket that has nothing of the volume is more likely wrong than damaged.
fn unreadable(context: &Context, pack: PackId) -> Failure {
    // With `--from-bucket`, the pack may be one of that bucket.
    match context.original.is_none() && context.ports.bucket.lacks(pack.volume) {
        true => Error::OtherBucket(pack.volume).into(),
        false => Error::Damaged(pack).into(),
    }
}

impl Engine {
    /// Runs while this copy waits for the lease.
    pub(crate) async fn follow(&self) -> Failure {
        let (session, mut was_standby) = (&self.context.session, false);
        loop {
            tokio::time::sleep(FOLLOW_INTERVAL).await;
            let is_standby = session.status.is_standby();
            let has_changed = std::mem::replace(&mut was_standby, is_standby) != is_standby;
            if is_standby {
                self.has_waited.set(true);
                session.outlast_refusals();
            }
            let followed = self.blocking(move |context, follower| {
                let was_reported = follower.has_other_bucket();
                let reading = match follower.follow()? {
                    None if has_changed => Some(follower.read()?),
                    other => other,
                };
                if let Some(reading) = reading {
                    match follower.obstacle(&reading) {
                        None if follower.has_other_bucket() => {
                            if !was_reported {
                                tracing::info!("{OTHER_BUCKET}");
                            }
                            context
                                .session
                                .status
                                .set_blocked(Some(OTHER_BUCKET.to_owned()));
                        }
                        // The reason for a refused takeover stays until another copy has the lease.
                        None if is_standby => context.session.status.set_blocked(None),
                        Some(Obstacle::Rollback) => recovery::remember_rollback(context, follower)?,
                        None | Some(_) => {}
                    }
                }
                Ok(())
            });
            if let Err(why) = followed.await {
                return why;
            }
            if is_standby {
                session.status.set_unchecked(false);
            }
        }
    }

    /// Checks that this standby could serve in place of a holder whose bucket is stuck, and can read these packs.
    pub(crate) async fn check_readiness(&self, awaited: &[PackId]) -> Result<(), Failure> {
        let volume = self.blocking(|context, follower| {
            let reading = follower.read()?;
            let obstacle = recovery::obstacle(context, follower, &reading)?;
            let found = note(&reading).filter(|_| obstacle.is_none());
            Ok(found.map(|it| it.volume))
        });
        let volume = volume
            .await?
            .ok_or(Exit::NeedsApproval.with("it needs an approval"))?;
        self.check_bucket(volume, awaited).await?;
        // Only the holder could write a lost part of the index again.
        self.blocking(|_, follower| {
            let reading = follower.read()?;
            Ok(follower.load(&reading).map(drop)?)
        })
        .await
    }

    /// Checks that the bucket takes writes, and has these packs.
    pub(crate) async fn check_bucket(
        &self,
        volume: VolumeId,
        awaited: &[PackId],
    ) -> Result<(), Failure> {
        let packs = self.context.packs.as_ref().ok_or(Error::NeedsBucket)?;
        let checked = packs.check_access(volume, awaited, self.context.settings.pack_bytes);
        checked
            .await
            .map_err(|why| Exit::Unavailable.with(format!("its bucket has failed: {why}")))
    }

    /// Fences the other copies, loads the volume and mounts it. Returns `None` if this copy may not start now.
    pub(crate) async fn take_over(&self) -> Result<Option<Mounted>, Failure> {
        let Context { session, dir, .. } = &*self.context;
        // A standby outlasts a missing pack, which may return.
        let waits = self.has_waited.get() || self.awaits_approval;
        self.context.begin_start();
        let attempt = self.blocking(move |context, follower| match context.take_over(follower) {
            Err(Setback::Damaged(pack)) if waits => Ok(Err(unreadable(context, pack))),
            other => other.map(Ok),
        });
        let claimed = match attempt.await {
            Ok(Ok(claimed)) => claimed,
            Err(why) if !self.outlasts(&why) => return Err(why),
            Err(why) | Ok(Err(why)) => {
                self.block(why);
                return Ok(None);
            }
        };
        session.status.set_blocked(None);
        let kib = claimed.1.borrow().data_bytes().div_ceil(1024);
        let mounted = Mounted::start(
            &self.context,
            claimed,
            self.commit_on,
            self.folder_modes.clone(),
        )?;
        let epoch = session.client.key_epoch().unwrap_or(KeyEpoch::V0);
        tracing::info!(
            "{} is replicated: {kib} KiB, key epoch {epoch}, format 2",
            dir.display()
        );
        Ok(Some(mounted))
    }
}
