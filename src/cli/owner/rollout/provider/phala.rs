//! The calls to Phala Cloud's CLI. The membership contract is the app contract, so the CLI needs no key, and a
//! compose file that the service has changed gets no keys from the KMS.

use super::cli::{COMPOSE_YAML, Cli, VARIABLES, Vm};
use crate::owner::rollout::{file::Spec, journal::Cvm, release::Release};
use anyhow::{Context, Result, ensure};
use serde::Deserialize;

const REQUEST: &str = "work/phala-compose.json";

#[derive(Deserialize)]
struct Page {
    items: Vec<Vm>,
    pages: u64,
}

#[derive(Deserialize)]
struct PreparedUpdate {
    /// False or absent if the service has applied the update already.
    #[serde(default)]
    prepare_only: bool,
    compose_hash: Option<String>,
    commit_token: Option<String>,
}

pub(super) fn check_version(cli: &Cli<'_>) -> Result<()> {
    ensure!(
        cli.run(&["deploy", "--help"])?.contains("--app-compose"),
        "this version of `phala` has no `deploy --app-compose`. Install a newer one"
    );
    Ok(())
}

/// `phala cvms list` shows only one CVM of each app.
pub(super) fn list(cli: &Cli<'_>) -> Result<Vec<Vm>> {
    let mut all = Vec::new();
    for number in 1.. {
        let path = format!("/cvms/paginated?page={number}&page_size=100");
        let page: Page = cli.json(&["api", &path, "-H", "X-Phala-Version:2026-01-21"])?;
        all.extend(page.items);
        if number >= page.pages {
            break;
        }
    }
    Ok(all)
}

pub(super) fn check_hash(found: Option<&str>, release: &Release) -> Result<()> {
    ensure!(
        found.is_none_or(|found| found.parse().ok() == Some(release.hash)),
        "Phala changed the compose file, so the KMS gives it no keys: expected hash {}, found {}. See \"Phala Cloud\" \
         in docs/deploy.md",
        release.hash,
        crate::output::plain(found.unwrap_or_default())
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
    let kms_contract = spec.kms_contract.context("no KMS contract")?.to_string();
    let mut siblings = list(cli)?;
    siblings.retain(|it| it.belongs_to(release.contract));
    let mut args = if siblings.is_empty() {
        // An empty script turns off the service's own, and is left out of the hash.
        let mut request: serde_json::Value = serde_json::from_str(&release.json)?;
        request["pre_launch_script"] = "".into();
        cli.folder.write(REQUEST, &request.to_string())?;
        let kms = if spec.chain_id == 1 {
            "ethereum"
        } else {
            "base"
        };
        let app = vec![
            "deploy",
            "--app-compose",
            REQUEST,
            "--custom-app-id",
            &app,
            "--no-dev-os",
        ];
        [
            app,
            vec!["--kms", kms, "--kms-contract", &kms_contract],
            machine(spec),
        ]
        .concat()
    } else {
        // Order no further CVM unless one has the right file.
        let checks = siblings
            .iter()
            .map(|it| check_hash(it.compose_hash.as_deref(), release));
        checks.reduce(Result::or).transpose().context("a new CVM needs one that runs its compose file already. Change a host and the options in separate runs")?;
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

fn id(vm: &Vm) -> &str {
    vm.vm_uuid.as_deref().unwrap_or(&vm.id)
}

pub(super) fn update(cli: &Cli<'_>, spec: &Spec, vm: &Vm, release: &Release) -> Result<()> {
    let deploy = ["deploy", "--cvm-id", id(vm)];
    let prepare = [
        "--compose",
        COMPOSE_YAML,
        "--no-pre-launch-script",
        "--prepare-only",
    ];
    let prepared: PreparedUpdate = cli.json(&[&deploy[..], &prepare, &machine(spec)].concat())?;
    if prepared.prepare_only {
        let both = prepared.compose_hash.zip(prepared.commit_token);
        let (hash, token) = both.context("Phala prepared the update without a hash or a token")?;
        check_hash(Some(&hash), release)?;
        let token = format!("--token={token}");
        let commit = [
            "--commit",
            &token,
            "--compose-hash",
            &hash,
            "--transaction-hash",
            "already-registered",
        ];
        cli.run(&[&deploy[..], &commit].concat())?;
    }
    if vm.is_stopped() {
        start(cli, vm)?;
    }
    Ok(())
}

pub(super) fn start(cli: &Cli<'_>, vm: &Vm) -> Result<()> {
    cli.run(&["cvms", "start", id(vm)]).map(drop)
}

pub(super) fn delete(cli: &Cli<'_>, vm: &Vm) -> Result<()> {
    cli.run(&["cvms", "delete", id(vm), "--force"]).map(drop)
}
