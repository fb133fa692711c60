//! `synod guard --replicate`: runs a program on a directory that is stored in the cluster. docs/rollback.md is the guide.

pub(crate) mod counter;
mod cover;
pub(crate) mod engine;
pub(crate) mod format1;
mod freezer;
mod hand_over;
mod health;
mod lease;
mod process;
pub(crate) mod session;
pub(crate) mod standbys;
pub(crate) mod status;
pub(crate) mod storage;
pub(crate) mod supervisor;

pub use health::check as check_health;
pub use process::exec;
pub use synod_mount::{CommitOn, detach_stale};

use super::failure::{Exit, Failure, say};
use super::options::Options;
use super::processes;
use super::program::{self, Signals};
use session::Session;
use status::Status;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use synod_compose::Application;

/// Entries that may be beneath the mount. Guard keeps its own files in the second.
const IGNORED: [&str; 2] = ["lost+found", ".synod"];

pub struct Replication {
    pub import: Option<PathBuf>,
    pub exports: bool,
    /// No program runs, and `--dir` is not used.
    pub ignores_dir: bool,
    pub lease: Duration,
    pub waits: bool,
    pub commit_on: CommitOn,
    pub health: Option<SocketAddr>,
    /// A standby announces its host name, and the holder collects those.
    pub publishes: bool,
    /// What `--compose` describes. The program is then its runner.
    pub application: Option<Application>,
}

/// Checks the directory, starts the health server, connects, and leaves the rest to `work`.
pub(crate) fn serve(
    options: &Options,
    replication: &Replication,
    work: impl AsyncFnOnce(&Arc<Session>, &mut Signals) -> Result<u8, Failure>,
) -> Result<u8, Failure> {
    let dir = &options.dir;
    let mounts = !replication.exports && !replication.ignores_dir;
    if mounts {
        synod_mount::probe(dir)?;
        if !processes::are_visible() {
            say(
                "warning: /proc belongs to another pid namespace, so guard cannot freeze or kill its program. Mount a new /proc",
            );
        }
    }
    let import = replication.import.as_ref();
    let imports_in_place = import.and_then(|it| it.canonicalize().ok()).as_ref() == Some(dir);
    if !replication.ignores_dir {
        cover::remove(dir)?;
    }
    let disk = File::open(dir)?;
    if !imports_in_place && !replication.ignores_dir {
        require_empty(dir, mounts)?;
        if mounts {
            cover::place(dir)?;
        }
    }
    let result = program::serve(Box::pin(async {
        let mut signals = Signals::listen()?;
        let status = Arc::new(Status::new(replication.lease)?);
        if let Some(address) = replication.health {
            let address = health::listen(address, &status).await?;
            say(&format!("health and metrics are on http://{address}"));
        }
        let session = tokio::select! {
            session = Session::connect(options, status, disk) => Arc::new(session?),
            code = signals.stop() => return Ok(code),
        };
        work(&session, &mut signals).await
    }))?;
    if imports_in_place && let Err(why) = cover::place(dir) {
        say(&format!("warning: {why}"));
    }
    result
}

pub(crate) fn require_empty(dir: &Path, may_import: bool) -> Result<(), Failure> {
    for entry in dir.read_dir()? {
        let name = entry?.file_name();
        if !IGNORED.iter().any(|ignored| name == *ignored) {
            let dir = dir.display();
            let mut text = format!("{dir} is not empty. Use an empty directory.");
            if may_import {
                text += &format!(
                    " If these files were imported before, the cluster has newer ones, so move them away. To import \
                     them for the first time, pass --import {dir}."
                );
            }
            return Err(Exit::Mismatch.with(text));
        }
    }
    Ok(())
}
