//! The first start on each release's data converts it, even if the nodes are killed on the way or a voter is dead.
//! strace kills a node at a given call that changes its log.

use super::{
    NODES, SOON, contains, holds_and_accepts_writes, start, start_through, state, turn, unpack,
};
use crate::support::up::Up;
use crate::support::{build, eventually};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::io::Write as _;
use std::ops::RangeInclusive;
use std::process::Command;
use synod_log::FeatureLevel;

const CALLS: [&str; 7] = [
    "rename",
    "unlink",
    "fsync",
    "fdatasync",
    "ftruncate",
    "pwritev",
    "pwrite64",
];
const CALLS_MAX: u32 = 200;
/// strace counts each thread's calls separately, so the start's calls would hide those of the later snapshot.
const FILES: [&[&str]; 2] = [LOG, SNAPSHOTS];
/// The empty name is the directory.
const LOG: &[&str] = &[
    "",
    "log.redb",
    "log.redb.new",
    "segment.00000001",
    "segment.00000002",
];
const SNAPSHOTS: &[&str] = &[
    "snapshot",
    "snapshot.new",
    "snapshot.v3",
    "leaves",
    "archive",
];
/// strace's output, in the cluster's directory.
const TRACE: &str = "trace";

/// Signals each of the nodes when it makes the call on these files of its log for the `count`th time.
struct Kill {
    nodes: RangeInclusive<u16>,
    files: &'static [&'static str],
    call: &'static str,
    count: u32,
    signal: &'static str,
}

impl Kill {
    /// Starts a cluster on the sample of a release, and returns it with the contents of expected.json.
    fn start(&self, version: &str) -> Result<(Up, Value)> {
        let (dir, expected) = unpack(&crate::recorded(&format!("samples/{version}.tar.gz")))?;
        let (mut strace, call, count) = (Command::new("strace"), self.call, self.count);
        // With `-D`, the started process is `synod up` itself.
        strace.args(["-D", "-f", "-o"]).arg(dir.path().join(TRACE));
        for node in self.nodes.clone() {
            for file in self.files {
                let path = format!("{}/node{node}/log/{file}", dir.path().display());
                strace.args(["-P", path.trim_end_matches('/')]);
            }
        }
        strace.arg(format!("--trace={call}"));
        strace
            .arg(format!(
                "--inject={call}:signal={}:when={count}",
                self.signal
            ))
            .arg(build());
        Ok((start_through(strace, dir, &expected)?, expected))
    }
}

fn is_traced(up: &Up, event: &str) -> bool {
    let trace = std::fs::read_to_string(up.dir.path().join(TRACE));
    trace.is_ok_and(|it| it.contains(event))
}

/// Fails until the node has reached the required level, and has a snapshot only in today's format.
async fn is_converted(up: &Up, node: u16) -> Result<()> {
    let status = up.status(node).await?;
    ensure!(
        status["feature_level"].as_u64() >= Some(FeatureLevel::REQUIRED.get().into()),
        "{status}"
    );
    let log = up.dir.path().join(format!("node{node}/log"));
    ensure!(
        !log.join("snapshot").exists(),
        "the old snapshot is still there"
    );
    ensure!(log.join("snapshot.v3").exists(), "no new snapshot yet");
    Ok(())
}

async fn all_are_converted(up: &Up) -> Result<()> {
    for node in 1..=NODES {
        is_converted(up, node).await?;
    }
    Ok(())
}

/// Kills what still runs, starts all nodes again, and checks their data.
async fn restarts_whole(mut up: Up, expected: Value) -> Result<()> {
    let nodes = up.children();
    up.child.kill()?;
    up.child.wait()?;
    for pid in nodes {
        // It may have died just now.
        let _ = kill_process(Pid::from_raw(pid.try_into()?).context("pid")?, Signal::KILL);
    }
    let dir = std::mem::replace(&mut up.dir, tempfile::tempdir()?);
    drop(up);
    let mut up = start(dir, &expected)?;
    up.ready().await?;
    let converted = eventually(SOON, "the data is converted", async || {
        all_are_converted(&up).await
    });
    converted.await.with_context(|| up.out())?;
    for pair in expected["keys"].as_array().into_iter().flatten() {
        let key = json!({ "key": pair["key"] });
        contains(
            &up.post(3, "v3/kv/range", "read", &key).await?["kvs"][0],
            pair,
        )?;
    }
    holds_and_accepts_writes(&up, expected).await
}

/// Returns whether a node was killed before the conversion ended.
async fn survives(
    version: &str,
    files: &'static [&'static str],
    call: &'static str,
    count: u32,
) -> Result<bool> {
    let (nodes, signal) = (1..=NODES, "KILL");
    let (up, expected) = Kill {
        nodes,
        files,
        call,
        count,
        signal,
    }
    .start(version)?;
    let ended = eventually(
        SOON,
        "a node dies, or the conversion ends",
        async || match is_traced(&up, "killed by SIGKILL") {
            true => Ok(true),
            false => all_are_converted(&up).await.map(|()| false),
        },
    );
    let was_killed = ended.await.with_context(|| up.out())?;
    let restarted = restarts_whole(up, expected).await;
    restarted.with_context(|| format!("{version}: {call} {count} on {files:?}"))?;
    Ok(was_killed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release upgrade"]
async fn each_sample_is_converted_after_a_kill_at_any_step() -> Result<()> {
    let _turn = turn().await;
    for call in CALLS {
        for (version, _) in crate::releases() {
            for files in FILES {
                let mut count = 1;
                while survives(version, files, call, count).await? {
                    count += 1;
                    ensure!(count <= CALLS_MAX, "the conversion does not end");
                }
                writeln!(
                    std::io::stderr(),
                    "{version}, {call}: survived {} kills",
                    count - 1
                )?;
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release upgrade"]
async fn each_sample_is_served_while_a_voter_is_dead() -> Result<()> {
    let _turn = turn().await;
    for (version, _) in crate::releases() {
        // The node freezes before it has opened its log. `synod up` would end if it exited.
        let (nodes, files, call, count, signal) = (NODES..=NODES, LOG, "pwrite64", 1, "STOP");
        let (up, expected) = Kill {
            nodes,
            files,
            call,
            count,
            signal,
        }
        .start(version)?;
        let served = eventually(2 * SOON, "two nodes serve the data", async || {
            ensure!(is_traced(&up, "stopped by SIGSTOP"), "the voter runs");
            for node in 1..NODES {
                is_converted(&up, node).await?;
                let found = state(&up, node).await?;
                for field in ["counter", "balances_wh", "trades", "operations"] {
                    contains(&found[field], &expected[field]).context(field)?;
                }
            }
            Ok(())
        });
        served
            .await
            .with_context(|| format!("{version}: {}", up.out()))?;
        restarts_whole(up, expected).await.context(version)?;
    }
    Ok(())
}
