//! Fast elections with real processes: `etcdctl move-leader`, a failover without the chain, and a hand-over.

use super::{TIMEOUT, installed};
use crate::support::{SYNOD, World, eventually, turn};
use anyhow::{Context, Result, ensure};
use synod_devchain::DEV_KEYS;
use tokio::process::Command;

const OPTIONS: [&str; 4] = [
    "--fast-elections",
    "--no-preempt",
    "--heartbeat-timeout=2",
    "--rollback-tolerance=1",
];

async fn owner_runs(world: &World, id: usize, words: &[&str]) -> Result<()> {
    let mut command = Command::new(SYNOD);
    command
        .env_clear()
        .arg("contract")
        .args(words)
        .arg("--yes")
        .env("SYNOD_RPC", world.rpc.url());
    command
        .env("SYNOD_KEY", hex::encode(DEV_KEYS[id - 1]))
        .env("SYNOD_CONTRACT", world.contract.to_string());
    let output = command.output().await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

async fn until_window_opens(world: &World) -> Result<()> {
    let is_open = async || {
        for node in world.running() {
            let status = world.status(node.id).await?;
            ensure!(status["can_elect_without_chain"] == true, "{status}");
        }
        Ok(())
    };
    eventually(TIMEOUT, "an open window", is_open)
        .await
        .with_context(|| world.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_change_without_the_chain_and_owners_keep_their_vote() -> Result<()> {
    let Some(etcdctl) = installed("etcdctl", "etcd-client") else {
        return Ok(());
    };
    let _turn = turn().await;
    let mut world = World::led_with(&OPTIONS).await?;
    let (first, term) = (world.leader(TIMEOUT).await?, world.chain.view().await?.term);
    until_window_opens(&world).await?;
    assert_eq!(world.add(first).await?, 1);
    assert_eq!(world.status(first).await?["rollback_tolerance"], "1");

    world.rpc.switch(false);
    let endpoint = format!("--endpoints=127.0.0.1:{}", world.node(first).http);
    for (target, succeeds) in [("9", false), ("1", true)] {
        let words = [
            &endpoint,
            "--dial-timeout=30s",
            "--command-timeout=30s",
            "move-leader",
            target,
        ];
        let output = Command::new(&etcdctl)
            .env_clear()
            .args(words)
            .output()
            .await?;
        assert_eq!(output.status.success(), succeeds, "{output:?}");
    }
    assert_eq!(world.add(2).await?, 2);
    assert_eq!(world.status(first).await?["log_term"]["leader"], 1);
    world.kill(1)?;
    assert_eq!(world.add(2).await?, 3);
    assert_eq!(world.chain.view().await?.term, term);

    world.rpc.switch(true);
    let recorded = world.leader_after(term, TIMEOUT).await?;
    let term = world.chain.view().await?.term;
    for owner in [1, 2] {
        owner_runs(&world, owner, &["vote", &owner.to_string(), "--against"]).await?;
    }
    let last = world.leader_after(term, TIMEOUT).await?;
    assert_ne!(last, recorded);

    // Node 1 is still dead, so only a hand-over spares the owners a recovery.
    let term = world.chain.view().await?.term;
    assert!(world.stop(last, TIMEOUT).await?.success());
    world.start(last)?;
    assert_eq!(world.leader_after(term, TIMEOUT).await?, recorded);
    assert_eq!(world.add(last).await?, 4);
    assert_eq!(world.status(recorded).await?["cold_starts"], 0);
    Ok(())
}
