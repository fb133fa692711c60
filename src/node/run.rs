//! Starts and stops a node. The ports are bound, and the files and settings checked, before any gas is spent.

mod certificate;
mod crash_loop;
mod extension;
mod listeners;
mod member;
mod node;
mod tasks;

pub use extension::{Extension, built_in};

use crate::backup::Backups;
use crate::config::{Config, Faults};
use crate::datadir::Outbox;
use crate::driver::Ended;
use crate::identity::boot::{BootError, Identity, restarts};
use member::Member;
use node::Node;
use std::sync::{Arc, OnceLock};
use synod_api::types::Position;
use synod_counter::Replica;
use synod_log::{Application, Files, OpenError};
use synod_net::links::LinkError;
use tokio::sync::watch;

/// Why a node stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// See [`Faults`].
    #[error(transparent)]
    Config(#[from] Faults),
    /// See [`BootError`].
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The log on disk.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The links cannot be started.
    #[error(transparent)]
    Links(#[from] LinkError),
    /// The token's rights ended, or its registration.
    #[error("stopped: {0}")]
    Fenced(String),
    /// The same process should start again.
    #[error("restarting: {0}")]
    Anew(String),
    /// A setting contradicts what the cluster has agreed on.
    #[error("misconfigured: {0}")]
    Contradicted(String),
    /// The disk does not keep what must be kept.
    #[error("stopped: {0}")]
    Broken(String),
    /// The control socket.
    #[error(transparent)]
    Control(#[from] crate::http::control::ControlError),
}

/// Runs a node, with a program's own state machines and routes, until `stop` turns true.
pub async fn run_extended(
    config: Config,
    extension: Extension,
    stop: watch::Receiver<bool>,
) -> Result<(), NodeError> {
    serve(config, extension, stop, |_, _| {}).await
}

/// Like [`run_extended`], and calls `opened` once, as soon as the log is open.
pub async fn serve(
    config: Config,
    extension: Extension,
    stop: watch::Receiver<bool>,
    opened: impl FnOnce(Replica, Arc<Identity>),
) -> Result<(), NodeError> {
    let application = extension.application.max_level(config.max_feature_level);
    let auto_restart = config.auto_restart;
    let (node, listeners, asks) = Node::open(config, stop).await?;
    let backups = || Arc::new(Backups::new(node.disk.log_dir()));
    let backups = node.backend.backups.get_or_init(backups);
    let mut tasks = node.serve_api(listeners.http, extension.routes).await?;
    let start = async {
        if auto_restart {
            crash_loop::begin(&node.disk, &node.status).await;
            tasks.spawn(crash_loop::reset_when_stable(node.disk.clone()));
        }
        let files = open_files(&node, application).await?;
        let (raft_term, index) = files.end();
        backups
            .log_at_start
            .get_or_init(|| Position { raft_term, index });
        Ok::<_, NodeError>((files, Member::register(&node).await?))
    };
    let (files, member) = tokio::select! {
        started = start => started?,
        () = node.stopped() => {
            crash_loop::reset(&node.disk);
            restarts::forget(&node.disk);
            return Ok(());
        }
    };
    let log = OnceLock::new();
    let opened = |replica: Replica, identity| opened(log.get_or_init(|| replica).clone(), identity);
    let ended = member.run(files, listeners.peers, asks, opened).await?;
    // A disk that keeps failing must not cause registrations without a pause.
    let is_intact = log.get().is_some_and(|log| log.damage().is_none());
    if matches!(ended, Ended::Stopped | Ended::Superseded(_))
        || matches!(ended, Ended::Anew(_)) && is_intact
    {
        crash_loop::reset(&node.disk);
    }
    if matches!(ended, Ended::Stopped) {
        restarts::forget(&node.disk);
    }
    match ended {
        Ended::Stopped if backups.needs_restart() => {
            Err(NodeError::Anew("a backup was restored".to_owned()))
        }
        Ended::Stopped => Ok(()),
        // Not an error, or a supervisor would restart this process and displace the newer one.
        Ended::Superseded(why) => {
            tracing::warn!("stopped: {why}");
            Ok(())
        }
        Ended::Anew(why) => Err(NodeError::Anew(why)),
        Ended::Fenced(why) => Err(NodeError::Fenced(why)),
        Ended::Contradicted(why) => Err(NodeError::Contradicted(why)),
        Ended::Broken(why) => Err(NodeError::Broken(why)),
    }
}

/// Checks everything on the disk that could stop the node later, because each start pays for a registration.
async fn open_files(node: &Node, application: Application) -> Result<Files, NodeError> {
    let (config, disk) = (&node.config, &node.disk);
    let opening =
        Files::open_or_repair(disk.log_dir(), config.cluster(), config.token, application);
    let files = opening.await?;
    check_genesis(node, &files)?;
    // The log comes first, because it refuses the directory of a later release.
    let outbox = Outbox::new(Arc::clone(disk));
    outbox.set_aside_if_damaged().map_err(BootError::from)?;
    Ok(files)
}

fn check_genesis(node: &Node, files: &Files) -> Result<(), NodeError> {
    let agrees = files.with_genesis(|state| node.config.check_genesis(&state.get()));
    agrees.unwrap_or(Ok(())).map_err(NodeError::Contradicted)
}
