//! The audit reads the files that `synod compose protect` of each release wrote, and generating them again loses nothing.

use crate::support::{SYNOD, eventually, skipped};
use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use synod_audit::compose::application::{Yaml, programs, syntax};
use synod_compose::files::Files;
use synod_compose::settings::Settings;
use tokio::process::Child;

/// A copy of one recorded application, beside its deployment.
struct Recording {
    dir: PathBuf,
    _copy: tempfile::TempDir,
}

impl Recording {
    fn open(release: &str, example: &str) -> Result<Self> {
        let (recorded, copy) = (
            crate::recorded(&format!("deploy-{release}/protect")),
            tempfile::tempdir()?,
        );
        ensure!(
            Command::new("cp")
                .arg("-R")
                .arg(recorded)
                .arg(copy.path())
                .status()?
                .success()
        );
        let dir = copy.path().join("protect").join(example);
        // This is the upgrade step for a value that the owner has sent to dstack by hand.
        if example == "whole" {
            fs::write(dir.join(".env"), "POSTGRES_PASSWORD=tulip")?;
        }
        Ok(Self { dir, _copy: copy })
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.dir.join(name))?)
    }

    fn synod(&self, words: &str) -> Result<Output> {
        let mut command = Command::new(SYNOD);
        command.env_clear().current_dir(&self.dir);
        Ok(command.args(words.split_whitespace()).output()?)
    }

    /// Returns the audit's errors.
    fn audit(&self) -> Result<Vec<String>> {
        let output = self.synod("compose app-compose.json --kms-id 3059")?;
        let hash = hex::encode(Sha256::digest(self.read("app-compose.json")?));
        ensure!(output.stdout.starts_with(hash.as_bytes()), "{output:?}");
        let shown = String::from_utf8(output.stderr)?;
        let errors = shown
            .lines()
            .filter(|it| it.starts_with("error: docker_compose_file"));
        let errors = Vec::from_iter(errors.map(str::to_owned));
        ensure!(output.status.success() == errors.is_empty(), "{shown}");
        Ok(errors)
    }

    /// Runs the recorded command, and returns its warnings.
    fn protect(&self) -> Result<String> {
        let output = self.synod(&self.read("command")?)?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stderr)?)
    }
}

#[test]
fn released_files_keep_their_options_when_generated_again() -> Result<()> {
    // The last column counts the faults that the audit has learned to refuse.
    for (release, example, faults) in [
        ("0.4.0", "redis", 0),
        ("0.4.0", "signer", 0),
        ("0.5.0", "redis", 0),
        ("0.5.0", "signer", 0),
        ("0.5.0", "whole", 1),
        ("0.6.0", "redis", 0),
        ("0.6.0", "signer", 0),
        ("0.6.0", "whole", 0),
        ("0.6.0", "files", 0),
    ] {
        let recording = Recording::open(release, example)?;
        assert_eq!(recording.audit()?.len(), faults, "{release} {example}");
        let released = recording.read("app-compose.yaml")?;
        recording.protect()?;
        assert_eq!(recording.audit()?, [""; 0], "{release} {example}");

        // With another --counter, for example, the application would start on an empty directory.
        let current = recording.read("app-compose.yaml")?;
        let options = Vec::from_iter(
            released
                .split_whitespace()
                .filter(|it| it.starts_with("--")),
        );
        ensure!(!options.is_empty(), "{released}");
        for option in options {
            ensure!(
                current.split_whitespace().any(|it| it == option),
                "{option} is lost:\n{current}"
            );
        }
    }
    Ok(())
}

/// With another secret, no copy would start. With another key, every file would seem changed.
#[test]
fn the_released_secret_and_key_are_kept() -> Result<()> {
    let recording = Recording::open("0.6.0", "files")?;
    let read = |folder: &str| -> Result<_> {
        let file = |name| recording.read(&format!("{folder}/{name}"));
        Ok([file("variables.secret")?, file("files.key")?])
    };
    let released = read(".")?;
    recording.protect()?;
    assert_eq!(read("app-compose.files")?, released);
    Ok(())
}

#[test]
fn released_variables_still_open() -> Result<()> {
    let recording = Recording::open("0.6.0", "files")?;
    let mut file = programs(&Yaml::parse(&recording.read("app-compose.yaml")?)?);
    let variables = recording.read("app-compose.files/variables.env")?;
    let packed = variables
        .lines()
        .filter_map(|it| it.strip_prefix("SYNOD_FILES_")?.split_once('='));
    let files = Files::unpack(
        &Settings::read(&file)?.files,
        &String::from_iter(packed.map(|it| it.1)),
    )?;
    files.add_environments(&mut file);
    assert!(files.variable("GREETING").is_some());
    assert!(syntax::environment(file.get("services").get("web")).len() > 1);
    Ok(())
}

#[test]
fn an_upgrade_names_each_change_once() -> Result<()> {
    let recording = Recording::open("0.5.0", "whole")?;
    let shown = recording.protect()?;
    let first = recording.read("app-compose.json")?;
    let again = recording.protect()?;
    for change in ["web: its host name", "queue: it keeps its data"] {
        ensure!(
            shown.contains(change) && !again.contains(change),
            "{shown}{again}"
        );
    }
    ensure!(recording.read("app-compose.json")? == first);
    Ok(())
}

/// Starts the service `queue` of the recording's current output, with `data` in place of its volume.
fn start_redis(recording: &Recording, data: &Path) -> Result<Child> {
    let file = programs(&Yaml::parse(&recording.read("app-compose.yaml")?)?);
    let service = file.get("services").get("queue");
    let scalars = ["entrypoint", "command"].map(|key| service.get(key).scalars());
    let literals = scalars.concat().into_iter().filter_map(syntax::literal);
    let folder = data.to_str().context("the path is not UTF-8")?;
    let mut words = Vec::from_iter(literals.map(|it| {
        it.replace("/data", folder)
            .replace("docker-entrypoint.sh", "env")
    }));
    if words.is_empty() {
        words.push("redis-server".to_owned());
    }
    let mut command = tokio::process::Command::new(&words[0]);
    command
        .args(&words[1..])
        .args(["--port", "0", "--unixsocket", "socket"]);
    Ok(command
        .current_dir(data)
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()?)
}

#[tokio::test]
async fn a_redis_that_has_only_a_dump_loses_nothing_in_the_upgrade() -> Result<()> {
    if Command::new("redis-server")
        .arg("--version")
        .output()
        .is_err()
    {
        skipped("protect::redis", "it needs redis-server");
        return Ok(());
    }
    let (recording, data) = (Recording::open("0.5.0", "whole")?, tempfile::tempdir()?);
    let ask = |request: &str| {
        let mut command = Command::new("redis-cli");
        let output = command
            .current_dir(&data)
            .args(["-s", "socket"])
            .args(request.split(' '))
            .output()?;
        anyhow::Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    for count in 1..=4 {
        let mut server = start_redis(&recording, data.path())?;
        eventually(
            Duration::from_secs(60),
            "Redis has loaded its data",
            async || {
                ensure!(ask("EXISTS absent")? == "0");
                Ok(())
            },
        )
        .await?;
        assert_eq!(ask("INCR count")?, count.to_string());
        // The first dump is all that 0.5.0 leaves. The second must not replace the newer log.
        ensure!(count > 2 || ask("SAVE")? == "OK");
        server.kill().await?;
        recording.protect()?;
    }
    Ok(())
}
