//! Simulated dstack hosts for `synod deploy`. They serve dstack-vmm's API, and outlive the command that
//! started them. Like real hosts, they create a second VM if asked twice.

mod api;
mod application;
mod gateway;
mod server;
mod store;
mod tunnel;

pub use api::Hosts;
pub use server::serve;
pub use store::{Settings, host_seed};
pub use tunnel::serve_guest;

use super::simulation::{child, datadir};
use anyhow::{Result, ensure};
use dstack_simulator::World;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use store::{APPLIED, DIR, LOCK, VMS, WANTED};
use synod_wire::Address;

/// The subcommand of `synod deploy` that runs the background server, and the tunnel in an application's container.
pub const NAME: &str = "simulated-vmm";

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
