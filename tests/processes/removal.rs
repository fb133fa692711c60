//! Members that are sold or leave. They first vote for their own removal from the log, so the rest keep a quorum.

use crate::support::{World, build, client, eventually, free_port, turn};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::process::Stdio;
use std::time::Duration;
use synod_chain::{Wallet, operator};
use synod_devchain::DEV_KEYS;
use synod_wire::{Address, Token};

const SOON: Duration = Duration::from_secs(60);

async fn counts(world: &World, id: u64) -> Result<()> {
    let counted = world.add(id).await;
    counted.context("whoever is left counts")?;
    Ok(())
}

async fn ends(world: &mut World, id: u64) -> Result<std::process::ExitStatus> {
    eventually(SOON, "the process ends", async || {
        world.ended(id)?.context("it runs")
    })
    .await
    .with_context(|| world.logs())
}

async fn sell(world: &World, sold: &[u64]) -> Result<()> {
    let sales = sold.iter().map(|id| {
        let (chain, id) = (&world.chain, *id);
        async move {
            let owner = Wallet::from_secret(&DEV_KEYS[id as usize - 1])?;
            let buyer = Address([0x90 + id as u8; 20]);
            operator::transfer(chain, &owner, Token(id), buyer).await?;
            anyhow::Ok(())
        }
    });
    futures_util::future::try_join_all(sales).await?;
    Ok(())
}

/// The last member starts after the sale, so it has to verify former members' evidence before it can get their writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn third_node_keeps_committing_after_two_tokens_are_sold_at_once() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led(3).await?;
    let leader = world.leader(SOON).await?;
    counts(&world, leader).await?;
    let stays = leader % 3 + 1;
    let sold: Vec<u64> = (1..=3).filter(|id| *id != stays).collect();
    world.kill(stays)?;
    counts(&world, leader).await?;
    sell(&world, &sold).await?;
    world.start(stays)?;
    counts(&world, stays).await?;
    for id in sold {
        let ended = ends(&mut world, id).await?;
        ensure!(!ended.success(), "{ended}");
    }
    let counter = world.get(stays, "/counter").await?;
    ensure!(counter["value"] == 3, "{counter}");
    Ok(())
}

/// It runs on while nobody can take it out of the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sold_node_that_leaves_refunds_the_seller_and_exits_cleanly() -> Result<()> {
    const MOST_OF_IT_WEI: u128 = 900_000_000_000_000_000;
    let _turn = turn().await;
    let mut world = World::led(2).await?;
    let sold = world.leader(SOON).await?;
    let stays = 3 - sold;
    world.freeze(stays)?;
    let seller = Wallet::from_secret(&DEV_KEYS[sold as usize - 1])?;
    operator::transfer(&world.chain, &seller, Token(sold), Address([0x91; 20])).await?;
    eventually(SOON, "it has seen the sale", async || {
        let status = world.status(sold).await?;
        ensure!(status["phase"] == "fenced", "{}", status["summary"]);
        Ok(())
    })
    .await?;
    let before = world.chain.balance_wei(seller.address()).await?;
    let url = format!("http://127.0.0.1:{}/leave", world.node(sold).http);
    let answer = client().post(url).body("{\"refund\":true}").send().await?;
    let (code, reported) = (answer.status().as_u16(), answer.text().await?);
    ensure!(
        code == 200 && reported.contains("had already ended"),
        "{code}: {reported}"
    );
    let back = world.chain.balance_wei(seller.address()).await? - before;
    ensure!(back > MOST_OF_IT_WEI, "{back} wei came back: {reported}");
    world.thaw(stays)?;
    counts(&world, stays).await?;
    let ended = ends(&mut world, sold).await?;
    ensure!(ended.success(), "{ended}");
    Ok(())
}

