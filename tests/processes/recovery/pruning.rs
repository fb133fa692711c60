//! Pruning of Merkle leaves in real nodes. `--prune-after` replaces the millions of entries and the hour that it needs.

use super::anchors::{anchored_world, latest};
use super::*;

/// The largest number of entries whose leaves this node says it has pruned.
fn pruned(world: &World, id: u64) -> Result<u64> {
    let log = std::fs::read_to_string(&world.node(id).log)?;
    let lines = log.split("pruned the Merkle leaves of the first ").skip(1);
    let counts = lines.filter_map(|rest| rest.split(' ').next()?.parse().ok());
    Ok(counts.max().unwrap_or(0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruned_logs_pass_the_anchor_check_of_a_cold_start() -> Result<()> {
    const LEAF_LEN: u64 = 32;
    let _turn = turn().await;
    let options = "--prune-after 4 --snapshot-after 1 --anchor-interval 1";
    let (mut world, contract) = anchored_world(&Vec::from_iter(options.split(' '))).await?;
    world.run().await?;
    let mut value = 0;
    let shrunk = eventually(SOON, "every node prunes", async || {
        for _ in 0..10 {
            value = world.add(1).await?;
        }
        for id in 1..=3 {
            let len = log_of(&world, id).join("leaves").metadata()?.len();
            let (pruned, is_short) = (pruned(&world, id)?, len < value * LEAF_LEN * 2 / 3);
            ensure!(
                pruned > 0 && is_short,
                "node {id}: {pruned} of {value}, {len} bytes"
            );
            ensure!(pruned <= latest(&world, &contract).await?.size);
        }
        Ok(())
    });
    shrunk.await.with_context(|| world.logs())?;

    (1..=3).try_for_each(|id| world.kill(id))?;
    let before = latest(&world, &contract).await?.size;
    (1..=3).try_for_each(|id| world.start(id))?;
    ensure!(world.add(1).await? == value + 1);
    ensure!(world.status(1).await?["recoveries"] == 0);
    let path = format!("/receipts/increments/{}", value + 1);
    let anchored = eventually(SOON, "a new anchor and a receipt", async || {
        ensure!(latest(&world, &contract).await?.size > before, "no anchor");
        let url = format!("http://127.0.0.1:{}{path}", world.node(1).http);
        Ok(client().get(url).send().await?.error_for_status()?)
    });
    anchored.await.map(drop).with_context(|| world.logs())
}

#[tokio::test]
async fn early_pruning_is_refused_on_a_real_chain() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let words = "node 1 --prune-after 4 --chain-id 8453 --data-dir . --contract";
    let mut node = Command::new(build());
    node.args(words.split(' ')).arg(format!("0x{:040}", 1));
    let output = node
        .env_clear()
        .current_dir(&dir)
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(SOON, output).await??;
    let error = String::from_utf8(output.stderr)?;
    ensure!(
        output.status.code() == Some(1) && error.contains("--prune-after"),
        "{error}"
    );
    Ok(())
}
