//! Runs what `synod compose protect` writes, without an engine. `tests/docker` runs it under one.

use super::{OWNER, ended, socket};
use crate::support::up::Up;
use crate::support::{SYNOD, free_port, skipped, turn};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Stdio;
use synod_audit::compose::application::{Yaml, layout, syntax};
use synod_devchain::DEV_ADDRESSES;
use synod_wire::Address;
use tokio::process::Command;

/// Returns the services. The only `docker` that the command finds is a script in `site`.
async fn protect(up: &Up, site: &Path, more: &[&str]) -> Result<Yaml> {
    let mut command = Command::new(SYNOD);
    command.current_dir(site).env_clear().env("PATH", site);
    command.args(["compose", "protect", "compose.yaml", "--counter=protected"]);
    command.arg("--dir").arg(site.join("data"));
    command.arg("--deployment").arg(up.dir.path());
    command.arg(format!("--owner={}", Address(DEV_ADDRESSES[OWNER])));
    command.arg(format!("--synod-image=synod@sha256:{}", "0".repeat(64)));
    command
        .args(more)
        .args(["--", &format!("--health=127.0.0.1:{}", free_port())]);
    let written = command.output().await?;
    ensure!(written.status.success(), "{written:?}");
    ensure!(
        !String::from_utf8_lossy(&written.stderr).contains("did not answer"),
        "{written:?}"
    );
    let audit = Command::new(SYNOD)
        .arg("compose")
        .arg(site.join("app-compose.json"))
        .output()
        .await?;
    let hash = String::from_utf8(audit.stdout.clone())?;
    ensure!(
        audit.status.success() && String::from_utf8(written.stdout)?.ends_with(&hash),
        "{audit:?}"
    );
    ensure!(String::from_utf8(audit.stderr)?.contains("SIMULATED"));
    let file = Yaml::parse(&std::fs::read_to_string(site.join("app-compose.yaml"))?)?;
    Ok(file.get("services").clone())
}

/// Runs both containers' command lines in turn, with `site` in place of guard's volume.
async fn start(up: &Up, site: &Path, services: &Yaml) -> Result<super::Ended> {
    let words = |name| {
        let words = ["entrypoint", "command"]
            .map(|key| services.get(name).get(key).scalars())
            .concat();
        let literals = words.into_iter().filter_map(syntax::literal);
        Vec::from_iter(literals.map(|it| it.replace(layout::FOLDER, &site.to_string_lossy())))
    };
    ensure!(
        Command::new(SYNOD)
            .args(&words(layout::INSTALLER)[1..])
            .status()
            .await?
            .success()
    );
    let nodes = services
        .get("app")
        .get("environment")
        .get("SYNOD_GUARD_NODES")
        .text();
    let (_, nodes) = nodes
        .and_then(|it| it.split_once(":-"))
        .context("no default")?;
    let words = words("app");
    let mut guard = Command::new(&words[0]);
    guard
        .arg("guard")
        .arg("--dstack-socket")
        .arg(socket(up, 1))
        .args(&words[2..]);
    guard
        .current_dir(site)
        .env(
            "SYNOD_VARIABLES_SECRET",
            std::fs::read_to_string(site.join("app-compose.files/variables.secret"))?,
        )
        .env("SYNOD_GUARD_NODES", nodes.trim_end_matches('}'));
    ended(
        guard
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?,
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_runs_as_its_user_under_the_current_policy() -> Result<()> {
    if !rustix::process::geteuid().is_root() || !Path::new("/dev/fuse").exists() {
        skipped("guard::protected", "it needs root and /dev/fuse");
        return Ok(());
    }
    let _turn = turn().await;
    let mut up = Up::with_flags(1, &["--apps", "1"])?;
    up.ready().await?;
    let site = tempfile::tempdir()?;
    let (up, site, open) = (&up, site.path(), std::fs::Permissions::from_mode(0o755));
    let about = json!([{
        "RepoDigests": [format!("app@sha256:{}", "1".repeat(64))],
        "Config": { "Entrypoint": ["sh", "-c"], "Cmd": ["echo $(id -u):$(id -g) >>data/ids; cat data/ids >&2"], "User": "7:8" },
    }]);
    std::fs::write(site.join("docker"), format!("#!/bin/sh\necho '{about}'\n"))?;
    std::fs::write(
        site.join("compose.yaml"),
        "\u{feff}services:\r\n  app:\r\n    image: app\r\n",
    )?;
    std::fs::create_dir(site.join("data"))?;
    std::os::unix::fs::chown(site.join("data"), Some(7), Some(8))?;
    for path in [site, &site.join("docker")] {
        std::fs::set_permissions(path, open.clone())?;
    }
    let old = ["synod-0000000000000000", "synod-1111111111111111"].map(|it| site.join(it));
    old.iter()
        .try_for_each(|it| std::fs::write(it, "an old binary"))?;

    let services = protect(up, site, &[]).await?;
    start(up, site, &services).await?.with(0).saying("\n7:8\n");
    ensure!(old[0].metadata()?.size() == Path::new(SYNOD).metadata()?.size() && !old[1].exists());

    let policy = std::fs::read_to_string(up.dir.path().join("policy.toml"))?;
    std::fs::write(
        site.join("strict.toml"),
        format!("min_evaluation_number = 999999\n{policy}"),
    )?;
    let services = protect(up, site, &["--policy=strict.toml"]).await?;
    start(up, site, &services).await?.with(125);
    Ok(())
}
