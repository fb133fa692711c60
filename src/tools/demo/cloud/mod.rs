//! Simulated dstack hosts for `synod deploy`. They take the commands of dstack's `vmm-cli.py`, and outlive the command
//! that started them. Like real hosts, they create a second VM if asked twice.

mod application;
mod gateway;
mod server;
mod store;
mod tunnel;

pub use store::{Settings, host_seed};

use super::simulation::{child, datadir};
use anyhow::{Context, Result, bail, ensure};
use dstack_simulator::World;
use rand_core::{OsRng, RngCore};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use store::{APPLIED, DIR, Guest, LOCK, VMS, Vm, WANTED};
use synod_wire::Address;

/// The subcommand of `synod deploy` that runs a [`Request`].
pub const NAME: &str = "simulated-vmm";

/// A command of `vmm-cli.py`. The verb decides which of the other values it needs.
pub struct Request<'a> {
    pub verb: &'a str,
    pub id: Option<&'a str>,
    pub file: Option<&'a str>,
    pub url: Option<&'a str>,
    pub name: Option<&'a str>,
    pub compose: Option<&'a str>,
    pub app_id: Option<&'a str>,
    pub env_file: Option<&'a str>,
}

fn text<'a>(name: &str, value: Option<&'a str>) -> Result<&'a str> {
    value.with_context(|| format!("{name} is missing"))
}

pub async fn run(request: &Request<'_>) -> Result<()> {
    let file = |name, path| anyhow::Ok(fs::read_to_string(text(name, path)?)?);
    let verb = request.verb;
    match verb {
        "serve" => return server::serve().await,
        "tunnel" => {
            return tunnel::serve_guest(text("id", request.id)?, text("file", request.file)?).await;
        }
        "lsvm" => return list(text("url", request.url)?.parse()?),
        "deploy" => {
            let vm = Vm {
                name: text("name", request.name)?.to_owned(),
                host: text("url", request.url)?.parse()?,
                app: text("app-id", request.app_id)?.parse()?,
                compose: file("compose", request.compose)?,
                variables: file("env-file", request.env_file)?,
                is_started: true,
            };
            let dir = Path::new(VMS).join(format!("{}-{:08x}", vm.name, OsRng.next_u32()));
            fs::create_dir(&dir)?;
            return store::save(dir.join("vm.json"), &vm);
        }
        _ => {}
    }
    let dir = Path::new(VMS).join(text("id", request.id)?);
    let mut vm: Vm = store::load(dir.join("vm.json"))?.context("no such VM")?;
    match verb {
        "start" | "stop" => vm.is_started = verb == "start",
        "update-app-compose" => vm.compose = file("file", request.file)?,
        "update-env" => vm.variables = file("env-file", request.env_file)?,
        // There is only one image, and one KMS.
        "update" => {}
        "remove" if !vm.is_started => {
            if vm.is_application() {
                application::delete_disk(&dir).await;
            }
            return Ok(fs::remove_dir_all(dir)?);
        }
        _ => bail!("cannot {verb} this VM"),
    }
    store::save(dir.join("vm.json"), &vm)
}

fn list(host: u8) -> Result<()> {
    let mut listed = Vec::new();
    for (dir, vm) in store::vms()?.into_iter().filter(|(_, vm)| vm.host == host) {
        let guest: Guest = store::load(dir.join("guest.json"))?.unwrap_or_default();
        listed.push(json!({
            "id": dir.strip_prefix(VMS)?,
            "name": vm.name,
            "app_id": hex::encode(vm.app.0),
            "status": if vm.is_started || guest.is_running { "running" } else { "stopped" },
            "instance_id": guest.instance_id,
            "boot_error": guest.boot_error,
        }));
    }
    Ok(synod_command::output::write(&format!(
        "{}\n",
        Value::from(listed)
    ))?)
}

/// Starts the server unless it runs, and waits until it has applied the settings. Returns a world with its KMS.
pub async fn start(dir: &Path, settings: &Settings) -> Result<World> {
    datadir::private_dir(&dir.join(VMS))?;
    let world = settings.world(dir, Address([1; 20]), None)?;
    if store::load::<Settings>(dir.join(WANTED))?.is_none_or(|it| it.port != settings.port) {
        stop(dir)?;
    }
    store::save(dir.join(WANTED), settings)?;
    let log = dir.join(DIR).join("server.log");
    if let Ok(lock) = datadir::lock(dir, LOCK) {
        remove(&dir.join(APPLIED))?;
        // The server holds the lock as its standard input.
        std::process::Command::new(child::program()?)
            .args(["deploy", NAME, "serve"])
            .current_dir(dir)
            .stdin(lock)
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .process_group(0)
            .spawn()?;
    }
    while store::load(dir.join(APPLIED))?.as_ref() != Some(settings) {
        ensure!(
            datadir::lock(dir, LOCK).is_err(),
            "the simulator has stopped: {}",
            fs::read_to_string(&log)?.trim()
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(world)
}

/// Like [`start`], but changes nothing in a simulator that has VMs.
pub async fn preview(dir: &Path, settings: &Settings) -> Result<World> {
    datadir::private_dir(&dir.join(VMS))?;
    if fs::read_dir(dir.join(VMS))?.next().is_none() {
        synod_command::output::warn("The simulated chain runs until `synod deploy --stop`.");
        return start(dir, settings).await;
    }
    let applied = store::load::<Settings>(dir.join(APPLIED))?;
    ensure!(
        datadir::lock(dir, LOCK).is_err(),
        "the simulator is stopped. Without --plan, the command starts it and shows the plan"
    );
    ensure!(
        applied.is_some_and(|it| it.port == settings.port),
        "the simulator does not run on port {}. Without --plan, the command starts it there and shows the plan. \
         A new port stops all nodes at once",
        settings.port
    );
    settings.world(dir, Address([1; 20]), None)
}

/// Returns when the server and its nodes have exited.
pub fn stop(dir: &Path) -> Result<()> {
    ensure!(
        dir.join(DIR).is_dir(),
        "the directory {} holds no simulated deployment. Run this where you ran `synod deploy`. Stop real CVMs with \
         their provider's tools",
        dir.display()
    );
    remove(&dir.join(WANTED))?;
    Ok(File::create(dir.join(LOCK))?.lock()?)
}

fn remove(path: &Path) -> std::io::Result<()> {
    match path.try_exists()? {
        true => fs::remove_file(path),
        false => Ok(()),
    }
}
