//! What one running copy of a volume has besides its storage: its session with the cluster, its status, and the servers
//! and reports that show this status.

mod control;
mod cover;
mod health;
mod owner;
mod reports;
pub(crate) mod session;
pub(crate) mod status;

pub use control::Names;
pub use health::check as check_health;
pub(crate) use reports::{own_name, plain_name};
pub use synod_compose::CommitMode;
pub use synod_mount::detach_stale;

use super::failure::{Exit, Failure};
use super::gate::{Gate, Subject};
use super::options::Options;
use super::processes;
use super::program::{self, Signals};
use crate::options::Task;
use owner::{Policy, Sessions};
use session::Session;
use status::{Readiness, Status};
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_command::runtime::spawn;
use synod_compose::Application;
use synod_mount::CommitOn;

/// Entries that may be beneath the mount. Guard keeps its own files in the second.
const IGNORED: [&str; 2] = ["lost+found", ".synod"];

const FAILURE_PAUSE: Duration = Duration::from_secs(15);

/// Whether this process has mounted the volume, or has ended on the owner's request.
static HAS_STARTED: AtomicBool = AtomicBool::new(false);

pub struct Replication {
    pub import: Option<PathBuf>,
    pub mode: Mode,
    pub lease: Duration,
    pub waits: bool,
    pub commit_mode: CommitMode,
    pub health: Option<SocketAddr>,
    /// Each copy reports its host name and its state to the cluster's operators.
    pub publishes: bool,
}

/// What guard is asked to do with a volume.
pub enum Mode {
    /// Run a program.
    Program,
    /// Run what `--compose` describes. The program is then its runner.
    Application(Box<Application>),
    /// Export, list or delete, and run nothing.
    Task(Task),
}

impl Replication {
    /// The mode of the mount. With [`CommitOn::Output`], the program runs behind an output gate.
    pub(crate) fn commit_on(&self) -> CommitOn {
        match (self.commit_mode, self.application()) {
            (CommitMode::Write, _) => CommitOn::Write,
            (CommitMode::Fsync, None) => CommitOn::Fsync,
            (CommitMode::Fsync, Some(_)) | (CommitMode::Reply, _) => CommitOn::Output,
        }
    }

    pub(crate) fn application(&self) -> Option<&Application> {
        match &self.mode {
            Mode::Application(application) => Some(application),
            Mode::Program | Mode::Task(_) => None,
        }
    }
}

/// Checks the directory, starts the health server, connects, and leaves the rest to `work`.
pub(crate) fn serve(
    options: &Options,
    replication: &Replication,
    work: impl AsyncFnOnce(&Arc<Session>, &mut Signals) -> Result<u8, Failure>,
) -> Result<u8, Failure> {
    let dir = &options.dir;
    let (mounts, uses_dir) = match replication.mode {
        Mode::Program | Mode::Application(_) => (true, true),
        Mode::Task(Task::Export(_)) => (false, true),
        Mode::Task(Task::ListSnapshots | Task::Delete) => (false, false),
    };
    if mounts {
        synod_mount::probe(dir)?;
        if !processes::are_visible() {
            return Err(Exit::Failed.with(
                "/proc belongs to another pid namespace, so guard could not stop its program after a failover. Mount a \
                 new /proc.",
            ));
        }
    }
    let import = replication.import.as_ref();
    let imports_in_place = import.and_then(|it| it.canonicalize().ok()).as_ref() == Some(dir);
    if uses_dir {
        cover::remove(dir)?;
    }
    let disk = File::open(dir)?;
    if !imports_in_place && uses_dir {
        require_empty(dir, mounts)?;
        if mounts {
            cover::place(dir)?;
        }
    }
    let status = Arc::new(Status::new()?);
    let result = program::serve(Box::pin(async {
        let mut signals = Signals::listen()?;
        let holds_output = replication.commit_on() == CommitOn::Output && mounts;
        let gate = holds_output
            .then(|| open_gate(replication, dir, &status))
            .transpose()?;
        if let Some(address) = replication.health {
            let names = Names {
                socket: options.socket.clone(),
                counter: options.counter.clone(),
                owner: options.owner,
            };
            let application = replication.application();
            open_health(address, names, application, &status, gate.clone()).await?;
        }
        let session = tokio::select! {
            session = Session::connect(options, Arc::clone(&status), disk, gate) => Arc::new(session?),
            code = signals.stop() => return Ok(code),
        };
        let work = Box::pin(work(&session, &mut signals));
        match replication.publishes && mounts {
            true => reports::during(&session, work).await,
            false => work.await,
        }
    }))?;
    let has_started = status.control.has_mounted() || status.control.is_restarting();
    HAS_STARTED.store(has_started, Ordering::SeqCst);
    if imports_in_place && let Err(why) = cover::place(dir) {
        tracing::warn!("{why}");
    }
    match status.control.is_restarting() {
        true => Err(restart(replication)),
        false => result,
    }
}

