//! Lists of trades settle exactly once while the feature level rises, and while the network loses datagrams.

use crate::levels::{OLD, raise, upgrade};
use crate::support::class::Class;
use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(60);

/// Sells one watt-hour to the next node `len` times. It repeats the list under the same keys until all have settled.
async fn sell(
    node: u64,
    round: u64,
    len: u64,
    post: impl AsyncFn(&Value) -> Result<Value>,
) -> Result<u64> {
    // With these notes, 64 offers do not fit into a datagram.
    let order = |n| {
        let (key, note) = (
            format!("{round}/{n}"),
            format!("delivery {n} of round {round}"),
        );
        json!({ "type": "sell", "with": node % 3 + 1, "amount_wh": 1, "key": key, "note": note })
    };
    let list: Value = (0..len).map(order).collect();
    eventually(WITHIN, "a list settles", async || {
        let response = post(&list).await?;
        ensure!(response["success"] == true, "{response}");
        Ok(len)
    })
    .await
}

/// Waits until every node shows these sales by nodes 1 to 3, and no others.
async fn all_show(sold: [u64; 3], get: impl AsyncFn(u64, &str) -> Result<Value>) -> Result<()> {
    eventually(WITHIN, "all nodes agree", async || {
        for (node, own, previous) in [(1, 0, 2), (2, 1, 0), (3, 2, 1)] {
            let (page, shown) = (
                get(node, "/trades?limit=1").await?,
                get(node, "/balances").await?,
            );
            ensure!(page["total_trades"] == sold.iter().sum::<u64>(), "{page}");
            ensure!(
                page["open"] == json!([]) && shown["reserved_wh"] == 0,
                "{page} {shown}"
            );
            ensure!(
                shown["balance_wh"] == 100_000 - sold[own] + sold[previous],
                "{shown}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_settle_once_while_the_level_rises_and_share_frames() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    for node in &mut world.nodes[..2] {
        node.args.push(OLD.to_owned());
    }
    world.run().await?;
    world.add(1).await?;
    for id in [1, 2] {
        upgrade(&mut world, id).await?;
    }
    let (world, is_raised) = (&world, Cell::new(false));
    let sell_at = async |node: u64, round: u64, len: u64| {
        let url = format!("http://127.0.0.1:{}/trades", world.node(node).http);
        let post =
            async |list: &Value| Ok(client().post(&url).json(list).send().await?.json().await?);
        sell(node, round, len, post).await
    };
    let load = async |node: u64| {
        let mut sold = 0;
        for round in 1.. {
            let is_last = is_raised.get();
            sold += sell_at(node, round, 8).await?;
            if is_last {
                break;
            }
        }
        anyhow::Ok(sold)
    };
    let rise = async {
        let sold = sell_at(3, 0, 8).await?;
        raise(world, 1, 200, "feature level 6").await?;
        is_raised.set(true);
        anyhow::Ok(sold)
    };
    let (one, two, three) =
        tokio::try_join!(load(1), load(2), rise).with_context(|| world.logs())?;

    let frames = async || {
        let status = world.status(1).await?;
        status["frames"]["sent"]["TRADE_REQUEST"]
            .as_u64()
            .context("no offer was sent")
    };
    let before = frames().await?;
    let one = one + sell_at(1, 0, 64).await?;
    ensure!(
        frames().await? < before + 64,
        "each offer had its own frame"
    );
    let get = async |node: u64, path: &str| world.get(node, path).await;
    all_show([one, two, three], get)
        .await
        .with_context(|| world.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_and_large_batches_settle_once_under_loss() -> Result<()> {
    let _turn = turn().await;
    let Some(class) = Class::of_three(&["--no-preempt".to_owned()]).await? else {
        return Ok(());
    };
    for host in 1..=3 {
        class.lan.lose(host, 30)?;
    }
    // A large batch takes the link, so it overtakes a lost datagram before it.
    let load = async |node: u64, first: u64| {
        let post = async |list: &Value| {
            Ok(class
                .ask(node, "POST", "/trades", Some(list.clone()))
                .await?
                .1)
        };
        let mut sold = 0;
        for round in first..first + 4 {
            sold += sell(node, round, if round % 2 == 0 { 64 } else { node }, &post).await?;
        }
        anyhow::Ok(sold)
    };
    let sold = tokio::try_join!(load(1, 0), load(1, 5), load(2, 0), load(3, 1));
    let (one, more, two, three) = sold.with_context(|| class.logs())?;
    let get = async |node: u64, path: &str| class.get(node, path).await;
    all_show([one + more, two, three], get)
        .await
        .with_context(|| class.logs())
}
