//! The calls to Phala Cloud's CLI. The membership contract is the app contract, so the CLI needs no key, and a
//! compose file that the service has changed gets no keys from the KMS.

pub(super) mod api;
pub(super) mod rewrite;

use super::cli::{COMPOSE_YAML, Cli, POLL_INTERVAL, VARIABLES, Vm, retry};
use crate::file::Spec;
use crate::journal::Cvm;
use crate::release::Release;
use anyhow::{Context, Result, ensure};
use api::id;
use rewrite::CLEANUP;
use serde::Deserialize;
use std::time::{Duration, Instant};
use synod_wire::Hash;

const REQUEST: &str = "work/phala-compose.json";
/// The service restarts a CVM after it has answered the request for an update.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(900);
/// An earlier CLI reports an update that it has only prepared as applied.
const CLI_VERSION_MIN: [u32; 3] = [1, 3, 0];

#[derive(Deserialize)]
struct PreparedUpdate {
    #[serde(default)]
    no_change: bool,
    compose_hash: Option<String>,
    /// Only if the service does not see the hash in the contract yet.
    commit_token: Option<String>,
}

pub(super) fn check_version(cli: &Cli<'_>) -> Result<()> {
    let printed = cli.run(&["--version"])?;
    let numbers = printed
        .trim()
        .trim_start_matches('v')
        .split(['.', '+', '-']);
    let version = Vec::from_iter(numbers.take(3).map_while(|it| it.parse::<u32>().ok()));
    ensure!(
        *version >= CLI_VERSION_MIN[..],
        "`phala` must have version 1.3.0 or later, but has {}. Run: npm install --global phala",
        synod_command::output::plain(printed.trim())
    );
    Ok(())
}

/// Checks what Phala's list of hosts shows for a CVM that is yet to be created.
pub(super) fn check_host(
    spec: &Spec,
    node: u64,
    host: &api::Host,
    size: &api::InstanceType,
) -> Result<()> {
    let (name, device, table) = (&host.name, spec.nodes[&node].device, spec.table_of(node));
    let listed = host
        .device_ids
        .as_ref()
        .map(ToString::to_string)
        .unwrap_or_default();
    if let Some(found) = host
        .device_id
        .as_ref()
        .and_then(|it| it.parse::<Hash>().ok())
    {
        ensure!(
            found == device || listed.contains(&hex::encode(device.0)),
            "`device` of {table} is not the processor of {name}: expected {found}, found {device}"
        );
    }
    ensure!(
        host.remaining_vcpu.is_none_or(|it| it >= size.vcpu as f64)
            && host
                .remaining_memory
                .is_none_or(|it| it >= size.memory_mb as f64),
        "{name} has no room for a {}. Choose another `host` for {table}",
        size.id
    );
    Ok(())
}

fn siblings(cli: &Cli<'_>, release: &Release) -> Result<Vec<Vm>> {
    let mut all = api::list(cli)?;
    all.retain(|it| it.belongs_to(release.contract));
    Ok(all)
}

/// Each further CVM is a copy of an existing one.
pub(super) fn check_copy(cli: &Cli<'_>, spec: &Spec, release: &Release) -> Result<()> {
    let is_as_wanted = |vm: &Vm| {
        let instance_type = vm
            .configuration
            .as_ref()
            .and_then(|it| it.instance_type.as_ref());
        let image = vm.os.as_ref().and_then(|it| it.name.as_ref());
        vm.compose_hash
            .as_ref()
            .is_none_or(|it| it.parse().ok() == Some(release.hash))
            && vm.disk_gb().is_none_or(|it| it >= spec.disk_gb as f64)
            && instance_type.is_none_or(|it| *it == spec.instance_type)
            && image.is_none_or(|it| *it == spec.os_image)
    };
    let siblings = siblings(cli, release)?;
    ensure!(
        siblings.is_empty() || siblings.iter().any(is_as_wanted),
        "Phala makes a new CVM as a copy, and no CVM has the file's settings yet. Change a `host` and the other \
         settings in separate runs"
    );
    Ok(())
}

fn check_hash(found: Hash, release: &Release) -> Result<()> {
    ensure!(
        found == release.hash,
        "Phala has changed the compose file since the plan was made: expected hash {}, found {found}",
        release.hash
    );
    Ok(())
}

fn machine(spec: &Spec) -> Vec<&str> {
    let mut args = vec!["--image", &spec.os_image, "-e", VARIABLES, "--json"];
    args.extend(spec.size.iter().map(String::as_str));
    args
}

