//! Runs a program on a volume: it waits for the lease, takes over, and runs the program while it may.
//! `synod_volume::failover` makes the decisions. docs/applications/one-program.md is the guide.

mod driver;
mod freezer;
mod process;
mod requests;
mod standbys;
mod supervisor;

pub use process::exec;

use crate::copy::{self, Replication};
use crate::failure::Failure;
use crate::options::Options;
use crate::volume::{self, VolumeOptions, offline, requested};
use std::ops::ControlFlow::{Break, Continue};
use supervisor::{interruptible, supervise};

/// Runs the program or the task, and returns the exit code. Call [`copy::detach_stale`] before anything opens the
/// directory.
pub fn run(
    options: &Options,
    replication: &Replication,
    mut volume: VolumeOptions,
) -> Result<u8, Failure> {
    match (&volume.from_bucket, volume.task, volume.restore) {
        (Some(bucket), Some(_), _) => return offline::run(options, &volume, bucket).map(|()| 0),
        (Some(_), None, None) => {
            tracing::warn!("--from-bucket is ignored without --restore, --export or --snapshots");
        }
        _ => {}
    }
    copy::serve(options, replication, async |session, signals| {
        if let Some(application) = replication.application()
            && let Break(code) = crate::application::prepare(application, session, signals).await?
        {
            return Ok(code);
        }
        if volume.task.is_none() && replication.health.is_some() {
            let requested = session.status.control.take_restore(&session.disk);
            volume.restore = requested.or(volume.restore);
        }
        let open = volume::open(session, options, replication, volume);
        let engine = match interruptible(session, signals, open).await? {
            Break(code) => return Ok(code),
            Continue(None) => return Ok(0),
            Continue(Some(engine)) => engine,
        };
        let work = async {
            let prepared = interruptible(session, signals, engine.prepare(replication)).await;
            engine.clean_up();
            match prepared? {
                Break(code) => Ok(code),
                Continue(false) => Ok(0),
                Continue(true) => supervise(&engine, session, options, replication, signals).await,
            }
        };
        tokio::select! {
            result = Box::pin(work) => result,
            never = Box::pin(requested::end_wait(&engine)) => match never {},
        }
    })
}
