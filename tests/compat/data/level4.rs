//! What release 0.4.0 added to a data directory: volumes with their buckets, snapshots and saved copies, and scheduled
//! backups. The directories of later releases have the same contents in their formats.

use super::level2::{after_cold_start, recovery_term, succeeds, synod};
use super::level3::{
    everything_still_works, receipts_and_signed_read_verify, restore_with_new_revisions,
};
use super::{SOON, contains, open, turn};
use crate::support::up::Up;
use crate::support::{SYNOD, eventually, skipped};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use synod_chain::Wallet;
use tokio::process::Command;

const LEVEL_6_ARCHIVE: &str = "data-fade8d6.tar.gz";
const ARCHIVES: [&str; 3] = [
    "data-7e883dd.tar.gz",
    "data-7a88980.tar.gz",
    LEVEL_6_ARCHIVE,
];
/// Guard's exit code when it has printed a line for the owner to sign.
const NEEDS_APPROVAL: i32 = 121;

fn text(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("{value}: no text"))
}

fn can_mount(test: &str) -> bool {
    let can = rustix::process::geteuid().is_root() && Path::new("/dev/fuse").exists();
    if !can {
        skipped(test, "it needs root and /dev/fuse");
    }
    can
}

async fn stdout(command: &mut Command) -> Result<String> {
    let output = command.output().await?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// A volume of the first application. Paths are relative to the cluster's directory.
struct Volume<'a> {
    up: &'a Up,
    flags: String,
}

impl<'a> Volume<'a> {
    fn new(up: &'a Up, flags: &str) -> Result<Self> {
        let cluster = fs::read_to_string(up.dir.path().join("guard.flags"))?;
        let owner = Wallet::from_secret(&synod_devchain::DEV_KEYS[0])?.address();
        let flags = format!("--dstack-socket agents/app1.sock --owner {owner} {flags} {cluster}");
        Ok(Self { up, flags })
    }

    fn guard(&self, flags: &str) -> Command {
        let mut command = Command::new(SYNOD);
        command.env_clear().current_dir(&self.up.dir).arg("guard");
        command.args(
            self.flags
                .split_whitespace()
                .chain(flags.split_whitespace()),
        );
        command
    }

    /// Exports the files, which needs no FUSE, and returns the output of a script that runs on them.
    async fn in_export(&self, flags: &str, script: &str) -> Result<String> {
        let dir = tempfile::tempdir()?;
        stdout(
            self.guard(flags)
                .args(["--export", "--dir"])
                .arg(dir.path()),
        )
        .await?;
        stdout(
            Command::new("/bin/sh")
                .env_clear()
                .current_dir(&dir)
                .args(["-c", script]),
        )
        .await
    }

    /// The command that mounts the volume on `dir`, and runs a script in it.
    fn mounted(&self, dir: &str, flags: &str, script: &str) -> Result<Command> {
        fs::create_dir_all(self.up.dir.path().join(dir))?;
        let mut command = self.guard(flags);
        command.args([
            "--dir",
            dir,
            "--",
            "/bin/sh",
            "-c",
            &format!("cd {dir} && {script}"),
        ]);
        Ok(command)
    }

    /// Signs the first line that guard offers, and returns the script's output in the approved start.
    async fn after_approval(&self, dir: &str, flags: &str, script: &str) -> Result<String> {
        let mut start = self.mounted(dir, flags, script)?;
        let refusal = start.output().await?;
        ensure!(refusal.status.code() == Some(NEEDS_APPROVAL), "{refusal:?}");
        let refusal = String::from_utf8(refusal.stderr)?;
        let line = refusal
            .lines()
            .find(|it| it.contains("Synod guard approval"));
        let mut sign = Command::new(SYNOD);
        sign.env_clear()
            .env("SYNOD_KEY", hex::encode(synod_devchain::DEV_KEYS[0]))
            .args(["guard", "approve", line.context("no line to sign")?.trim()]);
        stdout(start.env("SYNOD_GUARD_APPROVAL", stdout(&mut sign).await?.trim())).await
    }
}

