//! Client guarantees at any node: retried writes apply once, linearizable reads are current, pipelined requests are
//! answered in order, rejected requests change nothing, events reach every node, and `synod bench` finds the leader.

use crate::support::events::Listener;
use crate::support::{SYNOD, World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::process::Command;
use tokio::task::JoinSet;

const SOON: Duration = Duration::from_secs(20);
/// On one connection, before any of them is answered.
const PIPELINED: u64 = 200;
const ORDERS: u64 = 80;
const OPERATOR: &str = "the-operators-word-has-32-letters-or-more";
/// From the answer to whoever did something until all others have heard of it.
const HEARD_WITHIN: Duration = Duration::from_millis(500);
/// How somebody's tracing names a request: W3C's own example.
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

struct Answer {
    status: u16,
    /// In small letters.
    head: String,
    body: Value,
}

/// All that comes back on one connection, in its order. An address has a limited number of them, so one may come `from` another.
async fn talk(from: u8, port: u16, reported: &str) -> Result<Vec<Answer>> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, from], 0).into())?;
    let mut stream = socket.connect(([127, 0, 0, 1], port).into()).await?;
    let (mut reading, mut writing) = stream.split();
    let mut heard = Vec::new();
    let reported = writing.write_all(reported.as_bytes());
    let (written, read) = tokio::join!(reported, reading.read_to_end(&mut heard));
    written?;
    read?;
    let (mut answers, mut rest) = (Vec::new(), std::str::from_utf8(&heard)?);
    while !rest.is_empty() {
        let (head, behind) = rest.split_once("\r\n\r\n").context("a head")?;
        let head = head.to_lowercase();
        let status = head.split(' ').nth(1).context("a status")?.parse()?;
        let mut lines = head.lines();
        let length = lines.find_map(|line| line.strip_prefix("content-length: "));
        let (body, next) = behind.split_at(length.context("a length")?.parse()?);
        let body = serde_json::from_str(body)?;
        answers.push(Answer { status, head, body });
        rest = next;
    }
    Ok(answers)
}

/// Every tenth is a read: it has to see the increments before it, and none behind it.
async fn a_pipeline_is_answered_in_its_order(world: &World, leader: u64) -> Result<()> {
    let port = world.node(leader).http;
    let mut value = world.get(leader, "/counter").await?["value"].as_u64();
    // more than the node reads at once
    let padding = "x".repeat(200);
    let requests = (1..=PIPELINED).map(|number| {
        let line = match number % 10 {
            0 => "GET /counter?consistency=local",
            _ => "POST /increment",
        };
        let last = if number == PIPELINED { "close" } else { "keep-alive" };
        format!("{line} HTTP/1.1\r\nhost: localhost\r\nconnection: {last}\r\nx-padding: {padding}\r\n\r\n")
    });
    let answers = talk(1, port, &requests.collect::<String>()).await?;
    ensure!(answers.len() as u64 == PIPELINED, "{}", answers.len());
    for (number, Answer { status, body, .. }) in (1..).zip(answers) {
        let field = if number % 10 == 0 {
            "value"
        } else {
            "new_value"
        };
        value = value.map(|value| value + u64::from(number % 10 != 0));
        let fits = status == 200 && value.is_some() && body[field].as_u64() == value;
        ensure!(fits, "request {number}: {status} {body}, not {value:?}");
    }
    Ok(())
}

