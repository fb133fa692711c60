//! `synod guard` on a volume of format 2. `docs/design/volume.md` describes the design.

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
mod filling;
mod lag;
mod layout;
mod losses;
mod metrics;
mod migration;
mod offline;
mod options;
mod original;
mod outages;
mod requested;
mod running;
mod stalls;
mod start;
mod tasks;
mod wording;

pub use options::{BucketOptions, Location, RetentionOptions, Source, Task, VolumeOptions};

use crate::failure::{Exit, Failure, say};
use crate::options::Options;
use crate::program::Signals;
use crate::replicated::session::Session;
use crate::replicated::supervisor::{interruptible, supervise};
use crate::replicated::{self, Replication, format1};
use context::{Context, has_format_2};
use engine::Format2;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Runs the program or the task in the directory's format, and returns the exit code. Call
/// [`replicated::detach_stale`] before anything opens the directory.
pub fn run(
    options: &Options,
    replication: &Replication,
    mut volume: VolumeOptions,
) -> Result<u8, Failure> {
    if volume.from_bucket.is_some() && volume.task.is_none() && volume.restore.is_none() {
        say("warning: --from-bucket is ignored without --restore, --export or --snapshots");
    }
    if let Some(bucket) = volume
        .from_bucket
        .as_ref()
        .filter(|_| volume.task.is_some())
    {
        return offline::run(options, &volume, bucket).map(|()| 0);
    }
    replicated::serve(options, replication, async |session, signals| {
        if let Some(application) = &replication.application
            && let ControlFlow::Break(code) =
                crate::application::prepare(application, session, signals).await?
        {
            return Ok(code);
        }
        if volume.task.is_none() && replication.health.is_some() {
            volume.restore = session
                .status
                .control
                .take_restore(&session.disk)
                .or(volume.restore);
        }
        let engine = interruptible(
            session,
            signals,
            choose(session, options, replication, volume),
        );
        match engine.await? {
            ControlFlow::Break(code) => Ok(code),
            ControlFlow::Continue(None) => {
                format1::run(session, options, replication, signals).await
            }
            ControlFlow::Continue(Some(engine)) => tokio::select! {
                result = Box::pin(run_format_2(&engine, options, replication, signals)) => result,
                never = Box::pin(requested::end_wait(&engine)) => match never {},
            },
        }
    })
}

async fn run_format_2(
    engine: &Format2,
    options: &Options,
    replication: &Replication,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let session = &engine.context.session;
    let is_task = engine.context.options.task.is_some();
    let restores = engine.context.options.restore.is_some() && !is_task;
    if !is_task {
        session
            .status
            .control
            .allow_restores(session.disk.try_clone()?, restores);
    }
    let begin = async {
        match restores && replication.health.is_some() {
            true => engine.begin_visibly(replication.waits).await,
            false => engine.begin(replication.waits).await,
        }
    };
    let begun = interruptible(session, signals, begin).await;
    if let Some(packs) = engine.context.packs.as_ref().filter(|_| is_task) {
        packs.cache.discard();
    }
    match begun? {
        ControlFlow::Break(code) => Ok(code),
        ControlFlow::Continue(()) if is_task => Ok(0),
        ControlFlow::Continue(()) => {
            supervise(engine, session, options, replication, signals).await
        }
    }
}

/// `None` stands for format 1.
async fn choose(
    session: &Arc<Session>,
    options: &Options,
    replication: &Replication,
    volume: VolumeOptions,
) -> Result<Option<Format2>, Failure> {
    let engine = Format2::new(
        Context::new(session, options, replication, volume)?,
        replication,
    )?;
    let wanted = &engine.context.options;
    let advice = if engine.context.nodes.is_supported().await? {
        let (reading, is_rolled_back) = engine.look().await?;
        let converts = wanted.migrates || wanted.task == Some(Task::Delete);
        if is_rolled_back || reading.counter.as_ref().is_none_or(has_format_2) {
            return Ok(Some(engine));
        }
        if reading.is_local() {
            return match replication.import {
                Some(_) => Ok(Some(engine)),
                None => Err(engine.context.refuse_local(conversion::LOCAL_COUNTER)),
            };
        }
        if converts && reading.is_format_1() {
            if wanted.migrates {
                replicated::counter::check(session, options).await?;
            }
            return Ok(Some(engine));
        }
        if wanted.task.is_none() && wanted.needs_format_2.is_none() {
            replicated::counter::check(session, options).await?;
            engine.abandon_migration(reading).await?;
        }
        "Stop all guards of release 0.3.0, and start this one with --migrate"
    } else if engine.context.disk.saved()?.is_some() {
        return Err(Exit::Mismatch.with(
            "the cluster was ROLLED BACK to before feature level 4. Upgrade it again, so that this copy can store its data.",
        ));
    } else if wanted.migrates {
        return Err(Exit::Failed.with(
            "--migrate needs a cluster at feature level 4. Upgrade it as docs/upgrade.md describes.",
        ));
    } else {
        "Upgrade the cluster to feature level 4, and pass --migrate if the volume exists"
    };
    if let Some(option) = wanted.needs_format_2 {
        return Err(Exit::Failed.with(format!("{option} needs a volume of format 2. {advice}.")));
    }
    Ok(None)
}
