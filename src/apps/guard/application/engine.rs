//! The private Docker engine: its process, its API, and the commands that use it.

use super::container::Container;
use crate::gate::{self, ENGINE_MTU};
use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::Value;
use std::ffi::OsString;
use std::fs::File;
use std::net::Ipv4Addr;
use std::path::Path;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use synod_compose::files::Files;
use synod_compose::variables::{self, GATEWAY_DOMAIN};
use synod_compose::{Application, Yaml};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

pub(super) const DATA: &str = "/var/lib/docker/synod/engine";
pub(super) const RUN: &str = "/run/synod";
/// Only for the runner, because its answers bypass the output gate.
pub(super) const SOCKET: &str = "/run/synod/runner-only.sock";
/// It exists if the engine runs behind an output gate.
const GATE_MARK: &str = "/run/synod/behind-gate";
const FILE: &str = "/run/synod/compose.yaml";
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const START_POLL: Duration = Duration::from_millis(25);
/// A copy whose engine hangs at its start must not keep the lease for ever.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// The engine gives its containerd 15 s to start, and exits if a busy machine takes longer.
const START_ATTEMPTS_MAX: u32 = 4;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: u64 = 16 << 20;

pub(super) fn put_behind_gate() -> std::io::Result<()> {
    File::create(GATE_MARK).map(drop)
}

fn is_behind_gate() -> bool {
    Path::new(GATE_MARK).exists()
}

/// Where the engine publishes the private ports. Anywhere but on loopback, the kernel forwards their connections, and not
/// the engine's proxy. Behind a gate, nobody but guard can reach such an address.
pub(super) fn host() -> Ipv4Addr {
    match is_behind_gate() {
        true => gate::PROGRAM,
        false => Ipv4Addr::LOCALHOST,
    }
}

/// A program of the engine's image. It gets none of guard's variables, which the host may have set.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs([("PATH", PATH), ("HOME", RUN)]);
    command
        .current_dir(RUN)
        .stdin(Stdio::null())
        .process_group(0);
    command
}

pub(super) fn docker(words: &[&str]) -> Command {
    let mut command = command("docker");
    command
        .env("DOCKER_HOST", format!("unix://{SOCKET}"))
        .args(words);
    command
}

/// A running command. Dropping it kills its process group, which includes Docker's plugin for Compose.
pub(super) struct Job(Child);

impl Job {
    pub(super) fn start(mut command: Command) -> Result<Self> {
        let program = command.as_std().get_program().display().to_string();
        let child = command.spawn();
        child
            .map(Self)
            .with_context(|| format!("cannot run {program}. Use Docker's dind image as the engine"))
    }

    pub(super) async fn succeeds(command: Command) -> Result<bool> {
        Ok(Self::start(command)?.wait().await?.success())
    }

    pub(super) async fn wait(&mut self) -> std::io::Result<ExitStatus> {
        self.0.wait().await
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(self
            .pid()
            .map_or(Ok(()), |it| kill_process_group(it, signal))?)
    }

    /// Runs a command with this input. If it fails, returns what it has printed as errors.
    pub(super) async fn error_of(mut command: Command, input: &str) -> Result<Option<String>> {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let (mut job, mut error) = (Self::start(command)?, Vec::new());
        let mut stdin = job.0.stdin.take().expect("it is piped");
        // A command that ends without reading says why.
        drop(stdin.write_all(input.as_bytes()).await);
        drop(stdin);
        let stderr = job.0.stderr.take().expect("it is piped");
        stderr
            .take(ANSWER_BYTES_MAX)
            .read_to_end(&mut error)
            .await?;
        let has_failed = !job.0.wait().await?.success();
        Ok(has_failed.then(|| String::from_utf8_lossy(&error).trim().to_owned()))
    }

    /// `None` once it has been reaped.
    fn pid(&self) -> Option<Pid> {
        Pid::from_raw(self.0.id()?.cast_signed())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // It may have ended.
        drop(self.signal(Signal::KILL));
    }
}

pub(super) struct Engine {
    job: Job,
    /// It may have containers since then, so it is never started again.
    has_answered: bool,
    log: Option<File>,
}

impl Engine {
    /// Its errors go to `log`, or else to guard's own.
    pub(super) fn start(log: Option<File>) -> Result<Self> {
        Ok(Self {
            job: Self::spawn(log.as_ref())?,
            has_answered: false,
            log,
        })
    }

    /// The image's entrypoint prepares cgroups and iptables. Without the word `dockerd`, it would listen on TCP.
    fn spawn(log: Option<&File>) -> Result<Job> {
        let mut command = command("dockerd-entrypoint.sh");
        if let Some(log) = log {
            command.stderr(log.try_clone()?);
        }
        // Since release 28, the engine needs the `raw` table to keep out neighbours on its link. Guard has none, and a
        // guest may lack that table.
        command.env("DOCKER_INSECURE_NO_IPTABLES_RAW", "1");
        command.args([
            "dockerd",
            "--storage-driver=overlay2",
            "--log-driver=local",
            "--log-level=error",
        ]);
        command.args([
            format!("--host=unix://{SOCKET}"),
            format!("--data-root={DATA}"),
            format!("--exec-root={RUN}/engine"),
            format!("--pidfile={RUN}/engine.pid"),
        ]);
        if is_behind_gate() {
            command.arg(format!(
                "--default-network-opt=bridge=com.docker.network.driver.mtu={ENGINE_MTU}"
            ));
        }
        Job::start(command)
    }

