//! Trades that need the owner's consent: accepting, rejecting, cancelling, and the resulting statement.

use crate::support::{World, build, client, eventually, golden, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::process::Command;

const SOON: Duration = Duration::from_secs(60);

async fn post(world: &World, id: u64, path: &str, body: Value) -> Result<(u16, Value)> {
    let url = format!("http://127.0.0.1:{}{path}", world.node(id).http);
    eventually(SOON, path, async || {
        let answer = client().post(&url).body(body.to_string()).send().await?;
        let code = answer.status().as_u16();
        let reported: Value = answer.json().await?;
        // "not now": nothing was done
        ensure!(code != 503, "{reported}");
        Ok((code, reported))
    })
    .await
}

/// Node 1 sells to node 2; the trade's id.
async fn offer(world: &World, credits: u64) -> Result<String> {
    let wish = json!({
        "type": "sell", "with": 2, "amount": credits, "price": "4.20", "note": "January", "wait": false,
        "key": format!("{credits} in January"),
    });
    let (code, answer) = post(world, 1, "/trades", wish).await?;
    ensure!(code == 202, "{code} {answer}");
    let id = answer["trade"]["id"].as_str();
    Ok(id.context("an id")?.to_owned())
}

async fn asked(world: &World, id: &str) -> Result<()> {
    eventually(SOON, "node 2 asks its owner", async || {
        let page = world.get(2, "/trades").await?;
        let open = page["open"].as_array().context("open")?;
        let asks = open.iter().any(|t| t["id"] == id && t["asks_you"] == true);
        ensure!(asks, "{page}");
        // what its prompt shows
        let log = std::fs::read_to_string(&world.node(2).log)?;
        let terms = "credits at 4.20, note \"January\": ";
        let line = format!("{terms}accept {id}, or reject {id}, until ");
        ensure!(log.contains(&line), "{log}");
        Ok(())
    })
    .await
}

/// How everybody sees its end, node 3 too, which has no part in it.
async fn ended(world: &World, id: &str, status: &str, reason: Value) -> Result<()> {
    eventually(SOON, status, async || {
        for node in 1..=3 {
            let page = world.get(node, "/trades").await?;
            let trades = page["trades"].as_array().context("trades")?;
            let found = trades.iter().find(|t| t["id"] == id);
            let found = found.with_context(|| format!("{id} in {page}"))?;
            ensure!(
                found["status"] == status && found["reason"] == reason,
                "{found}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_accepts_or_rejects_offers_and_the_statement_lists_settled_trades() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    let ask = ["--trades", "ask"].map(str::to_owned);
    world.nodes[1].args.extend(ask);
    world.run().await?;

    let taken = offer(&world, 30).await?;
    asked(&world, &taken).await?;
    let (code, why) = post(&world, 1, &format!("/trades/{taken}/accept"), json!({})).await?;
    ensure!(code == 409, "only node 2 accepts it: {code} {why}");
    let (code, reported) = post(&world, 2, &format!("/trades/{taken}/accept"), json!({})).await?;
    // 202: accepted, and not settled yet
    ensure!([200, 202].contains(&code), "{code} {reported}");
    ended(&world, &taken, "settled", Value::Null).await?;

    let refused = offer(&world, 20).await?;
    asked(&world, &refused).await?;
    post(&world, 2, &format!("/trades/{refused}/reject"), json!({})).await?;
    ended(&world, &refused, "refused", json!("Declined")).await?;

    let taken_back = offer(&world, 10).await?;
    let (code, reported) = post(
        &world,
        1,
        &format!("/trades/{taken_back}/cancel"),
        json!({}),
    )
    .await?;
    ensure!(code == 200, "{code} {reported}");
    // a restart right after the answer finds this, and makes no offer of what was taken back; later lines only take away
    let outbox = std::fs::read(world.dir.path().join("node1/outbox.json"))?;
    // a cancellation begins a new file: its first line is the whole list
    let list = outbox.split(|byte| *byte == b'\n').next();
    let outbox: Vec<Value> = serde_json::from_slice(list.unwrap_or_default())?;
    let mut lives = outbox.iter().filter(|intent| intent["cancelled"] != true);
    ensure!(
        lives.all(|intent| intent["wish"]["amount"] != 10_000),
        "{outbox:?}"
    );
    ended(&world, &taken_back, "refused", json!("Cancelled")).await?;
    let (code, _) = post(
        &world,
        2,
        &format!("/trades/{taken_back}/accept"),
        json!({}),
    )
    .await?;
    ensure!(code == 409, "it has ended");

    eventually(SOON, "nothing is reserved any more", async || {
        let balances = world.get(1, "/balances").await?;
        ensure!(
            balances["balance_wh"] == 70_000 && balances["reserved_wh"] == 0,
            "{balances}"
        );
        Ok(())
    })
    .await?;
    for (id, row) in [(1, "SELL,2,30,70"), (2, "BUY,1,30,130")] {
        let text = statement(&world, id, "--csv").await?;
        let rows: Vec<&str> = text.split_terminator("\r\n").collect();
        ensure!(rows.len() == 2, "{text}");
        let row = format!("{taken},{row},4.20,January,");
        ensure!(rows[1].contains(&row), "{text}");
        let root = rows[1].rsplit(',').next().context("a root")?;
        ensure!(root.starts_with("0x") && root.len() == 66, "{text}");
    }
    // one line, since one trade was settled
    let printed = statement(&world, 1, "--json").await?;
    let row = golden::keeps_shape("statement", &printed)?;
    ensure!(
        row["trade"] == *taken && row["amount_wh"] == 30_000 && row["balance_wh"] == 70_000,
        "{row}"
    );
    Ok(())
}

/// Owners are asked, and away.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unanswered_offer_expires_and_both_sides_are_notified() -> Result<()> {
    let _turn = turn().await;
    let world = World::led_with(&["--trades", "ask", "--offer-ttl", "1"]).await?;
    let wish = json!({"type": "sell", "with": 2, "amount": 30, "key": "nobody is there"});
    let (code, answer) = post(&world, 1, "/trades", wish).await?;
    let trade = &answer["trade"];
    ensure!(
        code == 409 && trade["status"] == "expired",
        "{code} {answer}"
    );
    let id = trade["id"].as_str().context("an id")?;
    ended(&world, id, "expired", trade["reason"].clone()).await?;
    let lines = [
        (1, format!("trade {id} (sell 30 to Node 2) expired: ")),
        (2, format!("trade {id} of Node 1 expired: ")),
    ];
    eventually(
        SOON,
        "both sides are told, and nothing is left",
        async || {
            for (node, line) in &lines {
                let log = std::fs::read_to_string(&world.node(*node).log)?;
                ensure!(log.contains(line), "node {node} never said {line:?}");
                let balances = world.get(*node, "/balances").await?;
                let has = (&balances["balance_wh"], &balances["reserved_wh"]);
                ensure!(*has.0 == 100_000 && *has.1 == 0, "{balances}");
                let alarms = world.status(*node).await?["alarms"].clone();
                ensure!(alarms == json!([]), "its leader is accused: {alarms}");
            }
            Ok(())
        },
    )
    .await
}

/// Over the control socket, as the node's own user gets it.
async fn statement(world: &World, id: u64, form: &str) -> Result<String> {
    let dir = world.dir.path().join(format!("node{id}"));
    let mut statement = Command::new(build());
    statement.args(["statement", form, "--data-dir"]).arg(dir);
    let run = statement.output().await?;
    let text = String::from_utf8(run.stdout)?;
    ensure!(run.status.success(), "{text}{:?}", run.stderr);
    Ok(text)
}
