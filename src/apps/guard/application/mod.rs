//! `synod guard --compose`: runs a whole Docker Compose application on a private engine. `docs/design/applications.md`
//! describes the design.
//!
//! Two processes take part. Guard itself owns the published ports. Its program is the *runner*, which starts the engine
//! and the services, and so is frozen and killed with them. The runner writes a report, which guard reads. It begins while
//! its copy is a standby, and starts the services when a byte on its standard input says that the volume is mounted.

mod checks;
mod cleaning;
mod container;
mod engine;
mod files;
mod folders;
mod jobs;
mod outcomes;
mod ports;
mod preparation;
mod pulling;
mod remote_control;
mod report;
mod runner;
mod scheduler;
mod sessions;
mod sockets;
mod starts;
mod syslog;
mod watch;

pub use synod_compose::Application;

use crate::copy::session::Session;
use crate::failure::{Exit, Failure};
use crate::processes;
use crate::program::{self, Signals};
use anyhow::Context;
use std::ffi::OsString;
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use synod_compose::paths::{DIR, ROOT, UNFINISHED, VOLUMES};
use synod_compose::variables::GATEWAY_DOMAIN;
use synod_compose::{CommitMode, Waits};
use synod_mount::{CommitOn, FolderModes};
use tokio::signal::unix::{SignalKind, signal};

const FILE: &str = "/run/synod/application.yaml";
const APP_ID: &str = "/run/synod/app-id";

/// The program that guard runs for an application.
pub fn runner() -> Vec<OsString> {
    program::application_step("run")
}

/// Checks guard's container, and removes what an earlier run has left in it. Call it before anything is mounted, so that
/// no deletion can reach a protected file.
pub fn set_up(text: &str, dir: &Path) -> anyhow::Result<Application> {
    let application = Application::parse(text).context("--compose")?;
    // The kernel then ends every service with guard, and no mount of an earlier run is left.
    anyhow::ensure!(
        std::process::id() == 1 && dir == Path::new(DIR),
        "--compose works only as process 1 of the container that `synod compose protect` describes. To run it on this \
         machine, use `synod compose try`"
    );
    anyhow::ensure!(
        !application.variables.contains(GATEWAY_DOMAIN)
            || synod_command::variable(GATEWAY_DOMAIN).is_some(),
        "the application needs the gateway's domain. Set the variable {GATEWAY_DOMAIN}, or gateway-domain in x-synod"
    );
    files::unpack(
        &files::receive(&application)?,
        Path::new(synod_compose::files::FOLDER),
    )?;
    cleaning::clean(Path::new(engine::DATA), Path::new(engine::RUN))
        .context("cannot remove the old containers")?;
    fs::write(FILE, application.file.to_string())
        .with_context(|| format!("cannot write {FILE}"))?;
    Ok(application)
}

pub(crate) fn folder_modes(application: &Application, mode: CommitMode) -> FolderModes {
    let children = application.volumes.iter().filter_map(|it| {
        let commit_on = match application.waits_for(it, mode)? {
            Waits::Call => CommitOn::Write,
            Waits::Output => CommitOn::Output,
            Waits::Nothing => CommitOn::Fsync,
        };
        Some((it.name.clone(), commit_on))
    });
    FolderModes {
        parent: vec![ROOT, VOLUMES],
        children: children.collect(),
        marks: vec![ROOT, UNFINISHED],
    }
}

/// Takes charge of the ports, and pulls the images. It breaks with an exit code if guard must end.
pub(crate) async fn prepare(
    application: &Application,
    session: &Session,
    signals: &mut Signals,
) -> Result<ControlFlow<u8>, Failure> {
    ports::serve(application, &session.status, session.gate.clone())?;
    syslog::start(application, session.gate.clone()).context("cannot store the services' logs")?;
    remote_control::serve(session.gate.clone()).context("cannot open the engine's socket")?;
    let app = session
        .client
        .app()
        .context("the guest agent has named no app id")?;
    fs::write(APP_ID, hex::encode(app.0))?;
    let pid = program::spawn(&program::application_step("prepare"))?;
    let (code, stop) = program::wait_for_program(pid, signals).await?;
    processes::kill_all();
    program::wait_for_leftovers(None, signals).await?;
    if session.gate.is_some() {
        engine::put_behind_gate()?;
        // The runner then has its own mount namespace, and begins before the volume is mounted.
        const NONE: Option<&str> = None;
        nix::mount::mount(NONE, DIR, NONE, nix::mount::MsFlags::MS_SHARED, NONE)
            .with_context(|| format!("cannot share the mounts at {DIR}"))?;
    }
    match (code, stop) {
        (0, None) => Ok(ControlFlow::Continue(())),
        _ => Ok(ControlFlow::Break(code)),
    }
}

/// Shows that the services wait for the volume snapshot that precedes a new version.
pub(crate) fn report_snapshot(is_stuck: bool) -> std::io::Result<()> {
    let mut report = report::Report::starting(match is_stuck {
        true => "no service starts until the bucket takes a snapshot of the earlier version's data",
        false => "taking a volume snapshot before this version starts",
    });
    report.services.is_snapshot_stuck = is_stuck;
    report.publish()
}

/// `synod guard application prepare|run`, which only guard starts.
pub fn step(name: &str) -> Result<u8, Failure> {
    let read =
        |path| fs::read_to_string(path).context("only `synod guard --compose` can run this step");
    let (mut application, app_id) = (Application::parse(&read(FILE)?)?, read(APP_ID)?);
    let files = files::receive(&application)?;
    files.add_environments(&mut application.file);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let (mut terminate, mut interrupt) = (
            signal(SignalKind::terminate())?,
            signal(SignalKind::interrupt())?,
        );
        let stop = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        let compose = engine::Compose::new(&application, &files, &app_id);
        match name {
            "prepare" => preparation::run(&application, &compose, stop).await?,
            "run" => runner::run(&application, &compose, stop).await?,
            _ => return Err(Exit::Failed.with("there is no such step")),
        }
        Ok(0)
    })
}
