//! Without the chain the leader keeps working, but no successor can be elected.

use crate::lifecycle::{PATIENT, count};
use crate::support::{World, eventually, turn};
use anyhow::{Result, ensure};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_successor_is_elected_without_the_chain() -> Result<()> {
    let _turn = turn().await;
    // without the chain nobody could follow a leader that a stall has cost its office
    let mut world = World::led_with(&PATIENT).await?;
    let leader = world.leader(SOON).await?;
    count(&world, leader, 2).await?;
    let term = world.chain.view().await?.term;
    world.rpc.switch(false);
    eventually(SOON, "the leader notices and serves on", async || {
        let status = world.status(leader).await?;
        ensure!(
            status["chain"]["reachable"] == false,
            "chain: {}",
            status["chain"]
        );
        Ok(())
    })
    .await?;
    count(&world, leader, 1).await?;
    world.kill(leader)?;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    eventually(SOON, "the others try to elect", async || {
        for id in &others {
            ensure!(
                std::fs::read_to_string(&world.node(*id).log)?.contains("LEADER FAILED"),
                "node {id}"
            );
        }
        Ok(())
    })
    .await?;
    // back from its disk while nobody can say whether that is the newest one: it answers no reads
    world.start(leader)?;
    eventually(SOON, "the restarted node answers at all", async || {
        world.status(leader).await.map(drop)
    })
    .await?;
    for path in ["/counter", "/log"] {
        let answer = world.get(leader, path).await?;
        assert_eq!(answer["status"], 503, "{path}: {answer}");
    }
    let answer = world.get(leader, "/readyz").await?;
    assert_eq!(answer["code"], "not-ready", "{answer}");
    world.kill(leader)?;
    // three rounds of ballots pass: time enough for an engine that elects by itself
    let rounds = std::time::Instant::now();
    while rounds.elapsed() < Duration::from_secs(4) {
        for id in &others {
            let status = world.status(*id).await?;
            assert_eq!(
                status["is_leader"], false,
                "node {id} leads without the contract: {status}"
            );
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    world.rpc.switch(true);
    let back = std::time::Instant::now();
    let next = world.leader_after(term, SOON).await?;
    assert!(
        back.elapsed() < Duration::from_secs(10),
        "a leader {:?} after the chain came back",
        back.elapsed()
    );
    assert_eq!(count(&world, next, 1).await?, 4);
    the_engine_never_elected_by_itself_among(&world, &others).await
}

async fn the_engine_never_elected_by_itself_among(world: &World, ids: &[u64]) -> Result<()> {
    for id in ids {
        assert_eq!(
            world.status(*id).await?["unasked_elections"],
            0,
            "node {id}"
        );
    }
    Ok(())
}
