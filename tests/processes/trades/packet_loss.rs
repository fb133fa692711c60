//! Trades under packet loss. All settle in time, and none is lost, invented or left in a queue.

use crate::network::partitions::led_with;
use crate::support::class::Class;
use crate::support::switch::NetworkFaults;
use crate::support::{eventually, turn_alone};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use synod_wire::Wh;

/// Messages that were held back, or asked for: each is one that a lost datagram delayed.
async fn delayed(class: &Class) -> Result<u64> {
    let mut all = 0;
    for node in class.nodes.keys() {
        let ledger = class.get(*node, "/status").await?["ledger"].clone();
        all += ledger["held"].as_u64().unwrap_or(0) + ledger["asked"].as_u64().unwrap_or(0);
    }
    Ok(all)
}

/// How long the network may be well before nothing is open any more, in the profile `lan` and on a machine that stalls. Offers live for twice as long, so
/// none may wait for its expiry. The test prints how long it took.
const REST: Duration = Duration::from_secs(15);
/// Trades in each weather.
const OFFERS: u64 = 10;
/// Lost datagrams in percent, and how many milliseconds a frame takes, half as many more or less. All of the worst at once is a partition, which has
/// tests of its own.
const WEATHERS: [(u8, u64); 4] = [(0, 200), (10, 200), (30, 100), (50, 50)];

/// Frames come late, doubled, turned around or never; for a while one node does not hear another. Then all is well.
#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn every_trade_is_decided_and_queues_drain_under_network_faults() -> Result<()> {
    let _turn = turn_alone().await;
    let stays = ["--no-preempt".to_owned()];
    let Some((class, _)) = led_with(3, 0, &stays).await? else {
        return Ok(());
    };
    let (mut offered, seen) = (0, delayed(&class).await?);
    let mut rests = Vec::new();
    for (seed, (percent, delay_ms)) in (11..).zip(WEATHERS) {
        let network_faults = NetworkFaults {
            delay_ms,
            jitter_ms: delay_ms / 2,
            // links lose some as well
            loss: u64::from(percent.min(2)),
            duplicate: 10,
            late: 10,
        };
        class.lan.network_faults(seed, &network_faults)?;
        (2..=4).try_for_each(|host| class.lan.lose(host, percent))?;
        let declined = offer_in_turns(&class).await?;
        offered += OFFERS - declined;
        class.lan.network_faults(seed, &NetworkFaults::default())?;
        for host in 2..=4 {
            class.lan.lose(host, 0)?;
            class.lan.heal(host)?;
        }
        let healed = Instant::now();
        let rest = at_rest(&class, offered).await;
        rest.with_context(|| format!("after {percent} % loss"))?;
        let rest = healed.elapsed();
        eprintln!(
            "{OFFERS} trades at {percent} % loss, {declined} declined; at rest {rest:.1?} after the weather"
        );
        rests.push(rest.as_secs_f64());
    }
    let rough = delayed(&class).await? > seen;
    ensure!(
        rough,
        "no message came late or was missed: nothing was tried"
    );
    both_sides_were_told(&class).await?;
    let told = json!({"trades": offered, "rest_s": rests});
    eprintln!("weather figures {told}");
    Ok(())
}

/// One after the other sells one credit to the next. In the middle node 3 stops hearing node 2. How many were declined.
async fn offer_in_turns(class: &Class) -> Result<u64> {
    let mut declined = 0;
    for round in 0..OFFERS {
        if round == OFFERS / 2 {
            class.lan.one_way(2, 3)?;
        }
        let (at, with) = (2 + round % 3, 2 + (round + 1) % 3);
        let body = json!({"type": "sell", "with": with, "amount": 1, "wait": false});
        match class.ask(at, "POST", "/trades", Some(body)).await? {
            (202 | 200, _) => {}
            (503, _) => declined += 1,
            (status, answer) => anyhow::bail!("trade {round} at {at}: {status} {answer}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    ensure!(declined <= OFFERS / 2, "{declined} were declined");
    Ok(declined)
}

/// So many trades have ended, on every node, and none of them has left anything.
async fn at_rest(class: &Class, trades: u64) -> Result<()> {
    eventually(REST, "all trades have ended everywhere", async || {
        for node in class.nodes.keys() {
            let page = class.get(*node, "/trades").await?;
            let clock = class.get(*node, "/clock").await?;
            let ended = page["total_trades"] == trades && page["open"] == json!([]);
            ensure!(
                ended && clock["buffered"] == 0,
                "node {node} of {trades}: {page} {clock}"
            );
            let balances = class.get(*node, "/balances").await?;
            let sum = balances["total_wh"] == 300_000 && balances["reserved_wh"] == 0;
            ensure!(sum, "node {node}: {balances}");
        }
        Ok(())
    })
    .await
    .with_context(|| class.logs())
}

/// The owners of payer and payee have read the end of every trade, once; and each node remembers up to where, for its next boot.
async fn both_sides_were_told(class: &Class) -> Result<()> {
    let page = class.get(2, "/trades?limit=1000").await?;
    let trades = page["trades"].as_array().context("trades")?;
    let mut expected: BTreeMap<(u64, String), usize> = BTreeMap::new();
    let mut last: BTreeMap<u64, u64> = BTreeMap::new();
    for trade in trades {
        for (node, line) in lines_of(trade)? {
            *expected.entry((node, line)).or_default() += 1;
            last.insert(node, trade["index"].as_u64().context("index")?);
        }
    }
    ensure!(last.len() == 3, "everybody traded: {last:?}");
    eventually(REST, "both sides were told", async || {
        let mut logs = BTreeMap::new();
        for (node, index) in &last {
            let home = class.dir.path().join(format!("node{node}"));
            let told = std::fs::read_to_string(home.join("told"))?;
            ensure!(
                told == index.to_string(),
                "node {node}: {told}, not {index}"
            );
            logs.insert(*node, std::fs::read_to_string(home.join("node.log"))?);
        }
        for ((node, line), times) in &expected {
            let reported = logs[node].matches(line.as_str()).count();
            ensure!(
                reported == *times,
                "node {node} said {reported} times: {line}"
            );
        }
        Ok(())
    })
    .await
    .with_context(|| class.logs())
}

/// What payer and payee are told of a sale that has ended.
fn lines_of(trade: &Value) -> Result<[(u64, String); 2]> {
    let number = |name: &str| {
        trade[name]
            .as_u64()
            .with_context(|| format!("{name}: {trade}"))
    };
    let (payer, payee, amount) = (number("payer")?, number("payee")?, number("amount_wh")?);
    let credits = Wh(amount);
    let status = trade["status"].as_str().context("status")?;
    if status != "settled" {
        let id = trade["id"].as_str().context("id")?;
        let sold = format!("trade {id} (sell {credits} to Node {payee}) {status}: ");
        let bought = format!("trade {id} of Node {payer} {status}: ");
        return Ok([(payer, sold), (payee, bought)]);
    }
    let (left, has) = (number("payer_balance_wh")?, number("payee_balance_wh")?);
    let (had, before) = (Wh(left + amount), Wh(has - amount));
    let credits = credits.with_unit();
    let sold = format!("SELL {credits} to Node {payee} [{had} -> {}]", Wh(left));
    let bought = format!("BUY {credits} from Node {payer} [{before} -> {}]", Wh(has));
    Ok([(payer, sold), (payee, bought)])
}
