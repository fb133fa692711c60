//! A node with another compose hash is admitted only while the contract allows it, and only after the delay.

use crate::support::anvil::TestChain;
use crate::support::upgrades::{compose_hash, other_compose};
use crate::support::web::Receiver;
use crate::support::{SYNOD, World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;
use synod_devchain::DEV_KEYS;
use synod_wire::Token;

const SOON: Duration = Duration::from_secs(60);
const DELAY_S: u64 = 3_600;

/// Waits until node 1 shows this state of the new hash and this standing of node 2.
async fn shows(world: &World, state: &str, standing: &str) -> Result<()> {
    let hash = hex::encode(compose_hash(&other_compose()).0);
    let what = format!("{state} and {standing}");
    let shown = eventually(SOON, &what, async || {
        let shown = world.get(1, "/admission").await?;
        let hashes = shown["hashes"].as_array().context("hashes")?;
        let listed = hashes
            .iter()
            .any(|it| it["hash"] == hash && it["state"] == state);
        let member = &shown["members"][1];
        ensure!(
            listed && member["standing"] == standing && member["compose_hash"] == hash,
            "{shown}"
        );
        Ok(())
    });
    shown.await.with_context(|| world.logs())
}

async fn is_seated(world: &World) -> Result<bool> {
    Ok(world
        .chain
        .view()
        .await?
        .member(Token(2))
        .context("node 2")?
        .seated)
}

/// Runs `synod contract` as the contract's owner.
async fn contract(world: &World, words: &[&str]) -> Result<String> {
    let mut command = tokio::process::Command::new(SYNOD);
    command
        .env_clear()
        .env("SYNOD_KEY", hex::encode(DEV_KEYS[0]));
    command
        .env("SYNOD_RPC", &world.direct_rpc)
        .env("SYNOD_CONTRACT", world.contract.to_string());
    let output = command
        .arg("contract")
        .args(words)
        .arg("--yes")
        .output()
        .await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_compose_hash_is_admitted_after_its_delay_and_dropped_on_removal() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::founded(TestChain::Instant, 2, 1).await?;
    let (text, webhook) = (other_compose(), Receiver::start(world.dir.path()).await?);
    let hash = hex::encode(compose_hash(&text).0);
    world.follow_contract(DELAY_S)?;
    world.nodes[0].args.extend(webhook.options());
    world.change_compose(2, &text).await?;
    world.start(1)?;
    world.adopt(1).await?;
    world.leader(SOON).await?;

    world.allow_compose(&text).await?;
    let alert = webhook.hears(&world, 1, "upgrade_pending").await?;
    ensure!(alert["text"].to_string().contains(&hash), "{alert}");
    let url = format!("http://127.0.0.1:{}/metrics", world.node(1).http);
    let metrics = client().get(&url).send().await?.text().await?;
    ensure!(metrics.contains("synod_hashes_pending 1"), "{metrics}");

    // From here on `isAppAllowed` accepts both nodes, so only the nodes' own delay refuses.
    world.allow_development_guests().await?;
    // That has added the two hashes which node 1 runs already, and they do not count.
    eventually(SOON, "three pending hashes", async || {
        let shown = world.get(1, "/admission").await?;
        let hashes = shown["hashes"].as_array().context("hashes")?.iter();
        let pending = hashes.filter(|it| it["state"] == "pending");
        ensure!(pending.count() == 3, "{shown}");
        Ok(())
    })
    .await?;
    let metrics = client().get(&url).send().await?.text().await?;
    ensure!(metrics.contains("synod_hashes_pending 1"), "{metrics}");
    let hosts =
        dstack_simulator::World::build(dstack_simulator::WorldSpec::new(crate::support::SEED))?;
    let device = hex::encode(hosts.ppid_hash(&[0; 32]));
    contract(&world, &["allow-device", &device]).await?;
    contract(&world, &["platform"]).await?;
    world.start(2)?;
    world.adopt(2).await?;
    shows(&world, "pending", "refused").await?;
    let verdict = world.get(1, "/members/2/verdict").await?;
    let checks = verdict["checks"].as_array().context("checks")?.iter();
    let failed: Vec<&Value> = checks.filter(|it| it["outcome"] == "failed").collect();
    ensure!(
        failed.len() == 1 && failed[0]["name"] == "compose hash delay",
        "{verdict}"
    );
    ensure!(world.add(1).await? == 1 && !is_seated(&world).await?);

    world.pass_block_time(DELAY_S).await?;
    shows(&world, "allowed", "admitted").await?;
    world.admitted(&[2], 1, SOON).await?;
    world.all_count(1, SOON).await?;

    // Node 2 becomes a voter some time after its admission.
    eventually(SOON, "doctor's warning", async || {
        let findings = crate::doctor::examined(&world, 1, &[]).await?.to_string();
        ensure!(findings.contains("voters 1, 2 share one"), "{findings}");
        Ok(())
    })
    .await?;

    contract(&world, &["delay", "10m"]).await?;
    ensure!(contract(&world, &["delay"]).await?.contains("600 s"));

    contract(&world, &["remove-compose", &hash]).await?;
    shows(&world, "removed", "refused").await?;
    contract(&world, &["remove-device", &device]).await?;
    let history = contract(&world, &["history"]).await?;
    ensure!(history.contains("DeviceRemoved"), "{history}");
    Ok(())
}
