//! A node that has lost its disk catches up from members that have compacted their logs. Memory, disk space and times are
//! only measured. `SYNOD_LONG` sets the number of entries. The default is a thousand, with more frequent snapshots.

use crate::faults::load::SOON;
use crate::support::{World, build, eventually, turn_alone};
use crate::trades::settlement::{post, show_the_same};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::process::Command;

/// Of the node that takes most: all of it, and what of that is its own. The rest are pages of the program's file, which all nodes of a machine share.
fn resident_kb(world: &World) -> Result<[u64; 2]> {
    let mut most: [u64; 2] = [0, 0];
    for id in 1..=3 {
        let pid = world.pid(id).context("it runs")?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let kb = |name: &'static str| -> Result<u64> {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            let number = line.and_then(|line| line.split_whitespace().next());
            Ok(number.context(name)?.parse()?)
        };
        // the whole decides: arrays are compared from their first number on
        most = most.max([kb("VmRSS:")?, kb("RssAnon:")?]);
    }
    Ok(most)
}

fn bytes_in(dir: &Path) -> Result<u64> {
    let mut sum = 0;
    for file in std::fs::read_dir(dir)? {
        // it may go while we look
        sum += file?.metadata().map_or(0, |file| file.len());
    }
    Ok(sum)
}

/// Increments that wait share an entry: with one client each has its own.
const CLIENTS: &str = "1";

/// How long the log gets.
struct Length {
    entries: u64,
    /// It is long enough after this, whatever it has.
    within: Duration,
    /// Of one load.
    seconds: &'static str,
    /// Between two snapshots.
    kilobytes: &'static str,
}

impl Length {
    /// `SYNOD_LONG`: entries; `SYNOD_LONG_S`: seconds at the most.
    fn asked_for() -> Self {
        let number = |name: &str| std::env::var(name).map(|n| n.parse::<u64>().expect("a number"));
        let within = Duration::from_secs(number("SYNOD_LONG_S").unwrap_or(600));
        let (entries, seconds, kilobytes) = match number("SYNOD_LONG") {
            Ok(entries) => (entries, "20", "1024"),
            Err(_) => (1_000, "2", "16"),
        };
        Self {
            entries,
            within,
            seconds,
            kilobytes,
        }
    }
}

/// Asks the leader for increments until the log is long enough; the counter then.
async fn write(world: &World, length: &Length) -> Result<u64> {
    let started = Instant::now();
    loop {
        let leader = world.leader(SOON).await?;
        let entries = world.status(leader).await?["log"]["applied"].as_u64();
        if entries.context("applied")? >= length.entries || started.elapsed() >= length.within {
            let value = world.get(leader, "/counter").await?["value"].as_u64();
            return value.context("value");
        }
        let url = format!("http://127.0.0.1:{}", world.node(leader).http);
        let words = ["bench", "counter", "--json", "--seconds", length.seconds];
        let mut bench = Command::new(build());
        bench
            .args(words)
            .args(["--clients", CLIENTS, "--url", &url]);
        let run = bench.output().await?;
        let reported = String::from_utf8_lossy(&run.stderr).into_owned();
        let told: Value = serde_json::from_slice(&run.stdout).context(reported)?;
        ensure!(told["answers"].as_u64() > Some(0), "{told}");
    }
}

/// Each sells a little to the next one, ten times: a part of every state that is written down from here on.
async fn trade_in_turns(world: &World) -> Result<()> {
    for at in 1..=3 {
        let wish = json!({"type": "sell", "with": at % 3 + 1, "amount_wh": at});
        let (status, answer) = post(world.node(at).http, &json!(vec![wish; 10])).await?;
        ensure!(answer["success"] == true, "{status} {answer}");
    }
    Ok(())
}

/// What was traded before the snapshot is there as if it had never been away: history, balances, and the clock as each of the others has it. And it trades.
async fn trades_as_before(world: &World, back: u64) -> Result<()> {
    world.all_speak(SOON).await?;
    for other in (1..=3).filter(|id| *id != back) {
        let what = format!("node {back} has what node {other} has");
        let same = eventually(SOON, &what, async || {
            show_the_same(world, other, back).await
        });
        same.await.with_context(|| world.logs())?;
    }
    let page = world.get(back, "/trades").await?;
    let last = page["trades"][29]["index"].as_u64();
    ensure!(page["total_trades"] == 30 && last.is_some(), "{page}");
    let log = world.status(back).await?["log"].clone();
    ensure!(log["begins"].as_u64() > last, "it had the entries: {log}");
    trade_in_turns(world).await
}

/// It has nothing, and starts: seconds until most members vouch for a snapshot, and from there until a fresh read has everything.
async fn comes_back(world: &mut World, lost: u64, value: u64) -> Result<[f64; 2]> {
    let started = Instant::now();
    world.start(lost)?;
    let offered = eventually(SOON, "most members vouch for a snapshot", async || {
        let log = std::fs::read_to_string(&world.node(lost).log)?;
        let reported = log.contains("installing a snapshot");
        ensure!(reported, "not sent yet");
        Ok(Instant::now())
    })
    .await
    .with_context(|| world.logs())?;
    let there = eventually(SOON, "it answers from it", async || {
        let read = world.get(lost, "/counter?consistency=linearizable").await?;
        // what nobody knew the end of when the clients went may have been added since
        ensure!(read["value"].as_u64() >= Some(value), "{read}");
        Ok(Instant::now())
    })
    .await
    .with_context(|| world.logs())?;
    Ok([offered - started, there - offered].map(|took| took.as_secs_f64()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn a_node_that_lost_its_disk_catches_up_from_compacted_logs() -> Result<()> {
    let _turn = turn_alone().await;
    let length = Length::asked_for();
    let rate = ["--http-rate", "1000000", "--no-preempt"];
    let options = [&rate[..], &["--snapshot-after", length.kilobytes]].concat();
    let mut world = World::led_with(&options).await?;
    let leader = world.leader(SOON).await?;
    let [before, own_before] = resident_kb(&world)?;
    trade_in_turns(&world).await?;
    let value = write(&world, &length).await?;
    let lost = (1..=3).find(|id| *id != leader).context("a follower")?;
    let [after, own_after] = resident_kb(&world)?;
    let log = world.status(leader).await?;
    for id in 1..=3 {
        eventually(SOON, "old entries go", async || {
            let log = &world.status(id).await?["log"];
            ensure!(log["begins"].as_u64() > Some(1), "node {id}: {log}");
            Ok(())
        })
        .await?;
    }
    let dir = world.dir.path().join(format!("node{lost}/log"));
    let leaves = std::fs::metadata(dir.join("leaves"))?.len();
    let kept = bytes_in(&dir)?.saturating_sub(leaves);
    world.kill(lost)?;
    std::fs::remove_dir_all(&dir)?;
    // a long log is written where a sync costs nothing; whoever comes back writes to this disk
    if let Ok(disk) = std::env::var("SYNOD_LONG_DISK") {
        std::os::unix::fs::symlink(disk, &dir)?;
    }
    let [offered, served] = comes_back(&mut world, lost, value).await?;
    let told = json!({
        "increments": value, "entries": log["log"]["applied"], "begins": log["log"]["begins"],
        "resident_kb": [before, after], "own_kb": [own_before, own_after],
        "disk_bytes": kept, "leaves_bytes": leaves,
        "offered_s": offered, "served_s": served,
    });
    eprintln!("long figures {told}");
    trades_as_before(&world, lost).await
}