    /// Runs `work` once the engine answers, and fails as soon as the engine ends.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T> {
        if !self.has_answered {
            let answers = async {
                while get("/version").await.is_err() {
                    sleep(START_POLL).await;
                }
            };
            let start = await_start(&mut self.job, || Self::spawn(self.log.as_ref()), answers);
            let started = timeout(START_TIMEOUT, start).await;
            started.context("the private engine does not answer")??;
            self.has_answered = true;
        }
        tokio::select! {
            value = work => Ok(value),
            status = self.job.0.wait() => bail!(ended(status?)),
        }
    }

    pub(super) async fn stop(mut self) -> Result<()> {
        if let Some(pid) = self.job.pid() {
            kill_process(pid, Signal::TERM)?;
        }
        self.job.0.wait().await?;
        Ok(())
    }
}

/// Waits until the engine `answers`, and starts it again if it ends before that.
async fn await_start(
    job: &mut Job,
    mut spawn: impl FnMut() -> Result<Job>,
    answers: impl Future<Output = ()>,
) -> Result<()> {
    let (mut answers, mut attempts) = (pin!(answers), 1);
    loop {
        let status = tokio::select! {
            () = &mut answers => return Ok(()),
            status = job.0.wait() => status?,
        };
        ensure!(attempts < START_ATTEMPTS_MAX, ended(status));
        attempts += 1;
        *job = spawn()?;
    }
}

fn ended(status: ExitStatus) -> String {
    format!("the private engine has ended ({status})")
}

/// Runs Docker Compose with the application's own variables.
pub(super) struct Compose {
    variables: Vec<(String, OsString)>,
}

impl Compose {
    pub(super) fn new(application: &Application, files: &Files, app_id: &str) -> Self {
        let own = application.variables.iter();
        let mut all = Vec::from_iter(
            own.filter_map(|name| Some((name.clone(), files.variable(name)?.into()))),
        );
        let measured = application.settings.gateway_domain.clone();
        let domain = measured.or_else(|| synod_command::variable(GATEWAY_DOMAIN));
        let supplied = variables::supplied(app_id, domain.as_deref());
        all.extend(
            supplied
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value.into())),
        );
        Self { variables: all }
    }

    pub(super) fn write_file(&self, file: &Yaml) -> Result<()> {
        std::fs::write(FILE, file.to_string()).with_context(|| format!("cannot write {FILE}"))
    }

    pub(super) fn command(&self, words: &[&str]) -> Command {
        let mut command = docker(&["compose", "--file", FILE, "--progress=quiet"]);
        command.args(words).envs(self.variables.iter().cloned());
        command
    }

    pub(super) async fn run(&self, words: &[&str]) -> Result<bool> {
        Job::succeeds(self.command(words)).await
    }
}

/// Asks the engine's API. `None` means that the object does not exist.
pub(super) async fn get(path: &str) -> Result<Option<Value>> {
    let exchange = async {
        let (mut stream, mut answer) = (UnixStream::connect(SOCKET).await?, String::new());
        stream
            .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
            .await?;
        stream
            .take(ANSWER_BYTES_MAX)
            .read_to_string(&mut answer)
            .await?;
        anyhow::Ok(answer)
    };
    let answer = timeout(REQUEST_TIMEOUT, exchange).await??;
    let (head, body) = answer
        .split_once("\r\n\r\n")
        .context("the engine's answer is not HTTP")?;
    match head.split(' ').nth(1) {
        Some("200") => Ok(Some(serde_json::from_str(body)?)),
        Some("404") => Ok(None),
        _ => Err(anyhow!("the engine has refused {path}: {}", body.trim())),
    }
}

/// Describes an image, if the engine has it.
pub(super) async fn image(name: &str) -> Result<Option<Value>> {
    get(&format!("/images/{name}/json")).await
}

/// The ids of the objects that `path` lists.
pub(super) async fn ids(path: &str) -> Result<Vec<String>> {
    let listed = get(path).await?.unwrap_or_default();
    let objects = listed.as_array().into_iter().flatten();
    Ok(objects
        .filter_map(|it| it["Id"].as_str().map(str::to_owned))
        .collect())
}

/// The services' containers, without those of the owner's commands.
pub(super) async fn containers() -> Result<Vec<Container>> {
    let mut containers = Vec::new();
    for id in ids("/containers/json?all=true").await? {
        let about = get(&format!("/containers/{id}/json")).await?;
        let about =
            about.filter(|it| it["Config"]["Labels"]["com.docker.compose.oneoff"] != "True");
        containers.extend(about.as_ref().map(Container::read));
    }
    Ok(containers)
}

#[tokio::test]
async fn an_engine_that_ends_before_it_answers_gets_a_few_more_starts() {
    let (failing, mut starts) = (|| Job::start(Command::new("false")), 1);
    let spawn = || {
        starts += 1;
        failing()
    };
    let mut job = failing().unwrap();
    let started = await_start(&mut job, spawn, std::future::pending()).await;
    assert!(started.is_err());
    assert_eq!(starts, START_ATTEMPTS_MAX);
}