/// Checks the volumes of a committed sample. Each has a checkpoint that is also a snapshot, and later records.
pub async fn sample_volumes_open(up: &Up, expected: &Value) -> Result<()> {
    let script = text(&expected["command"])?;
    let resident = Volume::new(up, "--counter resident")?;
    let packed = Volume::new(up, "--counter packed --bucket ./bucket")?;
    for (name, volume) in [("resident", &resident), ("packed", &packed)] {
        let snapshot = format!("--snapshot {}", text(&expected[name]["snapshot"])?);
        for (state, flags) in [("latest", ""), ("in_snapshot", &snapshot)] {
            let found = volume.in_export(flags, script).await?;
            contains(&found.into(), &expected[name][state])
                .with_context(|| format!("{name}, {state}"))?;
        }
    }
    if let Some(files) = expected.get("format_1") {
        let found = Volume::new(up, "--counter format1")?
            .in_export("", script)
            .await?;
        contains(&found.into(), files).context("the volume of format 1")?;
    }
    if let Some(files) = expected.get("local") {
        local_directory_opens(up, script, files).await?;
    }
    if can_mount("the sample's saved copy and bucket root") {
        let found = resident.after_approval("saved", "", script).await?;
        contains(&found.into(), &expected["saved"]).context("the saved copy")?;
        let found = packed
            .after_approval("mount", "--restore bucket", script)
            .await?;
        // From release 0.5.0 on, whose sample has a local directory, a clean stop makes a checkpoint.
        let state = expected.get("local").map_or("in_snapshot", |_| "latest");
        contains(&found.into(), &expected["packed"][state]).context("the bucket's root")?;
    }
    Ok(())
}

/// The directory opens with `--local`, and converts into a volume.
async fn local_directory_opens(up: &Up, script: &str, files: &Value) -> Result<()> {
    let local = Volume::new(up, "--counter local")?;
    let found = stdout(&mut local.mounted("local", "--local", script)?).await?;
    contains(&found.into(), files).context("the local directory")?;
    if can_mount("the conversion of the sample's local directory") {
        let found = stdout(&mut local.mounted("converted", "--import local", script)?).await?;
        contains(&found.into(), files).context("the converted directory")?;
    }
    Ok(())
}

/// A node finds the backup by its name, authenticates it and builds a log from it.
pub async fn scheduled_backup_verifies(up: &Up, expected: &Value) -> Result<()> {
    eventually(SOON, "the backup is listed", async || {
        let found = up.get(1, "backups").await?;
        ensure!(
            super::list(&found, "recent")?
                .iter()
                .any(|it| contains(it, expected).is_ok()),
            "{found}"
        );
        Ok(())
    })
    .await?;
    let file = format!("backups/{}", text(&expected["name"])?);
    let status = synod(up.dir.path(), &format!("snapshot status {file}")).await?;
    ensure!(status.status.success(), "{status:?}");
    succeeds(up, &format!("snapshot verify {file} --data-dir node1")).await
}

async fn bucket_directory_opens(up: &Up, expected: &Value) -> Result<()> {
    let (term, expected) = (recovery_term(expected), &expected["bucket_directory"]);
    let (counter, bucket) = (text(&expected["counter"])?, text(&expected["bucket"])?);
    let volume = Volume::new(
        up,
        &format!("--counter {counter} --bucket ./{bucket} --accept-recovery {term}"),
    )?;
    for (number, version) in expected["version_in_snapshots"]
        .as_object()
        .context("no snapshots")?
    {
        let found = volume
            .in_export(&format!("--snapshot {number}"), "cat version")
            .await?;
        contains(&found.into(), version).with_context(|| format!("snapshot {number}"))?;
    }
    if can_mount("level4_bucket_directory") {
        let script = format!("{} && echo new >version", text(&expected["command"])?);
        contains(
            &stdout(&mut volume.mounted("mount", "", &script)?)
                .await?
                .into(),
            &expected["output"],
        )?;
        ensure!(volume.in_export("", "cat version").await? == "new\n");
    }
    Ok(())
}

fn archives(test: &str) -> impl Iterator<Item = PathBuf> {
    (ARCHIVES.into_iter()).filter_map(move |it| crate::released(test, it))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn released_data_opens_whole_and_accepts_writes() -> Result<()> {
    for archive in archives("level4_data") {
        let _turn = turn().await;
        let (up, mut expected) = open(&archive).await?;
        if archive.ends_with(LEVEL_6_ARCHIVE) {
            expected = after_cold_start(&up, &expected).await?;
        }
        everything_still_works(&up, &expected).await?;
        bucket_directory_opens(&up, &expected).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn released_backup_restores() -> Result<()> {
    for archive in archives("level4_backup") {
        let _turn = turn().await;
        let (up, expected) = restore_with_new_revisions(&archive).await?;
        everything_still_works(&up, &expected).await?;
        bucket_directory_opens(&up, &expected).await?;
    }
    Ok(())
}

#[tokio::test]
async fn released_receipts_and_signed_read_verify() -> Result<()> {
    for archive in archives("level4_receipts") {
        receipts_and_signed_read_verify(&archive).await?;
    }
    Ok(())
}