pub(super) fn create(cli: &Cli<'_>, spec: &Spec, cvm: &Cvm, release: &Release) -> Result<()> {
    let (app, hash) = (hex::encode(release.contract.0), hex::encode(release.hash.0));
    let (kms_option, kms_value) = match release.phala_nonce {
        Some(nonce) => ("--nonce", nonce.to_string()),
        None => (
            "--kms-contract",
            spec.kms_contract.context("no KMS contract")?.to_string(),
        ),
    };
    let mut args = if siblings(cli, release)?.is_empty() {
        let keys = serde_json::from_str(&release.json)?;
        check_hash(rewrite::hash_of_order(cli, spec, &keys)?, release)?;
        cli.folder
            .write(REQUEST, &rewrite::ordered_file(spec, &keys).to_string())?;
        let mut args = vec![
            "deploy",
            "--app-compose",
            REQUEST,
            "--custom-app-id",
            &app,
            "--no-dev-os",
        ];
        args.extend(["--kms", rewrite::kms_name(spec), kms_option, &kms_value]);
        args.extend(
            spec.cleanup_script
                .iter()
                .flat_map(|_| ["--init-script", CLEANUP]),
        );
        [args, machine(spec)].concat()
    } else {
        check_copy(cli, spec, release)?;
        vec![
            "instances",
            "add",
            "--app-id",
            &app,
            "--compose-hash",
            &hash,
            "-e",
            VARIABLES,
            "--json",
        ]
    };
    args.extend(["--name", &cvm.name, "--node", &cvm.host]);
    // The CLI reports success when it only asks for an approval on chain.
    ensure!(
        !cli.order(&cvm.name, &args)?
            .contains("\"prepare_only\": true"),
        "Phala created no CVM, because the contract does not allow the processor of {}. Correct `device`",
        cvm.host
    );
    Ok(())
}

pub(super) fn update(cli: &Cli<'_>, spec: &Spec, vm: &Vm, release: &Release) -> Result<()> {
    // An interrupted run may have left an update under way.
    settled(cli, vm, Instant::now())?;
    // A call that failed may still have reached the service.
    let updated = request_update(cli, spec, vm, release);
    start(cli, vm)?;
    updated
}

fn request_update(cli: &Cli<'_>, spec: &Spec, vm: &Vm, release: &Release) -> Result<()> {
    let deploy = ["deploy", "--cvm-id", id(vm)];
    let file = ["--compose", COMPOSE_YAML, "--no-pre-launch-script"];
    let update = [&deploy[..], &file, &machine(spec)].concat();
    // This applies nothing, and shows the hash that the CVM would get.
    let prepared: PreparedUpdate = cli.json(&[&update[..], &["--prepare-only"]].concat())?;
    if prepared.no_change {
        // The service would not restart it, and the caller waits for that.
        return stop(cli, vm);
    }
    let hash = (prepared.compose_hash).context("Phala prepared the update without a hash")?;
    check_hash(hash.parse()?, release)?;
    let Some(token) = prepared.commit_token else {
        return cli.run(&update).map(drop);
    };
    let token = format!("--token={token}");
    let commit = [
        "--commit",
        &token,
        "--compose-hash",
        &hash,
        "--transaction-hash",
        "already-registered",
    ];
    cli.run(&[&deploy[..], &commit].concat()).map(drop)
}

/// Waits until the service has finished with the CVM, and returns its state.
fn settled(cli: &Cli<'_>, vm: &Vm, began: Instant) -> Result<Vm> {
    loop {
        let now = api::list(cli)?.into_iter().find(|it| it.id == vm.id);
        let now = now.with_context(|| format!("Phala no longer lists {}", vm.name))?;
        if now.is_stopped() || ["running", "starting"].contains(&now.status.as_str()) {
            return Ok(now);
        }
        let status = synod_command::output::plain(&now.status);
        ensure!(
            began.elapsed() < UPDATE_TIMEOUT,
            "{} stays in the state {status}",
            vm.name
        );
        std::thread::sleep((began.elapsed() / 4).clamp(POLL_INTERVAL, 20 * POLL_INTERVAL));
    }
}

/// Starts the CVM unless it runs.
pub(super) fn start(cli: &Cli<'_>, vm: &Vm) -> Result<()> {
    let began = Instant::now();
    let attempt = || match settled(cli, vm, began)?.is_stopped() {
        true => cli.run(&["cvms", "start", id(vm)]).map(drop),
        false => Ok(()),
    };
    retry(attempt)
        .with_context(|| format!("{} may be stopped, and the next run starts it", vm.name))
}

pub(super) fn stop(cli: &Cli<'_>, vm: &Vm) -> Result<()> {
    let began = Instant::now();
    if !settled(cli, vm, began)?.is_stopped() {
        cli.run(&["cvms", "stop", id(vm)])?;
    }
    while !settled(cli, vm, began)?.is_stopped() {
        ensure!(
            began.elapsed() < UPDATE_TIMEOUT,
            "{} does not stop",
            vm.name
        );
        std::thread::sleep(4 * POLL_INTERVAL);
    }
    Ok(())
}

pub(super) fn delete(cli: &Cli<'_>, vm: &Vm) -> Result<()> {
    cli.run(&["cvms", "delete", id(vm), "--force"]).map(drop)
}
