//! A node with an empty wallet: what still works, who pays for it, and who is notified.

use crate::support::anvil::TestChain;
use crate::support::web::Receiver;
use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::time::Duration;
use synod_agent::Agent;
use synod_chain::governance::{self, Decision};
use synod_chain::{Wallet, in_ether, operator};
use synod_devchain::{DEV_ADDRESSES, DEV_CHAIN_ID, DEV_KEYS};
use synod_wire::{Address, Token};

const SOON: Duration = Duration::from_secs(60);

/// An address that this node's `/status` names.
async fn named(world: &World, node: u64, name: &str) -> Result<Address> {
    let status = world.status(node).await?;
    let address = status[name].as_str();
    Ok(address.with_context(|| name.to_owned())?.parse()?)
}

/// Sends away what this node's wallet holds, and gives its account. The agent derives the wallet's key for whoever knows the salt on the disk.
async fn drain(world: &World, node: u64) -> Result<Address> {
    let account = named(world, node, "wallet_address").await?;
    let instance = hex::encode(named(world, node, "instance_id").await?.0);
    let salt = std::fs::read(world.dir.path().join(format!("node{node}/wallet.salt")))?;
    let path = format!("synod/wallet/{instance}/{}", hex::encode(salt));
    let purpose = format!("synod-v1:{DEV_CHAIN_ID}:{}:{instance}", world.contract);
    let agent = Agent::new(&world.dir.path().join(format!("{node}.sock")))?;
    let key = agent.key(&path, &purpose).await?;
    let wallet = Wallet::from_secret(key.secret.expose())?;
    ensure!(wallet.address() == account, "{account} has another key");
    let away = Address(DEV_ADDRESSES[0]);
    let sent = world.chain.pay_out(&wallet, away).await?;
    sent.context("it was empty before")?;
    Ok(account)
}

