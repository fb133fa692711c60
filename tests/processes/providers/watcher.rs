//! Request volume of an idle node, and how soon it notices a change.

use crate::chain::forks::count;
use crate::lying_rpc::Liar;
use crate::support::anvil::TestChain;
use crate::support::{Shape, World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use synod_chain::{Wallet, operator};
use synod_devchain::DEV_KEYS;
use synod_wire::{Address, Token};

/// With this option, a node polls a development chain as rarely as a real one.
const FRUGAL: [&str; 2] = ["--stale-after", "300"];
/// Shorter than the 25 s between routine polls, so a step that waits for one fails.
const BEFORE_A_ROUTINE_POLL: Duration = Duration::from_secs(20);
/// The documented bound.
const NOTICED_WITHIN: Duration = Duration::from_secs(30);
/// 30,000 requests a day, in that time.
const REQUESTS_MAX: u64 = 10;
/// A node that has lost its registration reads the latest block and its KMS root, to tell a rotation from a sale.
const EXIT_REQUESTS: u64 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_node_makes_few_requests_and_still_notices_a_sale() -> Result<()> {
    const QUIET: Duration = Duration::from_secs(3);
    let mut world = World::on(TestChain::Instant, 1).await?;
    let mut endpoints = Vec::new();
    for _ in 0..3 {
        endpoints.push(Liar::before(&world.direct_rpc, |_, _| None).await);
    }
    let urls: Vec<&str> = endpoints.iter().map(|one| one.url.as_str()).collect();
    world.set_option(1, "--rpc", &urls.join(","));
    world.add_options(&FRUGAL);
    world.add_options(&["--heartbeat-timeout", "10"]);
    world.run().await?;

    let asked = || endpoints.iter().map(Liar::asked).collect::<Vec<u64>>();
    let (mut before, mut since) = (asked(), Instant::now());
    eventually(NOTICED_WITHIN, "the node stops polling", async || {
        if asked() != before {
            (before, since) = (asked(), Instant::now());
        }
        ensure!(since.elapsed() >= QUIET, "{before:?} requests so far");
        Ok(())
    })
    .await?;

    let owner = Wallet::from_secret(&DEV_KEYS[0])?;
    operator::transfer(&world.chain, &owner, Token(1), Address([9; 20])).await?;
    eventually(NOTICED_WITHIN, "the sold node exits", async || {
        world.ended(1)?.context("it runs")
    })
    .await?;
    let log = std::fs::read_to_string(&world.node(1).log)?;
    ensure!(log.contains("no longer active on the contract"), "{log}");
    for (before, after) in before.iter().zip(asked()) {
        let made = after - before;
        ensure!(made <= REQUESTS_MAX + EXIT_REQUESTS, "{made} requests");
    }
    Ok(())
}

/// Without UDP, only a refused handshake shows that a peer has registered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frugal_nodes_bootstrap_fail_over_restart_join_and_leave_without_a_routine_poll()
-> Result<()> {
    const SOON: Duration = BEFORE_A_ROUTINE_POLL;
    let _turn = turn().await;
    let shape = Shape {
        founders: 3,
        ..Shape::of(4)
    };
    let mut world = World::shaped(TestChain::Instant, &shape).await?;
    world.add_options(&FRUGAL);
    let options = [
        "--transport",
        "link",
        "--confirmations",
        "1",
        "--no-preempt",
    ];
    world.add_options(&options);
    for id in 1..=3 {
        world.start(id)?;
        world.adopt(id).await?;
    }
    let first = world.leader(SOON).await?;
    world.all_speak(SOON).await?;

    let term = world.chain.view().await?.term;
    world.kill(first)?;
    world.leader_after(term, SOON).await?;
    world.start(first)?;
    world.all_speak(SOON).await?;

    world.start(4)?;
    world.adopt(4).await?;
    world.all_speak(SOON).await?;

    let leader = world.leader(SOON).await?;
    let log = std::fs::read_to_string(&world.node(leader).log)?;
    let seatings = log.matches("are now voting members").count();
    ensure!(seatings <= 1, "the leader paid for {seatings} seatings");

    let leaver = leader % 4 + 1;
    let url = format!("http://127.0.0.1:{}/leave", world.node(leaver).http);
    let answer = client().post(url).send().await?;
    ensure!(answer.status() == 200, "{}", answer.text().await?);
    let left = eventually(SOON, "the node that leaves exits", async || {
        world.ended(leaver)?.context("it runs")
    });
    ensure!(left.await.with_context(|| world.logs())?.success());
    count(&world, 1).await
}
