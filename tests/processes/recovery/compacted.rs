//! Recovery after the log has been compacted, when a node that lacks the first entries needs a snapshot.

use super::{SOON, count, log_of};
use crate::support::{World, build, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};
use synod_wire::Token;
use tokio::process::Command;

/// A snapshot after some forty increments, and its leader.
async fn hasty() -> Result<(World, u64)> {
    let world = World::led_with(&["--snapshot-after", "4", "--no-preempt"]).await?;
    let leader = world.leader(SOON).await?;
    Ok((world, leader))
}

/// Counts until no node that runs has any of the entries that there are now, nor the next one; the counter then.
async fn compact(world: &World, leader: u64) -> Result<u64> {
    let applied = world.status(leader).await?["log"]["applied"].as_u64();
    let next = applied.context("applied")? + 1;
    eventually(SOON, "old entries go", async || {
        let value = count(world, leader, 10).await?;
        for node in world.running() {
            let log = &world.status(node.id).await?["log"];
            ensure!(log["begins"].as_u64() > Some(next), "{log}");
        }
        Ok(value)
    })
    .await
}

async fn says(world: &World, id: u64, words: &str) -> Result<()> {
    eventually(SOON, words, async || {
        let log = std::fs::read_to_string(&world.node(id).log)?;
        ensure!(log.contains(words), "node {id} has not said it");
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_snapshot_is_fetched_again() -> Result<()> {
    let _turn = turn().await;
    let (mut world, leader) = hasty().await?;
    let damaged = leader % 3 + 1;
    let value = compact(&world, leader).await?;
    world.kill(damaged)?;
    let file = log_of(&world, damaged).join("snapshot.v3");
    let mut bytes = std::fs::read(&file)?;
    bytes[40] ^= 1;
    std::fs::write(file, bytes)?;
    world.start(damaged)?;
    world.all_count(value, SOON).await?;
    says(&world, damaged, "snapshot.v3: checksum").await?;
    let view = world.chain.view().await?;
    let member = view.member(Token(damaged)).context("a member")?;
    assert_eq!(member.incarnation.0, 2);
    let url = format!("http://127.0.0.1:{}/metrics", world.node(leader).http);
    eventually(SOON, "the leader reports a signed snapshot", async || {
        let metrics = client().get(&url).send().await?.text().await?;
        let mut lines = metrics.lines();
        let index = lines.find_map(|line| line.strip_prefix("synod_snapshot_signed_index "));
        ensure!(index.context("the metric")? != "0");
        Ok(())
    })
    .await
}

/// One other bit in the edge of the tree, under a checksum that fits: as if its memory had failed before it wrote the state down.
fn bend_tree(world: &World, id: u64) -> Result<()> {
    /// Before the name in the first section come the edge, the newest leaf, six short numbers and the salt secret.
    const BEFORE_THE_NAME: usize = 32 + 20 + 32;
    let file = log_of(world, id).join("snapshot.v3");
    let mut bytes = std::fs::read(&file)?;
    let (checksum, text) = bytes.split_at_mut(32);
    let name = text.windows(8).position(|bytes| bytes == b"\x07counter");
    text[name.context("the counter's section")? - BEFORE_THE_NAME] ^= 1;
    checksum.copy_from_slice(&Sha256::digest(text));
    Ok(std::fs::write(file, bytes)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_node_is_reported_stops_and_does_not_count_as_a_replica() -> Result<()> {
    let _turn = turn().await;
    let (mut world, leader) = hasty().await?;
    let (bent, sound) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let value = compact(&world, leader).await?;
    world.kill(bent)?;
    bend_tree(&world, bent)?;
    world.start(bent)?;
    let named = format!("the log of node {bent} differs");
    says(&world, leader, &named).await?;
    says(&world, bent, "has stopped participating").await?;
    let url = format!("http://127.0.0.1:{}", world.node(bent).http);
    let read = client().get(format!("{url}/counter?consistency=local"));
    assert_eq!(read.send().await?.status(), 503);
    let words = ["health", "--without", &sound.to_string(), &url];
    let asked = Command::new(build()).args(words).output().await?;
    let keeps = String::from_utf8_lossy(&asked.stderr).contains("must keep its disk");
    ensure!(keeps && asked.status.code() == Some(1), "{asked:?}");
    // as it says
    world.kill(bent)?;
    std::fs::remove_dir_all(log_of(&world, bent))?;
    world.start(bent)?;
    assert_eq!(count(&world, leader, 1).await?, value + 1);
    world.all_count(value + 1, SOON).await
}
