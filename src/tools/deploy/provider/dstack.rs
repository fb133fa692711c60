//! The calls to dstack's `vmm-cli.py`. The simulated hosts take the same ones. Each `Cli` here is bound to one host.

use super::cli::{COMPOSE_JSON, Cli, Image, POLL_INTERVAL, VARIABLES, Vm, retry};
use super::key_relay::with_relay;
use crate::file::Spec;
use crate::journal::Cvm;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use synod_wire::Address;

/// A node may take 45 s to stop, and the guest shuts down after it.
const STOP_TIMEOUT: Duration = Duration::from_secs(180);
/// The CLI has no version number. Only versions with this comparison reject every KMS that `kms add` has pinned.
const FAULTY_SOURCE: &str = "signer_pubkey not in whitelist";
/// Errors after which no order is under way. The last one is the host's own answer, unlike a proxy's error page.
const FINAL_ERRORS: [&str; 7] = [
    "encrypt_env_payload",
    "get_app_env_encrypt_pub_key",
    "ConnectionRefusedError",
    "socket.gaierror",
    "SSLCertVerificationError",
    "ModuleNotFoundError",
    "API call failed: {'error':",
];

pub(super) fn check_version(program: &Path) -> Result<()> {
    let source =
        std::fs::read(program).with_context(|| format!("cannot read {}", program.display()))?;
    let source = String::from_utf8_lossy(&source);
    ensure!(
        !source.contains(FAULTY_SOURCE),
        "this vmm-cli.py rejects the KMS's key at every order. Install the one of dstack's commit 05cd1196 or later"
    );
    // Only an order needs these packages. A wrapper script hides the interpreter, so it is not checked.
    let shebang = source.lines().next().and_then(|it| it.strip_prefix("#!"));
    let mut words = shebang
        .filter(|it| it.contains("python"))
        .unwrap_or_default()
        .split_whitespace();
    if let Some(interpreter) = words.next() {
        let import = ["-c", "import cryptography, eth_keys, eth_utils"];
        let output = Command::new(interpreter)
            .args(words)
            .args(import)
            .current_dir("/")
            .output();
        ensure!(
            output.is_ok_and(|it| it.status.success()),
            "vmm-cli.py cannot encrypt the nodes' secrets. Install the Python packages cryptography, eth-keys and eth-utils"
        );
    }
    Ok(())
}

/// Whether an order that printed this can no longer create a CVM.
pub(super) fn has_failed(stderr: &str) -> bool {
    FINAL_ERRORS.iter().any(|it| stderr.contains(it))
}

pub(super) fn list(cli: &Cli<'_>) -> Result<Vec<Vm>> {
    cli.json(&["lsvm", "--json"])
}

pub(super) fn images(cli: &Cli<'_>) -> Result<Vec<Image>> {
    cli.json(&["lsimage", "--json"])
}

fn machine(spec: &Spec) -> Vec<&str> {
    let mut args = vec!["--image", &spec.os_image];
    args.extend(spec.size.iter().map(String::as_str));
    args
}

/// An order encrypts the variables for a key that the CLI fetches from the first KMS.
fn kms_urls(spec: &Spec) -> Vec<&str> {
    spec.kms_urls
        .iter()
        .flat_map(|url| ["--kms-url", url])
        .collect()
}

/// Unlike `update`, `update-env` does not store its `--kms-url` in the CVM.
fn send_variables(cli: &Cli<'_>, spec: &Spec, vm: &Vm, app: Address) -> Result<String> {
    with_relay(spec.kms_urls.first().context("no KMS")?, app, |url| {
        cli.run(&[
            "update-env",
            &vm.id,
            "--env-file",
            VARIABLES,
            "--kms-url",
            url,
        ])
    })
}

pub(super) fn create(cli: &Cli<'_>, spec: &Spec, cvm: &Cvm, app: Address) -> Result<()> {
    let app = hex::encode(app.0);
    let mut args = vec![
        "deploy",
        "--name",
        &cvm.name,
        "--compose",
        COMPOSE_JSON,
        "--app-id",
        &app,
        "--env-file",
        VARIABLES,
    ];
    let gateways = &spec.nodes[&cvm.node].gateway_urls;
    args.extend(gateways.iter().flat_map(|url| ["--gateway-url", url]));
    match cli.order(&cvm.name, &[args, kms_urls(spec), machine(spec)].concat()) {
        Err(why) if why.to_string().contains("use_mrconfigid") => {
            Err(why.context("the host's operator must set use_mrconfigid = true for dstack-vmm"))
        }
        other => other.map(drop),
    }
}

pub(super) fn update(cli: &Cli<'_>, spec: &Spec, vm: &Vm, app: Address) -> Result<()> {
    // These three work on a running CVM, and show that the KMS answers.
    // `update --compose` would reformat the file, and so change its hash.
    cli.run(&["update-app-compose", &vm.id, COMPOSE_JSON])?;
    send_variables(cli, spec, vm, app)?;
    cli.run(&[vec!["update", &vm.id], kms_urls(spec)].concat())?;
    let resize = [vec!["update", &vm.id], machine(spec)].concat();
    let resized = stop(cli, vm).and_then(|()| cli.run(&resize));
    // The variables are sent again, because their encryption depends on the image.
    let resized = resized.and_then(|_| send_variables(cli, spec, vm, app));
    start(cli, vm)?;
    resized.map(drop)
}

pub(super) fn start(cli: &Cli<'_>, vm: &Vm) -> Result<()> {
    retry(|| cli.run(&["start", &vm.id]))
        .with_context(|| format!("{} may be stopped, and the next run starts it", vm.name))
        .map(drop)
}

pub(super) fn delete(cli: &Cli<'_>, vm: &Vm) -> Result<()> {
    stop(cli, vm)?;
    cli.run(&["remove", &vm.id]).map(drop)
}

pub(super) fn stop(cli: &Cli<'_>, vm: &Vm) -> Result<()> {
    if vm.status == "stopped" {
        return Ok(());
    }
    let now = || {
        let found = list(cli)?.into_iter().find(|it| it.id == vm.id);
        found.with_context(|| format!("the host no longer lists {}", vm.name))
    };
    // A request whose answer was lost may have worked.
    let shut_down = || match cli.run(&["stop", &vm.id]) {
        Err(why) if now()?.status == "running" => Err(why),
        _ => Ok(()),
    };
    // A guest that has not booted cannot be asked to shut down, and the host would restart one that has exited.
    if vm.is_stopped() || retry(shut_down).is_err() {
        cli.run(&["stop", "--force", &vm.id])?;
    }
    let began = Instant::now();
    while !retry(now)?.is_stopped() {
        ensure!(
            began.elapsed() < STOP_TIMEOUT,
            "{} does not stop. Stop it by force, and repeat this command",
            vm.name
        );
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cli_without_its_packages_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        // Without site-packages, the import fails on every machine.
        for (source, passes) in [
            ("#!/usr/bin/env python3 -I -S\n", false),
            ("#!/bin/sh\n", true),
        ] {
            std::fs::write(&file, source).unwrap();
            assert_eq!(check_version(file.path()).is_ok(), passes, "{source}");
        }
    }

    #[test]
    fn only_a_final_error_allows_another_order() {
        assert!(has_failed(
            "Exception: API call failed: {'error': 'Invalid name'}"
        ));
        for uncertain in [
            "",
            "TimeoutError",
            "API call failed: {'message': 'Gateway Timeout'}",
            "API call failed: <html>",
        ] {
            assert!(!has_failed(uncertain), "{uncertain}");
        }
    }
}
