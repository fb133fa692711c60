//! Long notes and precise prices, from a request through a crash to the log line, the statement and the receipt.

use crate::support::{World, build, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Duration;
use synod_proof::{Operation, ProvenOperation};
use tokio::process::Command;

const SOON: Duration = Duration::from_secs(60);

async fn post(world: &World, node: u64, path: &str, body: &Value) -> Result<Value> {
    let url = format!("http://127.0.0.1:{}{path}", world.node(node).http);
    Ok(client().post(url).json(body).send().await?.json().await?)
}

/// Node 2 accepts every offer, until node 3 has seen `count` trades settle.
async fn accept_all(world: &World, count: usize) -> Result<Vec<Value>> {
    eventually(SOON, "all trades settle", async || {
        let page = world.get(2, "/trades").await?;
        let open = page["open"].as_array().context("open trades")?;
        for trade in open.iter().filter(|trade| trade["asks_you"] == true) {
            let id = trade["id"].as_str().context("an id")?;
            post(world, 2, &format!("/trades/{id}/accept"), &json!({})).await?;
        }
        let page = world.get(3, "/trades").await?;
        let mut trades = page["trades"].as_array().context("trades")?.clone();
        trades.retain(|trade| trade["status"] == "settled");
        ensure!(trades.len() == count, "{page}");
        Ok(trades)
    })
    .await
    .with_context(|| world.logs())
}

async fn statement(world: &World, format: &[&str], rows: usize) -> Result<String> {
    eventually(SOON, "a complete statement", async || {
        let mut command = Command::new(build());
        command.arg("statement").args(format).arg("--data-dir");
        let output = command.arg(world.dir.path().join("node2")).output().await?;
        let text = String::from_utf8(output.stdout)?;
        ensure!(text.lines().count() == 1 + rows, "{text}");
        Ok(text)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notes_survive_a_crash_and_are_escaped_in_all_output() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led_with(&["--trades", "ask", "--offer-ttl", "300"]).await?;
    let longest = "🌞".repeat(64);
    let notes_and_cells = [
        ("say \"hi\"", r#""say ""hi""""#),
        ("-5 degrees", "'-5 degrees"),
        ("=1+1", "'=1+1"),
        ("\u{202e}שלום", "\u{202e}שלום"),
        (longest.as_str(), longest.as_str()),
    ];
    let price = |note: &str| (note == longest).then_some("0.0275");
    let count = notes_and_cells.len();
    let requests = (0..).zip(notes_and_cells).map(|(key, (note, _))| {
        json!({ "type": "sell", "with": 2, "amount": 1, "price": price(note), "note": note, "wait": false, "key": format!("{key}") })
    });
    let requests = Value::from_iter(requests);
    eventually(SOON, "all are offered", async || {
        let answer = post(&world, 1, "/trades", &requests).await?;
        let rows = answer["trades"].as_array().context(answer.to_string())?;
        ensure!(rows.iter().all(|row| row["status"] == 202), "{answer}");
        Ok(())
    })
    .await?;
    world.kill(1)?;
    world.start(1)?;
    eventually(SOON, "node 1 offers them again", async || {
        let page = world.get(2, "/trades").await?;
        let open = page["open"].as_array().context("open trades")?.iter();
        let again = open.filter(|trade| !trade["id"].to_string().starts_with("\"1-1-"));
        ensure!(again.count() == count, "{page}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;

    let trades = accept_all(&world, count).await?;
    let csv = statement(&world, &["--csv"], count).await?;
    for (note, cell) in notes_and_cells {
        let price = price(note).unwrap_or_default();
        ensure!(
            csv.contains(&format!(",{price},{cell},")),
            "{note} in {csv}"
        );
        let trade = trades.iter().find(|trade| trade["note"] == note);
        let id = trade.context(note.to_owned())?["id"].as_str();
        let path = format!("/receipts/trades/{}", id.context("an id")?);
        let proof: ProvenOperation = eventually(SOON, "a receipt", async || {
            let mut receipt = world.get(3, &path).await?;
            Ok(serde_json::from_value(receipt["proof"].take())?)
        })
        .await?;
        proof.verify()?;
        match &proof.operation {
            Operation::PreciseTrade(it) => ensure!(it.trade.note == note && it.price == price),
            other => ensure!(
                price.is_empty() && matches!(other, Operation::Trade(it) if it.note == note)
            ),
        }
    }
    let log = std::fs::read_to_string(&world.node(2).log)?;
    ensure!(log.contains(r#"note "say \"hi\"": accept"#), "{log}");
    let sellers = std::fs::read_to_string(&world.node(1).log)?;
    ensure!(
        !sellers.contains("degrees"),
        "a confirmation logs no note: {sellers}"
    );
    for text in [log, statement(&world, &[], count).await?] {
        let is_escaped = text.contains(r"\u{202e}שלום") && !text.contains('\u{202e}');
        ensure!(is_escaped, "{text}");
    }
    Ok(())
}
