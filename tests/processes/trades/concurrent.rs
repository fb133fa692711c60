//! Two thousand trades, hundreds at a time from each of three nodes. Each is decided and reported to its proposer.

use crate::support::{World, eventually, turn_alone};
use crate::trades::settlement::{all_decided, all_have, post};
use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const TRADES: u64 = 2_000;
/// Wishes in a list, as many as a node takes.
const LIST: usize = 64;
/// Lists that a node has under way at one time.
const AT_ONCE: usize = 3;
const SOON: Duration = Duration::from_secs(15);

/// Everybody sells to and buys of everybody; every tenth wants more than the other one has. The name makes it count once, however often it is sent.
fn wish(number: u64) -> Value {
    let (at, turn) = (number % 3, number / 3);
    let with = (at + 1 + turn % 2) % 3 + 1;
    let (side, wh) = match turn % 10 {
        0 => ("buy", 200_000),
        1..=5 => ("sell", 1),
        _ => ("buy", 1),
    };
    json!({"type": side, "with": with, "amount_wh": wh, "key": format!("wish {number}")})
}

/// How each of them ended. What a busy node declines, or does not see the end of, is sent again.
async fn ends(port: u16, mut wishes: Vec<Value>) -> Result<Vec<Value>> {
    let mut ends = Vec::new();
    while !wishes.is_empty() {
        let (status, answer) = post(port, &json!(wishes)).await?;
        let rows = answer["trades"].as_array();
        let rows = rows.with_context(|| format!("{status} {answer}"))?;
        ensure!(rows.len() == wishes.len(), "{answer}");
        let mut again = Vec::new();
        for (wish, row) in wishes.into_iter().zip(rows) {
            let end = row["trade"]["status"].as_str();
            match (row["status"].as_u64(), end) {
                (Some(200 | 409), Some("settled" | "refused")) => ends.push(row["trade"].clone()),
                (Some(202 | 503 | 504), _) => again.push(wish),
                _ => bail!("{wish} ended so: {row}"),
            }
        }
        wishes = again;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(ends)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/full soak"]
async fn two_thousand_concurrent_trades_are_decided_and_reported() -> Result<()> {
    let _turn = turn_alone().await;
    // on a slow machine the last of them wait for long, and none may expire
    let world = World::led_with(&["--no-preempt", "--offer-ttl", "300"]).await?;
    let started = Instant::now();
    let mut clients = Vec::new();
    for node in 1..=3 {
        let port = world.node(node).http;
        let wishes = (0..TRADES).filter(|number| number % 3 + 1 == node);
        let wishes: Vec<Value> = wishes.map(wish).collect();
        for first in 0..AT_ONCE {
            let lists = wishes.chunks(LIST).skip(first).step_by(AT_ONCE);
            let lists: Vec<Vec<Value>> = lists.map(<[Value]>::to_vec).collect();
            clients.push(async move {
                let mut all = Vec::new();
                for list in lists {
                    all.extend(ends(port, list).await?);
                }
                anyhow::Ok(all)
            });
        }
    }
    let told = try_join_all(clients).await;
    let told: Vec<Value> = told.with_context(|| world.logs())?.concat();
    let took = started.elapsed();

    // what they were told adds up to what every node shows
    let (mut wh, mut settled) = ([100_000; 3], 0);
    for end in told.iter().filter(|end| end["status"] == "settled") {
        let number = |name: &str| end[name].as_u64().with_context(|| format!("{name}: {end}"));
        let amount = number("amount_wh")?;
        wh[usize::try_from(number("payer")? - 1)?] -= amount;
        wh[usize::try_from(number("payee")? - 1)?] += amount;
        settled += 1;
    }
    ensure!(told.len() as u64 == TRADES, "{} were told", told.len());
    ensure!(
        settled > TRADES / 2 && settled <= TRADES / 10 * 9,
        "{settled}"
    );
    all_decided(&world, TRADES).await?;
    all_have(&world, &wh).await?;
    eprintln!("{TRADES} trades, {settled} of them settled, in {took:.1?}");
    eventually(SOON, "nothing is held back or reserved", async || {
        for node in 1..=3 {
            let clock = world.get(node, "/clock").await?;
            ensure!(clock["buffered"] == 0, "node {node}: {clock}");
            let balances = world.get(node, "/balances").await?;
            ensure!(balances["reserved_wh"] == 0, "node {node}: {balances}");
        }
        Ok(())
    })
    .await
}
