//! Starts and stops a node as a child process of a supervisor (`up`, `--join`).

use super::log::Log;
use super::variables::Variables;
use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use synod_node::RawOptions;
use tokio::process::{Child, Command};

const STOP_WITHIN: Duration = Duration::from_secs(4);

pub(crate) fn program() -> anyhow::Result<PathBuf> {
    std::env::current_exe().context("cannot find the path of the synod executable")
}

/// Starts `synod node` with these flags and switches, and no environment except `variables`.
/// Its standard error is appended to `log`.
pub(crate) fn spawn(
    program: &Path,
    flags: &RawOptions,
    switches: &[&str],
    variables: &Variables,
    log: &Path,
) -> anyhow::Result<(Child, Log)> {
    let (log, file) = Log::open(log)?;
    let child = Command::new(program)
        .args(arguments(flags))
        .arg(format!("--supervised-by={}", std::process::id()))
        .args(switches)
        .env_clear()
        .envs(variables.environment())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::from(file))
        // A terminal sends Ctrl-C to the whole process group. The child must get one signal only, from the supervisor.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {} node", program.display()))?;
    Ok((child, log))
}

pub(crate) fn arguments(flags: &RawOptions) -> Vec<String> {
    let options = flags.0.iter().filter(|(name, _)| **name != "token");
    std::iter::once("node".to_owned())
        .chain(flags.0.get("token").cloned())
        // With `=`, a value that starts with a dash is not taken for a flag.
        .chain(options.map(|(name, value)| format!("--{name}={value}")))
        .collect()
}

/// Does nothing if the child has exited.
pub(crate) fn signal(child: &Child, signal: Signal) -> std::io::Result<()> {
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    pid.map_or(Ok(()), |pid| Ok(kill_process(pid, signal)?))
}

/// Sends SIGTERM to all, and SIGKILL to each that does not exit in time.
pub(crate) async fn stop(children: Vec<&mut Child>) {
    for child in &children {
        // A paused child handles SIGTERM only after SIGCONT. If either fails, SIGKILL follows.
        let _ = signal(child, Signal::TERM).and(signal(child, Signal::CONT));
    }
    for child in children {
        let exited = tokio::time::timeout(STOP_WITHIN, child.wait()).await;
        if exited.is_err() {
            // Nothing more can be done if this fails too.
            let _ = child.kill().await;
        }
    }
}