/// Whoever was asked reads that nothing comes of the trade, that its proposer is gone, and which transaction anybody can look up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trade_with_a_sold_member_names_the_sale() -> Result<()> {
    let _turn = turn().await;
    let world = World::led_with(&["--trades", "ask", "--offer-ttl", "300"]).await?;
    let leader = world.leader(SOON).await?;
    let (sold, asked) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let url = format!("http://127.0.0.1:{}/trades", world.node(sold).http);
    let wish = json!({"type": "sell", "with": asked, "amount": 10, "wait": false});
    let answer = client().post(&url).json(&wish).send().await?;
    ensure!(answer.status() == 202, "{}", answer.text().await?);
    eventually(SOON, "its other side asks its owner", async || {
        let page = world.get(asked, "/trades").await?;
        ensure!(page["open"][0]["asks_you"] == true, "{page}");
        Ok(())
    })
    .await?;
    let seller = Wallet::from_secret(&DEV_KEYS[sold as usize - 1])?;
    let buyer = Address([0x92; 20]);
    let sale = operator::transfer(&world.chain, &seller, Token(sold), buyer).await?;
    let why = format!("Node {sold} is no longer a member");
    let void = format!("of Node {sold} is void: the session that offered it has ended; {why}");
    let (tx, block) = (sale.tx, sale.block);
    let by =
        format!("{why}: its token was transferred to {buyer} by transaction {tx} in block {block}");
    eventually(SOON, "it is told", async || {
        let told = std::fs::read_to_string(&world.node(asked).log)?;
        ensure!(told.contains(&void), "not yet: {void}");
        ensure!(told.contains(&by), "not yet: {by}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

/// Starts node 3 again, as Docker does after any exit, and waits until its status names this condition.
async fn restarts_and_waits_for(world: &mut World, what: &str) -> Result<serde_json::Value> {
    world.kill(3)?;
    world.start(3)?;
    eventually(SOON, what, async || {
        let status = world.status(3).await?;
        ensure!(status["missing"][0]["what"] == what, "{status}");
        Ok(status)
    })
    .await
}

async fn serves_as(world: &World, incarnation: u64) -> Result<()> {
    eventually(SOON, "node 3 serves", async || {
        let status = world.status(3).await?;
        ensure!(
            status["phase"] == "serving" && status["incarnation"] == incarnation,
            "{status}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_auto_restart_a_departed_node_stays_out_until_it_is_adopted_again() -> Result<()> {
    const ADOPTION: &str = "a new adoption";
    let _turn = turn().await;
    let mut world = World::led_with(&["--auto-restart"]).await?;
    let status = world.status(3).await?;
    let wallet: Address = status["wallet_address"]
        .as_str()
        .context("wallet")?
        .parse()?;
    let instance: Address = status["instance_id"]
        .as_str()
        .context("instance")?
        .parse()?;
    let (chain, owner) = (world.chain.clone(), Wallet::from_secret(&DEV_KEYS[2])?);
    let adopt = async || operator::adopt(&chain, &owner, Token(3), wallet, instance, 0).await;

    // An adoption from before the departure does not count, even if it is newer than the registration.
    adopt().await?;
    let url = format!("http://127.0.0.1:{}/leave", world.node(3).http);
    client().post(url).send().await?.error_for_status()?;
    ensure!(ends(&mut world, 3).await?.success());
    let balance_wei = chain.balance_wei(wallet).await?;
    for _ in 0..10 {
        let status = restarts_and_waits_for(&mut world, ADOPTION).await?;
        ensure!(status["phase"] == "fenced", "{status}");
    }
    // The tenth kill in a row causes a pause, which a clean stop ends.
    restarts_and_waits_for(&mut world, "the next start").await?;
    ensure!(world.stop(3, SOON).await?.success());
    ensure!(!world.dir.path().join("node3/starts.json").exists());
    ensure!(chain.balance_wei(wallet).await? == balance_wei);

    adopt().await?;
    world.start(3)?;
    serves_as(&world, 2).await?;
    world.kill(3)?;
    world.start(3)?;
    serves_as(&world, 3).await?;

    // A copy of the disk has the same wallet and adoption, so the two processes could replace each other forever.
    let copy = world.dir.path().join("copy");
    std::fs::create_dir(&copy)?;
    std::fs::copy(
        world.dir.path().join("node3/wallet.salt"),
        copy.join("wallet.salt"),
    )?;
    let mut args = world.node(3).args.clone();
    for at in 1..args.len() {
        match args[at - 1].as_str() {
            "--data-dir" => args[at] = copy.display().to_string(),
            "--http-port" | "--udp-port" | "--link-port" => args[at] = free_port().to_string(),
            _ => {}
        }
    }
    let mut clone = tokio::process::Command::new(build());
    clone.args(args).env_clear().kill_on_drop(true);
    let _clone = clone.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?;
    ensure!(ends(&mut world, 3).await?.success());
    restarts_and_waits_for(&mut world, ADOPTION).await?;
    Ok(())
}
