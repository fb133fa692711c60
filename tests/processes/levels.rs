//! A cluster of old nodes is upgraded one node at a time, and then raises its feature level.

use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(60);
pub const OLD: &str = "--max-feature-level=5";

/// Asks for level 6 until the response has this status and text.
pub async fn raise(world: &World, id: u64, status: u16, text: &str) -> Result<()> {
    let url = format!("http://127.0.0.1:{}/upgrade", world.node(id).http);
    eventually(WITHIN, text, async || {
        let request = client().post(&url).json(&json!({ "level": 6 }));
        let response = request.send().await?;
        let (found, body) = (response.status(), response.text().await?);
        ensure!(found == status && body.contains(text), "{found} {body}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

/// Restarts a node without the limit, and waits until all members have caught up.
pub async fn upgrade(world: &mut World, id: u64) -> Result<Value> {
    world.stop(id, WITHIN).await?;
    world.nodes[id as usize - 1].args.retain(|arg| arg != OLD);
    world.start(id)?;
    eventually(WITHIN, "all have caught up", async || {
        let status = world.get(id, "/upgrade").await?;
        let members = status["members"].as_array().context("no members")?;
        let is_ready = |m: &&Value| m["caught_up"] == true && m["version"].is_string();
        ensure!(members.iter().filter(is_ready).count() == 3, "{status}");
        Ok(status)
    })
    .await
    .with_context(|| world.logs())
}

/// Starts a node with the limit, and waits until it has exited with an error that names the level.
async fn old_node_stops(world: &mut World, id: u64) -> Result<()> {
    let log = world.node(id).log.clone();
    let before = std::fs::read_to_string(&log)?.len();
    world.start(id)?;
    let ended = async || world.ended(id)?.context("it is still running");
    let exit = eventually(WITHIN, "the old node stops", ended).await?;
    let reported = std::fs::read_to_string(&log)?.split_off(before);
    ensure!(exit.code() == Some(1), "{exit}: {reported}");
    ensure!(
        reported.contains("supports only feature level 5"),
        "{reported}"
    );
    world.kill(id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_level_rises_after_the_last_voter_is_upgraded_and_an_old_node_then_stops() -> Result<()>
{
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    // Every quorum of founders has an old node.
    for node in &mut world.nodes[..2] {
        node.args.push(OLD.to_owned());
    }
    world.run().await?;
    assert_eq!(world.add(2).await?, 1);
    upgrade(&mut world, 2).await?;
    assert_eq!(world.status(2).await?["feature_level"], 5);
    raise(&world, 2, 409, "node 1 supports only feature level 5").await?;

    let status = upgrade(&mut world, 1).await?;
    assert_eq!(
        (&status["feature_level"], &status["supported_level"]),
        (&json!(5), &json!(synod_log::FeatureLevel::LATEST))
    );
    raise(&world, 1, 200, "feature level 6").await?;
    assert_eq!(world.add(1).await?, 2);
    world.all_count(2, WITHIN).await?;
    assert_eq!(world.status(1).await?["feature_level"], 6);

    // First it finds the level on its disk, and then, without a log, gets it from the leader.
    world.stop(1, WITHIN).await?;
    world.nodes[0].args.push(OLD.to_owned());
    old_node_stops(&mut world, 1).await?;
    std::fs::remove_dir_all(crate::recovery::log_of(&world, 1))?;
    old_node_stops(&mut world, 1).await?;
    assert_eq!(world.add(2).await?, 3);
    Ok(())
}
