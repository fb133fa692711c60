//! Connects the storage engine to the cluster, the bucket, the disk and the mount. `docs/design/volume.md` describes the
//! design.

mod anchoring;
mod bucket;
mod cache;
mod cluster;
mod committer;
mod consent;
mod context;
mod conversion;
mod disk;
mod downloads;
mod engine;
mod exports;
mod filling;
mod lag;
mod layout;
mod losses;
mod metrics;
mod migration;
pub(crate) mod offline;
mod options;
mod original;
mod outages;
pub(crate) mod requested;
mod running;
mod stalls;
mod start;
mod tasks;
mod wording;

pub use options::{BucketOptions, Location, RetentionOptions, Source, Task, VolumeOptions};

pub(crate) use engine::Engine;
pub(crate) use running::Mounted;

use crate::copy::Replication;
use crate::copy::session::Session;
use crate::failure::{Exit, Failure};
use crate::migrate;
use crate::options::Options;
use context::{Context, has_format_2};
use std::sync::Arc;

/// Checks the format of the volume. Returns `None` after the export of a volume of format 1, which needs no engine.
pub(crate) async fn open(
    session: &Arc<Session>,
    options: &Options,
    replication: &Replication,
    volume: VolumeOptions,
) -> Result<Option<Engine>, Failure> {
    let context = Context::new(session, options, replication, volume)?;
    let engine = Engine::new(context, replication)?;
    if !engine.context.nodes.is_supported().await? {
        if engine.context.options.task == Some(Task::Export(None)) {
            return export_format_1(session, options).await.map(|()| None);
        }
        return Err(Exit::Unavailable.with(
            "the cluster is below feature level 4, which volumes need. Upgrade its nodes. If it had that level, it was \
             rolled back or restored.",
        ));
    }
    let (reading, is_rolled_back) = engine.look().await?;
    if is_rolled_back || reading.counter.as_ref().is_none_or(has_format_2) {
        return Ok(Some(engine));
    }
    if reading.is_local() {
        return match replication.import {
            Some(_) => Ok(Some(engine)),
            None => Err(engine.context.refuse_local(conversion::LOCAL_COUNTER)),
        };
    }
    if !reading.is_format_1() {
        return Err(Exit::Failed.with(format!(
            "counter {} is not that of a volume, or a newer guard has written it. Check --counter and guard's release.",
            options.counter
        )));
    }
    match engine.context.options.task {
        Some(Task::Delete) => {}
        Some(Task::Export(None)) => return export_format_1(session, options).await.map(|()| None),
        Some(Task::Export(Some(_)) | Task::ListSnapshots) => {
            return Err(Exit::Failed.with("this volume has format 1, and so no snapshots."));
        }
        None => drop(migrate::check(session, options).await?),
    }
    Ok(Some(engine))
}

async fn export_format_1(session: &Session, options: &Options) -> Result<(), Failure> {
    let head = migrate::check(session, options).await?;
    if head.next == 0 {
        return Err(tasks::unknown(&options.counter));
    }
    let tree = migrate::download(session, head).await?;
    migrate::export(&tree.ok_or(synod_volume::Error::Changed)?, &options.dir)?;
    tracing::info!(
        "exported the files to {}, unencrypted",
        options.dir.display()
    );
    Ok(())
}

impl Engine {
    /// Carries out the task, or checks a start before it waits for the lease. Returns whether a program is to run.
    pub(crate) async fn prepare(&self, replication: &Replication) -> Result<bool, Failure> {
        let (session, options) = (&self.context.session, &self.context.options);
        if options.task.is_some() {
            return self.begin(replication.waits).await.map(|()| false);
        }
        let restores = options.restore.is_some();
        let control = &session.status.control;
        control.allow_restores(session.disk.try_clone()?, restores);
        match restores && replication.health.is_some() {
            true => self.begin_visibly(replication.waits).await?,
            false => self.begin(replication.waits).await?,
        }
        Ok(true)
    }

    /// Removes the temporary cache of a task.
    pub(crate) fn clean_up(&self) {
        if let (Some(packs), Some(_)) = (&self.context.packs, self.context.options.task) {
            packs.cache.discard();
        }
    }
}