async fn open_health(
    address: SocketAddr,
    names: Names,
    application: Option<&Application>,
    status: &Arc<Status>,
    gate: Option<Arc<Gate>>,
) -> anyhow::Result<()> {
    let policy = application.map(Policy::of).unwrap_or_default();
    let address = health::listen(address, status, Sessions::new(policy, status, gate)).await?;
    tracing::info!("health and metrics are on http://{address}");
    let domain = application.and_then(gateway_domain);
    spawn(Arc::clone(&status.control).identify(names, domain));
    Ok(())
}

/// Serves the health port for a while, after an application's guard has failed to start. Docker would otherwise restart
/// it too quickly for the owner to read its log. `compose` is the application's file.
pub fn show_failure(address: SocketAddr, names: Names, compose: &str) -> anyhow::Result<()> {
    if HAS_STARTED.load(Ordering::SeqCst) {
        return Ok(());
    }
    let (status, application) = (Arc::new(Status::new()?), Application::parse(compose).ok());
    status.set_readiness(Readiness::Starting(
        synod_session::GUARD_HAS_FAILED.to_owned(),
    ));
    program::serve(async {
        let mut signals = Signals::listen()?;
        open_health(address, names, application.as_ref(), &status, None).await?;
        drop(tokio::time::timeout(FAILURE_PAUSE, signals.stop()).await);
        Ok(())
    })?
}

fn open_gate(
    replication: &Replication,
    dir: &Path,
    status: &Arc<Status>,
) -> anyhow::Result<Arc<Gate>> {
    let (mode, status) = (replication.commit_mode, Arc::clone(status));
    let subject = match replication.application() {
        Some(application) => {
            application.require_mode(mode)?;
            Subject::Application(application, mode)
        }
        None => Subject::Program(dir),
    };
    Gate::new(Box::new(move || status.may_run()), subject).map(Arc::new)
}

fn gateway_domain(application: &Application) -> Option<String> {
    let measured = application.settings.gateway_domain.clone();
    measured.or_else(|| synod_command::variable(synod_compose::variables::GATEWAY_DOMAIN))
}

/// Replaces this process with a new guard. An application needs a new container, which Docker starts.
fn restart(replication: &Replication) -> Failure {
    if replication.application().is_some() {
        return Exit::Unavailable.with("guard starts again for the application owner's request");
    }
    let mut words = std::env::args_os();
    let name = words.next().unwrap_or_default();
    let why = Command::new("/proc/self/exe").arg0(name).args(words).exec();
    Exit::Failed.with(format!("cannot start guard again: {why}"))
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
                     them for the first time, pass --import {dir}. If guard has protected them as a local directory, either \
                     pass --local to keep it one, or convert it with --import {dir} and the same --counter."
                );
            }
            return Err(Exit::Mismatch.with(text));
        }
    }
    Ok(())
}
