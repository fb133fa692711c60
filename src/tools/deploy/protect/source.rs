//! Reads the user's Docker Compose file. Docker Compose merges one that refers to others.
//!
//! Any other file is taken as it is, because the output of `docker compose config` differs between its releases, and the
//! compose hash must not.

use anyhow::{Context, Result, ensure};
use std::io::{Seek, Write};
use std::path::Path;
use std::process::{Command, Output};
use synod_compose::Yaml;

/// Without these, the output would have the values of `.env`, `env_file` and the shell, and this machine's paths.
const AS_WRITTEN: [&str; 4] = [
    "--no-interpolate",
    "--no-env-resolution",
    "--no-path-resolution",
    "--no-normalize",
];
/// Docker finds its plugins and its engine by these.
const DOCKER_VARIABLES: [&str; 3] = ["PATH", "HOME", "DOCKER_CONFIG"];
const INSTALL: &str = "Docker Compose must read a file with `extends` or `include`. Install Docker with Compose 2.38 or newer";

/// `folder` is where the file is.
pub(super) fn read(text: &str, folder: &Path) -> Result<Yaml> {
    let refers = |file: &Yaml| {
        let mut services = file.get("services").entries().iter();
        !file.get("include").is_null() || services.any(|it| !it.1.get("extends").is_null())
    };
    match Yaml::parse(text) {
        Ok(file) if refers(&file) => merge(text, folder),
        // Only Docker Compose knows the tags `!reset` and `!override`, which go with `extends`.
        Err(_) if text.contains("extends:") => merge(text, folder),
        result => result,
    }
}

fn merge(text: &str, folder: &Path) -> Result<Yaml> {
    let mut command = Command::new("docker");
    let own = DOCKER_VARIABLES
        .into_iter()
        .filter_map(|it| Some((it, std::env::var_os(it)?)));
    command.env_clear().envs(own).current_dir(folder.join("."));
    command
        .args([
            "compose",
            "--project-name=dstack",
            "--env-file=/dev/null",
            "--file=-",
            "config",
        ])
        .args(AS_WRITTEN);
    let output = run_on(command, text).context(INSTALL)?;
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() || !why.contains("unknown flag"),
        INSTALL
    );
    ensure!(
        output.status.success(),
        "Docker Compose refuses the file: {}",
        why.trim()
    );
    let mut file = Yaml::parse(&String::from_utf8(output.stdout)?)?;
    for (name, service) in file.entry("services").entries_mut() {
        let mounts = service.get("volumes").items().iter().map(short_again);
        let mounts = mounts
            .collect::<Result<Vec<_>>>()
            .with_context(|| format!("service {name}"))?;
        if !mounts.is_empty() {
            service.set("volumes", Yaml::List(mounts));
        }
    }
    Ok(file)
}

/// Docker Compose takes every source that starts with a variable for a volume. In the short form, the value decides.
fn short_again(mount: &Yaml) -> Result<Yaml> {
    let [source, target] = ["source", "target"].map(|it| mount.get(it).text().unwrap_or_default());
    ensure!(
        source.matches("${").count() <= source.matches('}').count(),
        "this Docker Compose cuts a mount at the colon in {source}:…}}. Install its newest release, or write the mount with \
         `type`, `source` and `target`"
    );
    if !source.starts_with('$')
        || mount.get("type").text() != Some("volume")
        || !mount.get("volume").entries().is_empty()
    {
        return Ok(mount.clone());
    }
    let mode = if mount.get("read_only").is_true() {
        ":ro"
    } else {
        ""
    };
    Ok(format!("{source}:{target}{mode}").into())
}

/// Runs a command with `text` as its standard input.
pub(super) fn run_on(mut command: Command, text: &str) -> Result<Output> {
    let mut input = tempfile::tempfile()?;
    input.write_all(text.as_bytes())?;
    input.rewind()?;
    Ok(command.stdin(input).output()?)
}
