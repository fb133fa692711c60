//! An increment is acknowledged only after a majority has synced it. A count of syncs could include other files, so the
//! test takes those of the log and compares their times with the times of the request and its response.

use crate::support::{World, eventually, skipped, turn};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const INCREMENTS: usize = 100;
/// What reads a request, what syncs, and what writes an answer.
const TRACED: &str = "trace=read,recvfrom,fsync,fdatasync,write,writev,sendto,sendmsg";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_single_increments_cost_a_hundred_syncs_on_a_majority() -> Result<()> {
    if Command::new("strace").arg("-V").output().is_err() {
        skipped("durable", "strace is not installed");
        return Ok(());
    }
    let _turn = turn().await;
    // whoever is traced is slow, which is no reason to elect
    let patient = ["--heartbeat-timeout", "10", "--no-preempt"];
    let mut world = World::led_with(&patient).await?;
    let leader = world.leader(SOON).await?;
    // With all three alive, any two may be the majority of an increment, and the third may sync several at once.
    // With one dead the other two must each have synced every increment before it was answered.
    let dead = (1..=3).find(|id| *id != leader).context("a follower")?;
    world.kill(dead)?;
    let mut tracers = Vec::new();
    for id in (1..=3).filter(|id| *id != dead) {
        tracers.push((id, Tracer::attach(&world, id).await?));
    }
    for _ in 0..INCREMENTS {
        eventually(SOON, "an increment", async || {
            let (code, body) = world.increment(leader).await?;
            ensure!(code == 200, "{code} {body}");
            Ok(())
        })
        .await?;
    }
    let (mut acknowledged, mut syncs) = (Vec::new(), Vec::new());
    for (id, tracer) in tracers {
        let calls = tracer.calls()?;
        if id == leader {
            acknowledged = answers(&calls)?;
        }
        syncs.push((
            id,
            calls.into_iter().filter(Call::is_sync).collect::<Vec<_>>(),
        ));
    }
    ensure!(acknowledged.len() == INCREMENTS, "{}", acknowledged.len());
    for (id, syncs) in syncs {
        println!(
            "node {id}: {} syncs for {INCREMENTS} increments",
            syncs.len()
        );
        for (number, (read, answered)) in acknowledged.iter().enumerate() {
            let covers = |sync: &Call| sync.begun_us >= *read && sync.ended_us <= *answered;
            ensure!(
                syncs.iter().any(covers),
                "node {id}: increment {number} was read at {read} µs and answered at {answered} µs, and no sync lies between"
            );
        }
    }
    Ok(())
}

/// A process whose calls are written down.
struct Tracer {
    strace: Child,
    /// A file for each of its threads, so that every call has one line.
    dir: PathBuf,
}

impl Tracer {
    async fn attach(world: &World, id: u64) -> Result<Self> {
        let pid = world.pid(id).context("running")?;
        let dir = world.dir.path().join(format!("strace{id}"));
        std::fs::create_dir(&dir)?;
        let strace = Command::new("strace")
            .args([
                "-ff",
                "-ttt",
                "-T",
                // files by their names
                "-y",
                "-e",
                TRACED,
                "-p",
                &pid.to_string(),
                "-o",
            ])
            .arg(dir.join("thread"))
            .stderr(std::process::Stdio::null())
            .spawn()?;
        eventually(SOON, "strace is attached to every thread", async || {
            ensure!(traced(pid)?, "node {id} has an untraced thread");
            Ok(())
        })
        .await?;
        Ok(Self { strace, dir })
    }

    /// In the order in which they began.
    fn calls(mut self) -> Result<Vec<Call>> {
        kill_process(Pid::from_child(&self.strace), Signal::INT)?;
        self.strace.wait()?;
        let mut calls = Vec::new();
        for thread in std::fs::read_dir(&self.dir)? {
            calls.extend(calls_of(&thread?.path())?);
        }
        calls.sort_by_key(|call| call.begun_us);
        Ok(calls)
    }
}

/// A thread waits for strace before and after each call, so these times enclose it, and whatever follows from it comes later.
struct Call {
    begun_us: u64,
    ended_us: u64,
    /// `sendto(12<socket:[7]>, "HTTP/1.1 200 OK\r\n"…`
    text: String,
}

impl Call {
    /// `1797825657.158547 fdatasync(6</…/log/segment.00000002>) = 0 <0.003445>`; none: a signal, or a call that strace did not see from its beginning to its end.
    fn read(line: &str) -> Option<Self> {
        let micros = |seconds: &str| seconds.replace('.', "").parse::<u64>().ok();
        let (begun, rest) = line.split_once(' ')?;
        let (text, took) = rest.strip_suffix('>')?.rsplit_once(" <")?;
        let begun_us = micros(begun)?;
        Some(Self {
            begun_us,
            ended_us: begun_us + micros(took)?,
            text: text.to_owned(),
        })
    }

    /// Of the log: other files are synced, too.
    fn is_sync(&self) -> bool {
        let syncs = self.text.starts_with("fsync(") || self.text.starts_with("fdatasync(");
        syncs && self.text.contains("/log/segment.") && self.text.ends_with("= 0")
    }

    fn file(&self) -> Option<&str> {
        let (_, arguments) = self.text.split_once('(')?;
        arguments.split(',').next()
    }
}

fn calls_of(thread: &Path) -> Result<Vec<Call>> {
    let text = std::fs::read_to_string(thread)?;
    Ok(text.lines().filter_map(Call::read).collect())
}

/// When each increment had been read, and when its answer began to leave on the same connection.
fn answers(calls: &[Call]) -> Result<Vec<(u64, u64)>> {
    let mut found = Vec::new();
    for (place, asked) in calls.iter().enumerate() {
        let reads = asked.text.starts_with("read(") || asked.text.starts_with("recvfrom(");
        if !reads || !asked.text.contains("\"POST /increment") {
            continue;
        }
        let answers =
            |call: &&Call| call.text.contains("\"HTTP/1.1 ") && call.file() == asked.file();
        let answer = calls[place..].iter().find(answers);
        let answer = answer.with_context(|| format!("no answer to {}", asked.text))?;
        // who was refused asked again
        if answer.text.contains("\"HTTP/1.1 200") {
            found.push((asked.ended_us, answer.begun_us));
        }
    }
    Ok(found)
}

fn traced(pid: u32) -> Result<bool> {
    for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let status = std::fs::read_to_string(task?.path().join("status")).unwrap_or_default();
        if status
            .lines()
            .any(|line| line.split_whitespace().collect::<Vec<_>>() == ["TracerPid:", "0"])
        {
            return Ok(false);
        }
    }
    Ok(true)
}
