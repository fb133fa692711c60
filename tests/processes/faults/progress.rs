//! Leaders that cannot make progress, and what the status reports about them.

use super::SOON;
use crate::faults::load::{Load, check_agreement};
use crate::support::volume::{Volume, may_mount};
use crate::support::web::Receiver;
use crate::support::{World, client, eventually, turn, turn_alone};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use synod_chain::Wallet;
use synod_devchain::DEV_KEYS;
use synod_wire::Token;

/// Running nodes that post their alerts to the receiver.
async fn with_webhook(nodes: u64, options: &[&str]) -> Result<(World, Receiver)> {
    let mut world = World::new(nodes).await?;
    let receiver = Receiver::start(world.dir.path()).await?;
    for node in &mut world.nodes {
        node.args.extend(receiver.options());
        node.args.extend(options.iter().map(|word| (*word).into()));
    }
    world.run().await?;
    Ok((world, receiver))
}

/// Whether the node takes writes according to its metric, and whether `/readyz` is 200.
async fn metric_and_readiness(world: &World, id: u64) -> Result<(bool, bool)> {
    let get = |path| {
        let url = format!("http://127.0.0.1:{}{path}", world.node(id).http);
        client().get(url).send()
    };
    let metrics = get("/metrics").await?.text().await?;
    let mut lines = metrics.lines();
    let metric = lines.find_map(|line| line.strip_prefix("synod_takes_writes "));
    let ready = get("/readyz").await?.status();
    ensure!(ready == 200 || ready == 503, "/readyz: {ready}");
    Ok((metric.context("synod_takes_writes")? == "1", ready == 200))
}

/// Waits until `/status`, `/readyz` and the metric all report a stall, and `summary` and `missing` contain the words.
async fn reports_stall(world: &World, id: u64, words: &[&str]) -> Result<()> {
    eventually(SOON, &format!("node {id} reports the stall"), async || {
        let status = world.status(id).await?;
        let stalled = status["takes_writes"] == false && status["phase"] != "serving";
        ensure!(stalled, "{status}");
        for text in [&status["summary"], &status["missing"]].map(ToString::to_string) {
            ensure!(words.iter().all(|word| text.contains(word)), "{text}");
        }
        let reported = metric_and_readiness(world, id).await?;
        ensure!(reported == (false, false), "{reported:?}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

/// Waits until `/status`, `/readyz` and the metric all report that the leader takes writes.
async fn reports_progress(world: &World) -> Result<()> {
    let leader = world.leader(SOON).await?;
    eventually(SOON, "the leader reports progress", async || {
        let status = world.status(leader).await?;
        let serving = status["takes_writes"] == true && status["phase"] == "serving";
        ensure!(serving, "{status}");
        let reported = metric_and_readiness(world, leader).await?;
        ensure!(reported == (true, true), "{reported:?}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

async fn deactivate(world: &World, id: u64) -> Result<()> {
    let owner = Wallet::from_secret(&DEV_KEYS[id as usize - 1])?;
    world.chain.deactivate(&owner, Token(id)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn a_leader_with_a_hung_disk_is_replaced() -> Result<()> {
    if !may_mount("hung disk") {
        return Ok(());
    }
    let _turn = turn_alone().await;
    let mut world = World::new(3).await?;
    let mut volumes = Vec::new();
    for node in &mut world.nodes {
        let home = world.dir.path().join(format!("node{}", node.id));
        volumes.push(Volume::on_loop_device(&home, 64)?);
        node.args.push("--no-preempt".to_owned());
    }
    world.run().await?;
    let load = Load::start(&world, 0);
    let acknowledges_after = async |moment| {
        let write = async || load.first_after(moment).context("none yet");
        let acknowledged = eventually(SOON, "a write is acknowledged", write).await;
        acknowledged.with_context(|| world.logs())
    };
    // The followers' disks keep committing until entry 8,192, where the leader's apply loop has to write too.
    eventually(Duration::from_secs(240), "the log grows", async || {
        let committed = world.status(1).await?["log"]["committed"].as_u64();
        ensure!(committed >= Some(7_800), "{committed:?}");
        Ok(())
    })
    .await?;

    let leader = world.leader(SOON).await?;
    let frozen = volumes[leader as usize - 1].freeze()?;
    eventually(SOON, "another node leads", async || {
        let now = world.chain.view().await?.leader;
        ensure!(now.is_some_and(|now| now.0 != leader), "{now:?}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;
    acknowledges_after(Instant::now()).await?;
    reports_stall(&world, leader, &["disk"]).await?;

    drop(frozen);
    world.all_speak(SOON).await?;
    check_agreement(&world, &load.end().await?).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_only_follower_needs_a_snapshot_reports_the_stall() -> Result<()> {
    let _turn = turn().await;
    let options = ["--snapshot-after=4", "--no-preempt"];
    let (mut world, receiver) = with_webhook(3, &options).await?;
    let leader = world.leader(SOON).await?;
    let (behind, dead) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    world.kill(behind)?;
    let applied = world.status(leader).await?["log"]["applied"].as_u64();
    let needed = applied.context("applied")? + 1;
    let value = eventually(SOON, "the leader compacts its log", async || {
        let value = world.add(leader).await?;
        let log = &world.status(leader).await?["log"];
        ensure!(log["begins"].as_u64() > Some(needed), "{log}");
        Ok(value)
    })
    .await?;
    // The dead member's signature of the snapshot would prevent the stall, but it ends with that member's session.
    let incarnation = world.status(dead).await?["incarnation"].as_u64();
    world.kill(dead)?;
    std::fs::remove_dir_all(crate::recovery::log_of(&world, dead))?;
    world.start(dead)?;
    eventually(SOON, "the member has a new session", async || {
        ensure!(world.status(dead).await?["incarnation"].as_u64() > incarnation);
        Ok(())
    })
    .await?;
    world.kill(dead)?;
    world.start(behind)?;

    // The follower acknowledges heartbeats, so the leader has a quorum of them and still cannot commit.
    let names = [behind, dead].map(|id| format!("node {id}"));
    reports_stall(&world, leader, &[&names[0], &names[1]]).await?;
    receiver.hears(&world, leader, "writes_stalled").await?;
    reports_stall(&world, leader, &[&names[0], &names[1]]).await?;
    eventually(SOON, "the log names the remedy", async || {
        let log = std::fs::read_to_string(&world.node(leader).log)?;
        ensure!(log.contains("synod contract deactivate"));
        Ok(())
    })
    .await?;

    deactivate(&world, dead).await?;
    assert_eq!(world.add(leader).await?, value + 1);
    reports_progress(&world).await?;
    receiver.hears(&world, leader, "writes_resumed").await?;
    Ok(())
}
