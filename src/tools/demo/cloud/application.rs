//! Runs the measured file of an application's VM with this machine's Docker.
//!
//! It changes the file in three ways. This program takes the place of Synod's image. The VM's own agent and folders are
//! mounted. And guard shares its network with a tunnel, because the chain and the nodes listen only on loopback.

use super::store::{Settings, Vm};
use super::tunnel;
use anyhow::{Context, Result};
use rand_core::{OsRng, RngCore};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

/// The VM's folder with the tunnel's sockets.
pub(super) const SOCKETS: &str = "net";
const FILE: &str = "compose.json";
const AGENT: &str = "/var/run/dstack.sock";
/// The name of the agent's socket for clients of dstack 0.3.
pub(super) const TAPPD: &str = "tappd.sock";

pub(super) struct Containers {
    dir: PathBuf,
    variables: Vec<(String, String)>,
    /// `docker compose up`, which stays attached.
    up: Option<Child>,
    _tunnel: JoinSet<std::io::Result<()>>,
}

impl Containers {
    /// `file` is the Docker Compose file.
    pub(super) fn new(settings: &Settings, dir: &Path, vm: &Vm, mut file: Value) -> Result<Self> {
        fs::create_dir_all(dir.join(SOCKETS))?;
        localise(&mut file, settings, &std::path::absolute(dir)?)?;
        fs::write(dir.join(FILE), file.to_string())?;
        let mut tasks = JoinSet::new();
        tasks.spawn(tunnel::answer(tunnel::listen(
            &dir.join(SOCKETS).join(tunnel::TO_HOST),
        )?));
        let variables = vm.variables.lines().filter_map(|it| it.split_once('='));
        Ok(Self {
            dir: dir.to_owned(),
            variables: variables
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            up: None,
            _tunnel: tasks,
        })
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.up
            .as_mut()
            .is_some_and(|it| matches!(it.try_wait(), Ok(None)))
    }

    /// Returns a hint if an earlier attempt has failed.
    pub(super) fn start(&mut self) -> Result<Option<String>> {
        let path = self.dir.join("application.log");
        let hint = self
            .up
            .take()
            .map(|_| format!("(Docker Compose has ended. See {})", path.display()));
        let log = File::options().append(true).create(true).open(path)?;
        let mut command = compose(
            &self.dir,
            &[
                "--file",
                &self.dir.join(FILE).to_string_lossy(),
                "up",
                "--force-recreate",
            ],
        );
        let started = command
            .envs(self.variables.iter().cloned())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        self.up = Some(
            started.context("cannot run docker. Install Docker Engine with its Compose plugin")?,
        );
        Ok(hint)
    }

    /// Keeps the volumes, which are the VM's disk.
    pub(super) async fn stop(mut self) {
        if let Some(mut up) = self.up.take() {
            // A VM whose folder is deleted has lost power, so guard gets no time for a last commit.
            let words: &[&str] = if self.dir.exists() {
                &["down"]
            } else {
                &["down", "--timeout=0"]
            };
            // If Docker is gone, so are the containers.
            let _ = compose(&self.dir, words).output().await;
            let _ = up.kill().await;
        }
    }
}

/// Docker Compose knows a VM by the name of its folder.
fn compose(dir: &Path, words: &[&str]) -> Command {
    let mut command = Command::new("docker");
    command
        .args(["compose", "--project-name"])
        .args(dir.file_name());
    command.args(words).stdin(Stdio::null());
    command
}

pub(super) async fn delete_disk(dir: &Path) {
    // Without Docker, the VM has never had one.
    let _ = compose(dir, &["down", "--volumes"]).output().await;
}

fn bind(source: &Path, target: &str) -> Value {
    json!({ "type": "bind", "source": source.to_string_lossy().replace('$', "$$"), "target": target })
}

/// The ports on this machine of the bucket or the images' registries that one of guard's options names.
fn local_ports(option: &str) -> impl Iterator<Item = u16> {
    let urls = (option.strip_prefix("--bucket=")).and_then(|it| Some(it.split_once("://")?.1));
    let images = option
        .lines()
        .filter_map(|it| it.trim().strip_prefix("image: "));
    urls.into_iter().chain(images).filter_map(|it| {
        let (host, port) = it
            .trim_matches(['"', '\''])
            .split('/')
            .next()?
            .split_once(':')?;
        port.parse()
            .ok()
            .filter(|_| ["127.0.0.1", "localhost"].contains(&host))
    })
}

fn localise(file: &mut Value, settings: &Settings, dir: &Path) -> Result<()> {
    let mut guard = file["services"]["application"].take();
    let words = Vec::from_iter(
        guard["entrypoint"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|it| Some(it.as_str()?.to_owned())),
    );
    let binary = words.first().context("the file has no guard")?;
    let program = bind(&crate::simulation::child::program()?, binary);
    let mut mounts = guard["volumes"].as_array().cloned().unwrap_or_default();
    let is_replaced = |it: &str| {
        it.starts_with(AGENT)
            || it
                .split(':')
                .nth(1)
                .is_some_and(|it| Path::new(binary).starts_with(it))
    };
    mounts.retain(|it| !it.as_str().is_some_and(is_replaced));
    mounts.extend([program.clone(), bind(&dir.join("dstack.sock"), AGENT)]);
    for mount in &mut mounts {
        if let [source, target, _] =
            Vec::from_iter(mount.as_str().unwrap_or_default().split(':'))[..]
            && Path::new(source) == Path::new(AGENT).with_file_name(TAPPD)
        {
            *mount = bind(&dir.join(TAPPD), target);
        }
    }
    let mut ports = BTreeSet::from_iter(settings.port..=settings.port + 10);
    if let Some(bucket) = words.iter().find_map(|it| it.strip_prefix("--bucket=")) {
        mounts.extend(
            bucket
                .starts_with('/')
                .then(|| bind(Path::new(&bucket.replace("$$", "$")), bucket)),
        );
    }
    ports.extend(words.iter().flat_map(|it| local_ports(it)));
    let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(",");
    let network = json!({
        "image": guard["image"],
        "entrypoint": [binary, "deploy", super::NAME, "tunnel", "/tunnel", ports],
        "volumes": [program, bind(&dir.join(SOCKETS), "/tunnel")],
        "stop_signal": "SIGKILL",
    });
    // All VMs share this machine's engine, so each takes a random part of guard's subnet.
    let [third, fourth, ..] = OsRng.next_u32().to_le_bytes();
    let subnet = format!("198.19.{}.{}/29", 65 + third % 63, fourth & !7);
    file["networks"] = json!({ "default": { "ipam": { "config": [{ "subnet": subnet }] } } });
    guard.as_object_mut().map(|it| it.remove("networks"));
    (guard["volumes"], guard["ports"]) = (mounts.into(), json!([]));
    (guard["network_mode"], guard["depends_on"]) = ("service:network".into(), json!(["network"]));
    // The engine's image would otherwise cover /tmp, and with it a bucket in a folder there.
    guard["tmpfs"] = json!(["/tmp:exec"]);
    // A copy must not come back without the simulator.
    guard["restart"] = "on-failure".into();
    file["services"] = json!({ "application": guard, "network": network });
    Ok(())
}