/// People ask for an election until this node has won one: the leader hands over to the highest id that keeps up.
async fn elected(world: &World, node: u64) -> Result<()> {
    eventually(SOON, &format!("node {node} is elected"), async || {
        let leader = world.chain.view().await?.leader.context("nobody leads")?;
        if leader == Token(node) {
            return Ok(());
        }
        let url = format!("http://127.0.0.1:{}/election", world.node(leader.0).http);
        let answer: Value = client().post(url).send().await?.json().await?;
        bail!("node {leader} leads, and says {answer}")
    })
    .await
    .with_context(|| world.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfunded_candidate_is_elected_when_another_member_submits_its_ballots() -> Result<()> {
    let _turn = turn().await;
    // two found the cluster, so that the third has not led yet
    let mut world = World::founded(TestChain::chosen()?, 3, 2).await?;
    let receiver = Receiver::start(world.dir.path()).await?;
    world.nodes[2].args.extend(receiver.options());
    // a stall is no reason to elect, and the third leads when it is told to, not before it is poor
    world.add_options(&["--heartbeat-timeout", "3", "--no-preempt"]);
    (1..=3).try_for_each(|id| world.start(id))?;
    world.adopt(1).await?;
    world.adopt(2).await?;
    eventually(SOON, "the founders elect", async || {
        world.chain.view().await?.leader.context("nobody leads")
    })
    .await?;
    world.adopt(3).await?;
    world.all_speak(SOON).await?;

    let poor = drain(&world, 3).await?;
    let left = world.chain.balance_wei(poor).await?;
    let election = world.chain.prices(3).await?.election_wei;
    ensure!(left < election, "{left} wei would pay {election}");
    elected(&world, 3).await?;
    ensure!(world.leader(SOON).await? == 3);

    // whoever asks finds the transaction, and who sent it
    let start = world.status(1).await?["log_term"].clone();
    let found = world.chain_call("eth_getTransactionByHash", json!([start["tx"]]));
    let sender: Address = found.await?["from"].as_str().context("from")?.parse()?;
    let mut others = Vec::new();
    for id in [1, 2] {
        others.push(named(&world, id, "wallet_address").await?);
    }
    ensure!(others.contains(&sender), "{sender} sent it: {start}");
    let holds = world.chain.balance_wei(poor).await?;
    ensure!(holds == left, "node 3 paid: {left} wei, then {holds}");

    let told = receiver.hears(&world, 3, "gas_low").await?;
    let text = told["text"].as_str().context("a text")?;
    ensure!(
        told["about"] == 3 && text.contains(&poor.to_string()),
        "{told}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_needs_no_reserve_and_no_collateral_source_and_the_owner_refills_the_budget()
-> Result<()> {
    let _turn = turn().await;
    let mut world = World::led(1).await?;
    let (wallet, instance) = (
        drain(&world, 1).await?,
        named(&world, 1, "instance_id").await?,
    );
    world.kill(1)?;
    let path = world.dir.path().join("node1/spent.json");
    let mut spent: Value = serde_json::from_slice(&std::fs::read(&path)?)?;
    spent["wei"] = json!(100_000_000_000_000_000_u64);
    std::fs::write(path, spent.to_string())?;
    let source = format!("unix:{}", world.dir.path().join("gone.sock").display());
    world.nodes[0]
        .args
        .extend(["--collateral".to_owned(), source]);
    world.start(1)?;
    let waits_for = async |what: &str| {
        eventually(SOON, what, async || {
            let status = world.status(1).await?;
            ensure!(
                status["phase"] == "waiting_for_gas" && status["missing"][0]["what"] == what,
                "{status}"
            );
            Ok(())
        })
        .await
    };
    waits_for("the gas budget").await?;
    let owner = Wallet::from_secret(&DEV_KEYS[0])?;
    let adopt = |wei| operator::adopt(&world.chain, &owner, Token(1), wallet, instance, wei);
    adopt(0).await?;
    waits_for("gas").await?;
    adopt(world.chain.prices(1).await?.registration_wei / 2).await?;
    world.leader(SOON).await?;
    eventually(
        SOON,
        "the status shows the balance after the election",
        async || {
            let gas = &world.status(1).await?["chain"]["gas"];
            let balance = in_ether(world.chain.balance_wei(wallet).await?);
            ensure!(gas["low"] == true && gas["balance"] == balance, "{gas}");
            Ok(())
        },
    )
    .await
}

/// Leaves a running node with exactly this much more than dust.
async fn leave_with(world: &World, node: u64, wei: u128) -> Result<Address> {
    let wallet = drain(world, node).await?;
    pay(world, wallet, wei).await?;
    Ok(wallet)
}

async fn pay(world: &World, to: Address, wei: u128) -> Result<()> {
    let owner = Wallet::from_secret(&DEV_KEYS[0])?;
    governance::decide(&world.chain, &owner, &Decision::Pay { to, wei }).await?;
    Ok(())
}

/// Kills the only node and starts it. Returns whether it pauses instead of registering.
async fn pauses_after_crash(world: &mut World) -> Result<bool> {
    world.kill(1)?;
    world.start(1)?;
    eventually(SOON, "it serves or pauses", async || {
        let status = world.status(1).await?;
        let pauses = status["missing"][0]["what"] == "the next registration";
        ensure!(pauses || status["phase"] == "serving", "{status}");
        Ok(pauses)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_loop_pauses_before_it_empties_a_small_wallet() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(1).await?;
    world.add_options(&["--auto-restart"]);
    world.run().await?;
    for crash in 1..=5 {
        ensure!(!pauses_after_crash(&mut world).await?, "crash {crash}");
    }
    // This is what the default funds buy at 10 gwei.
    let small_wei = 10_u128.pow(15);
    let wallet = leave_with(&world, 1, small_wei).await?;
    let balance_wei = world.chain.balance_wei(wallet).await?;
    for _ in 0..2 {
        ensure!(pauses_after_crash(&mut world).await?);
    }
    ensure!(world.chain.balance_wei(wallet).await? == balance_wei);
    pay(&world, wallet, 10 * small_wei).await?;
    world.add(1).await?;

    // Neither a clean restart nor a single crash waits, however little is left.
    leave_with(&world, 1, small_wei).await?;
    ensure!(world.stop(1, SOON).await?.success());
    world.start(1)?;
    world.add(1).await?;
    ensure!(!pauses_after_crash(&mut world).await?);
    Ok(())
}

/// Writes, and waits until an anchor covers that.
async fn write_is_anchored(world: &World) -> Result<()> {
    world.add(1).await?;
    let applied = world.status(1).await?["log"]["applied"].as_u64();
    let anchored = eventually(SOON, "an anchor", async || {
        let anchor = &world.status(1).await?["anchor"];
        ensure!(anchor["size"].as_u64() >= applied, "{anchor}");
        Ok(())
    });
    anchored.await.with_context(|| world.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reserve_holds_back_only_routine_anchors_and_only_on_request() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(1).await?;
    let anchor = world.deploy_anchor().await?.to_string();
    world.add_options(&["--anchor-contract", &anchor, "--anchor-interval", "1"]);
    world.run().await?;
    write_is_anchored(&world).await?;
    // Enough for more than ten elections, which was the only threshold of release 0.3.0.
    let reserve_wei = world.chain.rates().await?.reserve_wei(86_400);
    let wallet = leave_with(&world, 1, reserve_wei - reserve_wei / 20).await?;
    write_is_anchored(&world).await?;
    eventually(SOON, "gas is low", async || {
        let gas = &world.status(1).await?["chain"]["gas"];
        ensure!(
            gas["low"] == true && gas["elections_left"].as_u64() >= Some(10),
            "{gas}"
        );
        Ok(())
    })
    .await?;
    write_is_anchored(&world).await?;

    world.add_options(&["--anchor-reserve"]);
    world.kill(1)?;
    let before = world.chain.view().await?.term;
    world.start(1)?;
    world.leader_after(before, SOON).await?;
    let cold_start = world.status(1).await?["log"]["applied"].as_u64();
    let held = eventually(SOON, "only the cold start is anchored", async || {
        world.add(1).await?;
        let anchor = world.status(1).await?["anchor"].clone();
        let is_held = anchor["error"].to_string().contains("--anchor-reserve");
        ensure!(is_held && anchor["overdue"] == true, "{anchor}");
        ensure!(anchor["size"].as_u64() >= cold_start, "{anchor}");
        Ok(())
    });
    held.await.with_context(|| world.logs())?;
    pay(&world, wallet, reserve_wei).await?;
    write_is_anchored(&world).await
}
