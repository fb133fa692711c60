//! Slow links, distant members, clock steps and mismatched timing.

use crate::network::partitions::count;
use crate::support::class::Class;
use crate::support::lan::Lan;
use crate::support::{SYNOD, World, eventually, turn, turn_alone};
use anyhow::{Result, ensure};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_a_long_heartbeat_interval_is_named_in_one_warning() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    let slow = ["--heartbeat-interval", "0.5", "--heartbeat-timeout", "2"];
    world.nodes[0].args.extend(slow.map(str::to_owned));
    world.run().await?;
    let warnings = |id| -> Result<Vec<String>> {
        let log = std::fs::read_to_string(&world.node(id).log)?;
        let lines = log.lines().filter(|line| line.contains("timing mismatch"));
        Ok(lines.map(str::to_owned).collect())
    };
    eventually(Duration::from_secs(30), "both peers warn", async || {
        let found = [warnings(2)?, warnings(3)?].concat();
        ensure!(found.len() == 2, "{found:?}");
        for line in &found {
            let parts = [
                "node 1 ",
                "0.40 s",
                "--heartbeat-interval",
                "--heartbeat-timeout",
            ];
            ensure!(parts.iter().all(|part| line.contains(part)), "{line}");
        }
        Ok(())
    })
    .await?;
    ensure!(warnings(1)?.is_empty(), "{}", world.logs());
    Ok(())
}

/// The limit is on the leader's interface, so its heartbeats to every node queue behind the snapshot.
#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn a_snapshot_crosses_one_megabit_without_a_false_failure() -> Result<()> {
    let _turn = turn_alone().await;
    let Some(lan) = Lan::new(5)? else {
        return Ok(());
    };
    let mut class = Class::start(lan)?;
    let options = ["--no-preempt".to_owned()];
    for node in 2..=4 {
        class.join(node, &options)?;
    }
    let leader = class.led().await?;
    let (host, url) = (
        u8::try_from(leader)?,
        format!("http://127.0.0.1:808{leader}"),
    );
    let bench = [
        SYNOD,
        "bench",
        "counter",
        "--url",
        &url,
        "--seconds",
        "2",
        "--clients",
        "16",
    ];
    eventually(Duration::from_secs(240), "a large state", async || {
        class.lan.run(host, &bench)?;
        ensure!(count(&class, leader).await? > 10_000);
        Ok(())
    })
    .await?;
    let log = |class: &Class, node| {
        std::fs::read_to_string(class.dir.path().join(format!("node{node}/node.log")))
    };
    let failures = |class: &Class| -> Result<usize> {
        let failed = format!("Node {leader} FAILED");
        Ok(log(class, 2)?.matches(&failed).count() + log(class, 3)?.matches(&failed).count())
    };
    let term = class.get(leader, "/status").await?["log_term"].clone();
    let before = failures(&class)?;
    let limit = "tc qdisc replace dev eth0 root tbf rate 1mbit burst 4k latency 2s";
    class.lan.run(host, &limit.split(' ').collect::<Vec<_>>())?;

    class.join(5, &options)?;
    eventually(Duration::from_secs(60), "node 5 is a voter", async || {
        class.led().await
    })
    .await?;
    let snapshot = std::fs::metadata(class.dir.path().join("node5/log/snapshot.v3"))?;
    ensure!(snapshot.len() > 250_000, "only {} bytes", snapshot.len());
    ensure!(log(&class, 5)?.matches("installing a snapshot").count() == 1);
    ensure!(failures(&class)? == before, "{}", class.logs());
    ensure!(class.get(leader, "/status").await?["log_term"] == term);
    Ok(())
}
