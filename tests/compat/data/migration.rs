//! The data directory of each release migrates to the latest feature level, even if every node is killed on the way.
//! strace kills each node at a given call that changes its disk.

use super::{NODES, SOON, all_show, holds_and_accepts_writes, open, turn};
use crate::support::up::Up;
use crate::support::{client, eventually, skipped};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use synod_log::FeatureLevel;

const CALLS: [&str; 7] = [
    "pwritev",
    "pwrite64",
    "fdatasync",
    "fsync",
    "ftruncate",
    "rename",
    "unlink",
];
const CALLS_MAX: u32 = 200;

/// strace counts each thread's calls separately.
async fn kill_at(pid: u32, call: &str, count: u32) -> Result<Child> {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-p", &pid.to_string(), &format!("--trace={call}")]);
    strace.arg(format!("--inject={call}:signal=KILL:when={count}"));
    let mut strace = strace.stderr(Stdio::null()).spawn()?;
    eventually(SOON, "strace is attached", async || {
        // It can kill the node and exit before this check sees it attached.
        if strace.try_wait()?.is_some_and(|it| it.success()) {
            return Ok(());
        }
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let status = std::fs::read_to_string(thread?.path().join("status"))?;
            ensure!(!status.contains("TracerPid:\t0\n"));
        }
        Ok(())
    })
    .await?;
    Ok(strace)
}

fn log_dir(up: &Up, node: u16) -> PathBuf {
    up.dir.path().join(format!("node{node}/log"))
}

/// Asks for the latest level, and says whether every node has migrated its files. Segments appear long before the
/// migration ends, so the old databases must have been replaced too.
async fn migrate(up: &Up, old_databases: &[File]) -> bool {
    let request = client().post(up.url(1, "upgrade"));
    // The request fails if a node dies meanwhile.
    let _ = request
        .json(&json!({ "level": FeatureLevel::LATEST }))
        .send()
        .await;
    (1..=NODES).zip(old_databases).all(|(node, old)| {
        let log = log_dir(up, node);
        let files = std::fs::read_dir(&log).into_iter().flatten().flatten();
        let mut names = files.map(|it| it.file_name().to_string_lossy().into_owned());
        names.any(|it| it.starts_with("segment."))
            && old.metadata().is_ok_and(|it| it.nlink() == 0)
            && log.join("snapshot.v3").exists()
            && !log.join("snapshot").exists()
    })
}

/// Returns whether a node was killed before the migration ended.
async fn survives(archive: &Path, call: &str, count: u32) -> Result<bool> {
    let (mut up, expected) = open(archive).await?;
    all_show(&up, &expected).await?;
    let databases = (1..=NODES).map(|node| File::open(log_dir(&up, node).join("log.redb")));
    let databases = databases.collect::<Result<Vec<_>, _>>()?;
    let (nodes, mut tracers) = (up.children(), Vec::new());
    for pid in &nodes {
        tracers.push(kill_at(*pid, call, count).await?);
    }
    let was_killed = eventually(SOON, "a node dies, or the migration ends", async || {
        let has_ended = migrate(&up, &databases).await;
        let was_killed = tracers
            .iter_mut()
            .any(|it| matches!(it.try_wait(), Ok(Some(_))));
        ensure!(was_killed || has_ended);
        Ok(was_killed)
    });
    let was_killed = was_killed.await.with_context(|| up.out())?;
    for pid in up.children() {
        // It may have died just now.
        let _ = kill_process(Pid::from_raw(pid.try_into()?).context("pid")?, Signal::KILL);
    }
    up.child.kill()?;
    up.child.wait()?;
    for mut tracer in tracers {
        tracer.wait()?;
    }

    up.again(NODES)?;
    up.ready().await?;
    all_show(&up, &expected).await?;
    let migrated = async || {
        migrate(&up, &databases)
            .await
            .then_some(())
            .context("not yet")
    };
    let migrated = eventually(SOON, "the migration ends", migrated).await;
    migrated.with_context(|| up.out())?;
    holds_and_accepts_writes(&up, expected).await?;
    Ok(was_killed)
}

/// The nodes die as they rename their first new file. `.ci/full upgrade` sets `SYNOD_EVERY_CALL`, which takes minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_data_migrates_after_a_kill() -> Result<()> {
    migrates_after_kills("data-9bb57b5.tar.gz").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/full soak"]
async fn released_data_migrates_after_a_kill_at_level_2() -> Result<()> {
    migrates_after_kills("data-47a92c3.tar.gz").await
}

async fn migrates_after_kills(archive: &str) -> Result<()> {
    let Some(archive) = crate::released("migration", archive) else {
        return Ok(());
    };
    let has_strace = Command::new("strace").arg("-V").output().is_ok();
    if !has_strace || !rustix::process::geteuid().is_root() {
        skipped("migration", "strace, and root to attach it");
        return Ok(());
    }
    let _turn = turn().await;
    if std::env::var_os("SYNOD_EVERY_CALL").is_none() {
        ensure!(survives(&archive, "rename", 1).await?, "no node was killed");
        return Ok(());
    }
    for call in CALLS {
        let mut count = 1;
        while (survives(&archive, call, count).await).with_context(|| format!("{call} {count}"))? {
            count += 1;
            ensure!(count <= CALLS_MAX, "the migration does not end");
        }
        writeln!(std::io::stderr(), "{call}: survived {} kills", count - 1)?;
    }
    Ok(())
}
