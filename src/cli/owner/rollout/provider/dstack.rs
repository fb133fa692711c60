//! The calls to dstack's `vmm-cli.py`. The simulated hosts take the same ones.

use super::cli::{COMPOSE_JSON, Cli, VARIABLES, Vm};
use crate::owner::rollout::{file::Spec, journal::Cvm};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};
use synod_wire::Address;

/// A node may take 45 s to stop, and the guest shuts down after it.
const STOP_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) fn list(cli: &Cli<'_>, host: &str) -> Result<Vec<Vm>> {
    cli.json(&["--url", host, "lsvm", "--json"])
}

fn machine(spec: &Spec) -> Vec<&str> {
    let mut args = vec![
        "--image",
        &spec.os_image,
        "--env-file",
        VARIABLES,
        "--kms-url",
        &spec.kms_url,
    ];
    args.extend(spec.size.iter().map(String::as_str));
    args
}

pub(super) fn create(cli: &Cli<'_>, spec: &Spec, cvm: &Cvm, app: Address) -> Result<()> {
    let app = hex::encode(app.0);
    let args = vec![
        "--url",
        &cvm.host,
        "deploy",
        "--name",
        &cvm.name,
        "--compose",
        COMPOSE_JSON,
        "--app-id",
        &app,
    ];
    cli.order(&cvm.name, &[args, machine(spec)].concat())
        .map(drop)
}

pub(super) fn update(cli: &Cli<'_>, spec: &Spec, host: &str, vm: &Vm) -> Result<()> {
    // `update --compose` would reformat the file, and so change its hash.
    cli.run(&["--url", host, "update-app-compose", &vm.id, COMPOSE_JSON])?;
    stop(cli, host, vm)?;
    cli.run(&[vec!["--url", host, "update", &vm.id], machine(spec)].concat())?;
    start(cli, host, vm)
}

pub(super) fn start(cli: &Cli<'_>, host: &str, vm: &Vm) -> Result<()> {
    cli.run(&["--url", host, "start", &vm.id]).map(drop)
}

pub(super) fn delete(cli: &Cli<'_>, host: &str, vm: &Vm) -> Result<()> {
    stop(cli, host, vm)?;
    cli.run(&["--url", host, "remove", &vm.id]).map(drop)
}

fn stop(cli: &Cli<'_>, host: &str, vm: &Vm) -> Result<()> {
    if vm.status == "stopped" {
        return Ok(());
    }
    // A guest that has not booted cannot be asked to shut down, and the host would restart one that has exited.
    if vm.is_stopped() || cli.run(&["--url", host, "stop", &vm.id]).is_err() {
        cli.run(&["--url", host, "stop", "--force", &vm.id])?;
    }
    let began = Instant::now();
    while list(cli, host)?
        .iter()
        .any(|it| it.id == vm.id && !it.is_stopped())
    {
        ensure!(
            began.elapsed() < STOP_TIMEOUT,
            "{} does not stop. Stop it by force, and repeat this command",
            vm.name
        );
        std::thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}