/// One key for two orders, and an entry that nobody writes so soon: that read waits, but not for ever.
async fn what_cannot_be_is_refused(port: u16, key: &str) -> Result<()> {
    let url = format!("http://127.0.0.1:{port}");
    let other = client().post(format!("{url}/increment?forward=true"));
    let other = other.header("idempotency-key", key);
    let other = other.body(r#"{"count": 6}"#).send().await?;
    ensure!(other.status() == 422, "{}", other.text().await?);
    let late = client().get(format!("{url}/counter?min_index=1000000000"));
    let late = late.send().await?;
    let told = late.headers().contains_key("retry-after");
    ensure!(late.status() == 503 && told, "{}", late.text().await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increment_retried_at_two_followers_applies_once_and_every_node_reads_it() -> Result<()> {
    let _turn = turn().await;
    let world = World::led_with(&crate::lifecycle::PATIENT).await?;
    let leader = world.leader(Duration::from_secs(15)).await?;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for (follower, again) in followers.iter().zip([false, true]) {
        let port = world.node(*follower).http;
        let url = format!("http://127.0.0.1:{port}/increment?forward=true");
        let request = client().post(url).header("idempotency-key", "7d3f");
        let named = format!("00-{TRACE}-00f067aa0ba902b7-01");
        let request = request.header("traceparent", &named);
        let answer = request.body(r#"{"count": 5}"#).send().await?;
        ensure!(answer.headers().contains_key("idempotency-hit") == again);
        let body: Value = answer.json().await?;
        ensure!(body["new_value"] == 5, "node {follower}: {body}");
        // whoever knows where his order stands waits for just that
        let from = format!("/counter?min_index={}", body["index"]);
        let read = world.get(*follower, &from).await?;
        ensure!(read["value"] == 5, "node {follower}: {read} at {from}");
        let fresh = format!("http://127.0.0.1:{port}/counter?consistency=linearizable");
        let read = client().get(fresh).header("traceparent", &named);
        let read: Value = read.send().await?.json().await?;
        ensure!(
            read["value"] == 5 && read["consistency"] == "linearizable",
            "{read}"
        );
    }
    a_request_is_found_in_the_logs_by_its_own_name(&world, leader, followers[0])?;
    let port = world.node(followers[0]).http;
    let refusals = tokio::spawn(what_cannot_be_is_refused(port, "7d3f"));
    bench(port, "read").await?;
    let answers = bench(port, "counter").await?;
    let read = world.get(leader, "/counter").await?;
    ensure!(read["value"] == 5 + answers, "{read} after {answers}");
    a_pipeline_is_answered_in_its_order(&world, leader).await?;
    let read = world.get(leader, "/counter").await?;
    let counted = PIPELINED - PIPELINED / 10;
    ensure!(read["value"] == 5 + answers + counted, "{read}");
    what_is_done_elsewhere_is_heard(&world, leader, &followers).await?;
    whoever_asks_for_nothing_misses_nothing_at_the_leader(&world, leader).await?;
    refusals.await?
}

/// Every other node says that it may.
async fn whoever_asks_for_nothing_misses_nothing_at_the_leader(
    world: &World,
    leader: u64,
) -> Result<()> {
    for path in ["/counter", "/log", "/balances", "/trades", "/clock"] {
        for node in 1..=3 {
            let told = world.get(node, path).await?["consistency"].clone();
            let expected = match node == leader {
                true => "linearizable",
                false => "local",
            };
            ensure!(told == expected, "node {node}, {path}: {told}");
        }
    }
    Ok(())
}

/// At the follower that was asked, and at the leader to whom it was passed on.
fn a_request_is_found_in_the_logs_by_its_own_name(
    world: &World,
    leader: u64,
    follower: u64,
) -> Result<()> {
    for (id, what) in [
        (follower, "answered POST /increment"),
        (leader, "serving a client request forwarded by a peer"),
        (leader, "serving a read forwarded by a peer"),
    ] {
        let log = std::fs::read_to_string(&world.node(id).log)?;
        let named = |line: &str| line.contains(what) && line.contains(TRACE);
        ensure!(log.lines().any(named), "node {id}: no {what:?} for {TRACE}");
    }
    Ok(())
}

/// An increment at the leader and a trade between two nodes, as the third one tells them; then the same for somebody who was away.
async fn what_is_done_elsewhere_is_heard(
    world: &World,
    leader: u64,
    followers: &[u64],
) -> Result<()> {
    let (seller, third) = (world.node(followers[0]).http, world.node(followers[1]).http);
    let mut listener = Listener::start(third, None).await?;
    let state = listener.hears("state", |_| true).await?;
    ensure!(
        state["leader"] == leader && state["phase"] == "serving",
        "{state}"
    );
    let members = listener.hears("members", |_| true).await?;
    ensure!(members["total_active"] == 3, "{members}");
    let (_, added) = world.increment(leader).await?;
    let done = Instant::now();
    let heard = listener.hears("counter", |counter| counter["value"] == added["new_value"]);
    heard.await.with_context(|| added.to_string())?;
    let increment_took = done.elapsed();

    let wish = json!({ "type": "sell", "with": leader, "amount": 1 });
    let sale = client().post(format!("http://127.0.0.1:{seller}/trades"));
    let sale: Value = sale.json(&wish).send().await?.json().await?;
    let done = Instant::now();
    let id = &sale["trade"]["id"];
    let settled = |trade: &Value| trade["id"] == *id && trade["status"] == "settled";
    let heard = listener.hears("trade", settled).await;
    heard.with_context(|| sale.to_string())?;
    let trade_took = done.elapsed();
    println!("heard of an increment after {increment_took:?}, of a trade after {trade_took:?}");
    let in_time = increment_took < HEARD_WITHIN && trade_took < HEARD_WITHIN;
    ensure!(in_time, "{increment_took:?}, {trade_took:?}");

    let last_id = listener.last_id.take().context("events have ids")?;
    drop(listener);
    let (_, added) = world.increment(leader).await?;
    let mut back = Listener::start(third, Some(&last_id)).await?;
    back.hears("counter", |counter| counter["value"] == added["new_value"])
        .await?;
    let mut lost = Listener::start(third, Some("1-0")).await?;
    let (first, _) = lost.next().await?;
    ensure!(first == "reset", "{first}");
    Ok(())
}

/// An order under its own name, passed on to whoever leads.
async fn wish(port: u16, name: u64) -> Result<(u64, Answer)> {
    let reported = format!(
        "POST /increment?forward=true HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {OPERATOR}\r\nidempotency-key: {name}\r\nconnection: close\r\n\r\n"
    );
    let answer = talk(1 + (name % 2) as u8, port, &reported).await?.pop();
    Ok((name, answer.context("an answer")?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_wait_during_an_outage_and_each_counts_once() -> Result<()> {
    let _turn = turn().await;
    let world = World::led_with(&["--http-token", OPERATOR]).await?;
    let leader = world.leader(SOON).await?;
    let port = world.node(leader).http;
    let followers = || (1..=3).filter(|id| *id != leader);
    // nothing is committed, so everybody waits whom the node lets in
    followers().try_for_each(|id| world.freeze(id))?;
    let mut asked = JoinSet::new();
    for name in 0..ORDERS {
        asked.spawn(wish(port, name));
    }
    let mut told = BTreeMap::new();
    while let Some(answer) = asked.join_next().await {
        let (name, answer) = answer??;
        told.insert(name, answer);
        if told.len() == 1 {
            followers().try_for_each(|id| world.thaw(id))?;
        }
    }
    for (name, before) in told {
        let again = eventually(SOON, "a wish is fulfilled", async || {
            let (_, answer) = wish(port, name).await?;
            ensure!(answer.status == 200, "{}", answer.body);
            Ok(answer)
        });
        let again = again.await.with_context(|| world.logs())?;
        let had_counted = again.head.contains("idempotency-hit");
        let Answer { status, head, body } = before;
        let fits = match status {
            200 => had_counted,
            // nobody knew, and now we do
            504 => true,
            503 => !had_counted && head.contains("retry-after: "),
            _ => false,
        };
        ensure!(fits, "wish {name}: {status} {body}, {had_counted}");
    }
    // by now another may lead, and this one hears of the last of them a moment later
    eventually(SOON, "each counts once", async || {
        let status = world.status(leader).await?;
        ensure!(status["counter_value"] == ORDERS, "{status}");
        Ok(())
    })
    .await
}

/// A second of `synod bench`, of which nothing is refused; how many answers it had.
async fn bench(port: u16, what: &str) -> Result<u64> {
    let url = format!("http://127.0.0.1:{port}");
    let mut bench = Command::new(SYNOD);
    bench.args(["bench", what, "--json", "--url", &url]);
    bench.args(["--clients", "4", "--seconds", "1"]);
    let run = bench.output().await?;
    let told: Value = serde_json::from_slice(&run.stdout)
        .with_context(|| String::from_utf8_lossy(&run.stderr).into_owned())?;
    let answers = told["answers"].as_u64().context("answers")?;
    let is_well = run.status.success() && answers > 0 && told["refused"] == json!({});
    ensure!(is_well, "{told}");
    Ok(answers)
}
