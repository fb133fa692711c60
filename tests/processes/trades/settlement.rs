//! Settlement between real nodes: amounts, refusals, ordering, overdrafts and restarts during a trade. Every node must
//! conserve credits.

use crate::chain::forks::count;
use crate::support;
use crate::support::{World, client_for, eventually, turn, turn_alone};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(15);
/// What three members are credited.
const ISSUED_WH: u64 = 300_000;
/// Who leads changes by death alone, and no offer expires while somebody starts again, however slowly.
const PATIENT: [&str; 3] = ["--no-preempt", "--offer-ttl", "300"];

/// POST /trades at this node: status and body.
async fn trade(
    world: &World,
    at: u64,
    side: &str,
    with: u64,
    amount: Value,
) -> Result<(u16, Value)> {
    let body = json!({"type": side, "with": with, "amount": amount});
    post(world.node(at).http, &body).await
}

pub async fn post(port: u16, body: &Value) -> Result<(u16, Value)> {
    let answer = client_for(Duration::from_secs(40))
        .post(format!("http://127.0.0.1:{port}/trades"))
        .json(body)
        .send()
        .await?;
    Ok((answer.status().as_u16(), answer.json().await?))
}

/// Balances in Wh by token, as this node shows them; their sum is what was issued.
pub async fn balances(world: &World, at: u64) -> Result<Vec<u64>> {
    let shown = world.get(at, "/balances").await?;
    let list = shown["balances"]
        .as_array()
        .with_context(|| shown.to_string())?;
    let wh: Vec<u64> = list
        .iter()
        .filter_map(|b| b["balance_wh"].as_u64())
        .collect();
    ensure!(wh.len() == list.len(), "{shown}");
    ensure!(
        wh.iter().sum::<u64>() == shown["issued_wh"],
        "node {at}: {shown}"
    );
    Ok(wh)
}

/// Every running node shows these balances.
async fn all_have(world: &World, wh: &[u64]) -> Result<()> {
    eventually(SOON, &format!("balances {wh:?} everywhere"), async || {
        for node in world.running() {
            let found = balances(world, node.id).await?;
            ensure!(found == wh, "node {}: {found:?}", node.id);
        }
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

/// Log and people agree: every node lists the same decided trades, and nothing is open.
async fn all_decided(world: &World, count: u64) -> Result<Vec<Value>> {
    eventually(
        SOON,
        &format!("{count} decided trades everywhere"),
        async || {
            let mut lists = Vec::new();
            for node in world.running() {
                let page = world.get(node.id, "/trades?limit=1000").await?;
                ensure!(page["total_trades"] == count, "node {}: {page}", node.id);
                ensure!(
                    page["open"] == json!([]),
                    "node {}: {}",
                    node.id,
                    page["open"]
                );
                lists.push(page["trades"].clone());
            }
            ensure!(lists.windows(2).all(|two| two[0] == two[1]), "{lists:?}");
            Ok(lists[0].as_array().cloned().unwrap_or_default())
        },
    )
    .await
    .with_context(|| world.logs())
}

async fn arrived(world: &World, at: u64, kind: &str) -> Result<(u64, u64)> {
    let ways = world.status(at).await?["frames"]["by_way"].clone();
    let count = |way: &str| ways[way][kind].as_u64().unwrap_or(0);
    Ok((count("multicast") + count("unicast"), count("link")))
}

/// How many have been decided, when every node shows as many.
async fn decided(world: &World) -> Result<u64> {
    eventually(SOON, "as many trades everywhere", async || {
        let mut totals = BTreeSet::new();
        for node in world.running() {
            let page = world.get(node.id, "/trades?limit=1").await?;
            totals.insert(page["total_trades"].as_u64().context("total_trades")?);
        }
        ensure!(totals.len() == 1, "{totals:?}");
        totals.pop_first().context("nobody runs")
    })
    .await
}

/// Everything that this member has, in credits.
async fn all_of(world: &World, member: u64) -> Result<Value> {
    let wh = balances(world, 1).await?[usize::try_from(member - 1)?];
    Ok(json!(wh as f64 / 1_000.0))
}

/// One world for all of them, which say by their names what is wrong. Nobody takes over from a healthy leader, and none is missed in a hurry, so that an
/// election would be the trades' fault.
#[tokio::test(flavor = "multi_thread")]
async fn trades_settle_everywhere_once_and_nothing_else_moves() -> Result<()> {
    let _turn = turn().await;
    let world = World::led_with(&["--no-preempt", "--heartbeat-timeout", "10"]).await?;
    let done = a_sale_and_a_purchase_move_credits_everywhere_and_travel_as_datagrams(&world).await;
    done.context("a sale and a purchase")?;
    let done = what_is_no_trade_is_refused_with_the_reason_and_moves_nothing(&world).await;
    done.context("what is no trade")?;
    let done = a_leader_that_is_no_party_sees_a_trade_first_in_the_frames(&world).await;
    done.context("a leader that is no party")?;
    let done = clocks_stand_still_while_nobody_trades(&world).await;
    done.context("clocks while nobody trades")?;
    let done = two_sales_of_everything_settle_once_and_so_do_two_purchases(&world).await;
    done.context("two sales of everything")
}

async fn a_sale_and_a_purchase_move_credits_everywhere_and_travel_as_datagrams(
    world: &World,
) -> Result<()> {
    let (status, sold) = trade(world, 1, "sell", 2, json!(30)).await?;
    ensure!(status == 200 && sold["success"] == true, "{status} {sold}");
    let (status, bought) = trade(world, 1, "buy", 3, json!("10")).await?;
    ensure!(status == 200, "{status} {bought}");
    all_have(world, &[80_000, 130_000, 90_000]).await?;

    let history = all_decided(world, 2).await?;
    let seen: Vec<_> = history
        .iter()
        .map(|t| (&t["payer"], &t["payee"], &t["amount"], &t["status"]))
        .collect();
    ensure!(
        json!(seen) == json!([[1, 2, 30.0, "settled"], [3, 1, 10.0, "settled"]]),
        "{seen:?}"
    );

    // peer to peer: everybody got request and answer as datagrams, and none went over HTTP or a link
    for (node, requests, confirms) in [(1, 0, 2), (2, 2, 1), (3, 2, 1)] {
        // the log may be faster than what is said to everybody
        eventually(SOON, "requests and answers arrive", async || {
            let (asked, over_link) = arrived(world, node, "TRADE_REQUEST").await?;
            ensure!(
                asked >= requests && over_link == 0,
                "node {node}: {asked} {over_link}"
            );
            let (answered, over_link) = arrived(world, node, "TRADE_CONFIRM").await?;
            ensure!(
                answered >= confirms && over_link == 0,
                "node {node}: {answered} {over_link}"
            );
            Ok(())
        })
        .await?;
    }

    let (status, sold) = trade(world, 1, "sell", 2, json!(2.5)).await?;
    ensure!(status == 200, "{status} {sold}");
    all_have(world, &[77_500, 132_500, 90_000]).await
}

async fn what_is_no_trade_is_refused_with_the_reason_and_moves_nothing(
    world: &World,
) -> Result<()> {
    let before = balances(world, 1).await?;
    let rows = [
        ("sell", json!(2), json!(200), 409, "insufficient balance"),
        ("buy", json!(2), json!(200), 409, "Insufficient credits"),
        (
            "sell",
            json!(1),
            json!(5),
            409,
            "Cannot trade with yourself",
        ),
        (
            "sell",
            json!(9),
            json!(5),
            409,
            "Node 9 is not available in the system",
        ),
        ("sell", json!(2), json!(0), 400, "positive"),
        ("sell", json!(2), json!(-5), 400, "credits"),
        ("sell", json!(2), json!("ten"), 400, "credits"),
        ("sell", json!(2), json!(1.2345), 400, "three decimals"),
        ("sell", json!("two"), json!(5), 400, ""),
        ("lend", json!(2), json!(5), 400, ""),
    ];
    for (side, with, amount, expected, words) in rows {
        let body = json!({"type": side, "with": with, "amount": amount});
        let (status, answer) = post(world.node(1).http, &body).await?;
        ensure!(
            status == expected && answer["error"].as_str().is_some_and(|e| e.contains(words)),
            "{body}: expected {expected} {words:?}, found {status} {answer}"
        );
    }
    all_have(world, &before).await
}

async fn two_sales_of_everything_settle_once_and_so_do_two_purchases(world: &World) -> Result<()> {
    let before = decided(world).await?;
    let all = all_of(world, 1).await?;
    let (one, two) = tokio::try_join!(
        trade(world, 1, "sell", 2, all.clone()),
        trade(world, 1, "sell", 3, all)
    )?;
    let settled = |answers: [&(u16, Value); 2]| answers.iter().filter(|a| a.0 == 200).count();
    // an order that was declined before it left made no trade; whatever was offered did
    let offered = |answers: [&(u16, Value); 2]| {
        answers.iter().filter(|a| a.1["trade"].is_object()).count() as u64
    };
    ensure!(settled([&one, &two]) == 1, "{one:?} {two:?}");
    let sales = before + offered([&one, &two]);
    // whoever holds it now is asked for all that he has by both others at once
    let rich = if one.0 == 200 { 2 } else { 3 };
    all_decided(world, sales).await?;
    ensure!(balances(world, 3).await?[0] == 0, "all was sold");
    let others: Vec<u64> = (1..=3).filter(|n| *n != rich).collect();
    let all = all_of(world, rich).await?;
    let (one, two) = tokio::try_join!(
        trade(world, others[0], "buy", rich, all.clone()),
        trade(world, others[1], "buy", rich, all)
    )?;
    ensure!(settled([&one, &two]) == 1, "{one:?} {two:?}");
    ensure!(
        offered([&one, &two]) == 2,
        "who buys is not asked for credits"
    );
    all_decided(world, sales + 2).await?;
    for node in 1..=3 {
        let wh = balances(world, node).await?;
        ensure!(wh.iter().sum::<u64>() == ISSUED_WH, "node {node}: {wh:?}");
    }
    Ok(())
}

/// A third party that leads: what does its log say, and in which order?
async fn a_leader_that_is_no_party_sees_a_trade_first_in_the_frames(world: &World) -> Result<()> {
    let leader = world.leader(SOON).await?;
    let parties: Vec<u64> = (1..=3).filter(|n| *n != leader).collect();
    let (status, done) = trade(world, parties[0], "sell", parties[1], json!(7)).await?;
    ensure!(status == 200, "{status} {done}");
    let id = done["trade"]["id"].as_str().context("id")?.to_owned();
    let log = eventually(SOON, "the leader's log names the trade", async || {
        let log = std::fs::read_to_string(&world.node(leader).log)?;
        ensure!(
            log.contains(&format!("entry Settle {id}")),
            "no Settle {id} yet"
        );
        Ok(log)
    })
    .await?;
    let place = |text: String| {
        log.find(&text)
            .with_context(|| format!("{text:?} in\n{log}"))
    };
    let request = place(format!("TRADE_REQUEST {id} delivered"))?;
    let confirm = place(format!("TRADE_CONFIRM {id} delivered: accepted"))?;
    let settle = place(format!("entry Settle {id}"))?;
    ensure!(
        request < confirm && confirm < settle,
        "{request} {confirm} {settle}"
    );
    Ok(())
}

/// Nothing is open or kept back anywhere, and the payer has sold so many tens.
async fn sold(world: &World, payer: u64, tens: u64) -> Result<()> {
    eventually(
        Duration::from_secs(60),
        "every sale settled, once",
        async || {
            for node in 1..=3 {
                let page = world.get(node, "/trades?limit=1000").await?;
                ensure!(page["open"] == json!([]), "node {node}: {page}");
                let wh = balances(world, node).await?;
                ensure!(wh.iter().sum::<u64>() == ISSUED_WH, "node {node}: {wh:?}");
                let kept = world.get(node, "/balances").await?["reserved_wh"].clone();
                ensure!(kept == 0, "node {node} still keeps {kept} back");
                ensure!(
                    wh[payer as usize - 1] == 100_000 - tens * 10_000,
                    "node {node}: {wh:?}"
                );
            }
            Ok(())
        },
    )
    .await
    .with_context(|| world.logs())
}

/// The trade cannot end before the death: the payee sleeps. Whoever restarts offers, or answers, in a new session.
#[tokio::test(flavor = "multi_thread")]
async fn a_trade_that_a_crash_interrupts_is_offered_again_and_settles_once() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led_with(&PATIENT).await?;
    let leader = world.leader(SOON).await?;
    let (payer, payee) = if leader == 1 { (2, 3) } else { (1, 5 - leader) };
    let offer = json!({"type": "sell", "with": payee, "amount": 10, "wait": false});
    for (round, victim) in [(1, payer), (2, payee)] {
        world.freeze(payee)?;
        let (status, answer) = post(world.node(payer).http, &offer).await?;
        ensure!(status == 202, "{status} {answer}");
        world.kill(victim)?;
        world.start(victim)?;
        if victim == payer {
            // the payee sleeps until the payer's new session is in the log: the old offer can settle no more
            eventually(SOON, "the payer speaks again", async || {
                let status = world.status(payer).await?;
                ensure!(status["phase"] == "serving", "{}", status["summary"]);
                Ok(())
            })
            .await?;
            world.thaw(payee)?;
        }
        sold(&world, payer, round).await?;
    }
    let log = std::fs::read_to_string(&world.node(payer).log)?;
    let anew = log.matches("; offered again as").count();
    ensure!(anew == 1, "the payer's outbox spoke {anew} times:\n{log}");
    Ok(())
}

/// The owners of both sides have read that the payer sold another ten, also whoever was dead when it happened. No other sale has the same balances.
async fn both_were_told(world: &World, payer: u64, payee: u64, tens: u64) -> Result<()> {
    let (before, after) = ((tens - 1) * 10, tens * 10);
    let (left, has) = (100 - after, 100 + after);
    let lines = [
        (
            payer,
            format!(
                "SELL 10 credits to Node {payee} [{} -> {left}]",
                100 - before
            ),
        ),
        (
            payee,
            format!(
                "BUY 10 credits from Node {payer} [{} -> {has}]",
                100 + before
            ),
        ),
    ];
    eventually(SOON, "both sides were told", async || {
        for (node, line) in &lines {
            let log = std::fs::read_to_string(&world.node(*node).log)?;
            ensure!(log.contains(line), "node {node} never said {line:?}");
        }
        Ok(())
    })
    .await
}

/// This party knows that both agree, and sleeps while the log decides without it.
async fn settled_without(world: &World, party: u64, leader: u64, trade: &str) -> Result<()> {
    let confirmed = format!("TRADE_CONFIRM {trade} delivered");
    let started = Instant::now();
    while !std::fs::read_to_string(&world.node(party).log)?.contains(&confirmed) {
        ensure!(
            started.elapsed() < SOON,
            "node {party} never logged {confirmed:?}"
        );
        tokio::time::sleep(Duration::from_micros(200)).await;
    }
    world.freeze(party)?;
    world.thaw(leader)?;
    eventually(SOON, "the log decides it", async || {
        let page = world.get(leader, "/trades?limit=1000").await?;
        let decided = page["trades"].as_array().context("trades")?;
        ensure!(decided.iter().any(|t| t["id"] == trade), "{page}");
        Ok(())
    })
    .await
}

/// `src/ledger/tests/world/crashes.rs` tries a crash at each step of a trade.
#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn a_party_that_crashes_before_the_settlement_reports_it_after_its_restart() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led_with(&PATIENT).await?;
    let leader = world.leader(SOON).await?;
    let (payer, payee) = if leader == 1 { (2, 3) } else { (1, 5 - leader) };
    for (round, victim) in [(1, payer), (2, payee)] {
        // The leader is paused, so the trade stays undecided until the party is paused too.
        let leader = world.leader(SOON).await?;
        world.freeze(leader)?;
        let body = json!({"type": "sell", "with": payee, "amount": 10, "wait": false});
        let (status, answer) = post(world.node(payer).http, &body).await?;
        ensure!(status == 202 || status == 200, "{status} {answer}");
        let trade = answer["trade"]["id"].as_str().context("an id")?;
        settled_without(&world, victim, leader, trade).await?;
        world.kill(victim)?;
        world.start(victim)?;
        world.all_speak(Duration::from_secs(30)).await?;
        // who says that it serves may trade: the log lists its new session
        let another = if victim == 3 { 2 } else { 3 };
        let too_much = json!({"type": "sell", "with": another, "amount": 1_000});
        let (status, answer) = post(world.node(victim).http, &too_much).await?;
        let judged = answer.to_string().contains("insufficient balance");
        ensure!(status == 409 && judged, "{status} {answer}");
        let what = || format!("round {round}: node {victim} crashed");
        sold(&world, payer, round).await.with_context(what)?;
        let told = both_were_told(&world, payer, payee, round).await;
        told.with_context(what)?;
    }
    Ok(())
}

/// So many tiny sales by node 1, in lists, many at a time, each with a name; whoever is told that too many are open, or that nobody knows yet, asks again.
async fn offer_many(world: &World, total: u64) -> Result<()> {
    let port = world.node(1).http;
    let names: Vec<u64> = (0..total).collect();
    let clients: Vec<_> = names
        .chunks(usize::try_from(total.div_ceil(8))?)
        .map(|mine| tokio::spawn(offer_each(port, mine.to_vec())))
        .collect();
    for client in clients {
        client.await??;
    }
    Ok(())
}

async fn offer_each(port: u16, mut names: Vec<u64>) -> Result<()> {
    while !names.is_empty() {
        let now = names.len().min(64);
        let wish = |name: &u64| json!({"type": "sell", "with": 2, "amount_wh": 1, "wait": false, "key": format!("tiny {name}")});
        let wishes: Vec<Value> = names[..now].iter().map(wish).collect();
        let (status, answer) = post(port, &json!(wishes)).await?;
        let rows = answer["trades"].as_array();
        let rows = rows.with_context(|| format!("{status} {answer}"))?;
        ensure!(rows.len() == now, "{answer}");
        let again = |row: &Value| row["status"] == 503 || row["status"] == 504;
        let done = |row: &Value| row["success"].is_boolean() && row["status"] != 409;
        ensure!(rows.iter().all(|row| again(row) || done(row)), "{answer}");
        let asked: Vec<u64> = names.drain(..now).collect();
        let told = asked.iter().zip(rows);
        let left: Vec<u64> = told
            .filter(|(_, row)| again(row))
            .map(|(n, _)| *n)
            .collect();
        if !left.is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        names.extend(left);
    }
    Ok(())
}

/// Everything that the log says, and the clock of what was delivered; but for what is each node's own.
pub async fn show_the_same(world: &World, one: u64, other: u64) -> Result<()> {
    let shared = async |node: u64, path: &str| -> Result<Value> {
        let mut body = world.get(node, path).await?;
        for own in [
            "instance_id",
            "token_id",
            "balance",
            "balance_wh",
            "applied_index",
            "consistency",
        ] {
            body.as_object_mut().and_then(|o| o.remove(own));
        }
        Ok(body)
    };
    for path in [
        "/log",
        "/balances",
        "/trades?limit=1000",
        "/trades?from=1000&limit=1000",
        "/clock",
    ] {
        let (theirs, ours) = (shared(one, path).await?, shared(other, path).await?);
        ensure!(theirs == ours, "{path}: {theirs} {ours}");
    }
    Ok(())
}

/// A member that comes when the log is long: it gets log, balances, trades and clock, and trades.
#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn a_late_joiner_gets_everything_there_was() -> Result<()> {
    let _turn = turn_alone().await;
    let mut world = World::founded(support::anvil::TestChain::chosen()?, 3, 2).await?;
    for node in [1, 2] {
        world.start(node)?;
        world.adopt(node).await?;
    }
    world.leader(SOON).await?;
    count(&world, 50).await?;
    // more messages of one author than anybody keeps for those who missed them
    let total = std::env::var("SYNOD_TRADES").map_or(8_000, |n| n.parse().expect("a number"));
    let offered = Instant::now();
    offer_many(&world, total).await?;
    all_decided_up_to(&world, total).await?;
    let per_s = total as f64 / offered.elapsed().as_secs_f64();
    world.start(3)?;
    world.adopt(3).await?;
    let adopted = Instant::now();
    world.all_speak(Duration::from_secs(30)).await?;
    let all = eventually(SOON, "node 3 has every trade", async || {
        let page = world.get(3, "/trades?limit=1").await?;
        ensure!(page["total_trades"] == total, "{}", page["total_trades"]);
        Ok(adopted.elapsed())
    })
    .await?;
    // whoever checks thousands of signatures again is late: the others' word for the state was enough
    let log = world.status(3).await?["log"].clone();
    ensure!(log["begins"].as_u64() > Some(50), "{log}");
    let told = json!({"trades": total, "per_s": per_s, "seconds": all.as_secs_f64()});
    eprintln!("join figures {told}");
    eventually(SOON, "node 3 has what node 1 has", async || {
        show_the_same(&world, 1, 3).await?;
        let seated = world.get(1, "/members").await?["members"][2]["seated"].clone();
        ensure!(seated == true, "node 3 has no seat yet");
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;
    let (status, answer) = trade(&world, 3, "sell", 1, json!(2.5)).await?;
    ensure!(status == 200, "{status} {answer}");
    all_have(&world, &[100_000 - total + 2_500, 100_000 + total, 97_500]).await
}

async fn all_decided_up_to(world: &World, count: u64) -> Result<()> {
    let within = Duration::from_secs(60);
    eventually(within, &format!("{count} decided trades"), async || {
        let page = world.get(2, "/trades?limit=1").await?;
        ensure!(page["total_trades"] == count, "{}", page["total_trades"]);
        Ok(())
    })
    .await
}

/// `SYNOD_IDLE_S=60` watches for a minute; so long in virtual time: `idle_ledger_sends_nothing_and_changes_nothing` in `src/ledger/tests/world/limits.rs`.
fn idle() -> Duration {
    let seconds = std::env::var("SYNOD_IDLE_S").map_or(2, |s| s.parse().expect("seconds"));
    Duration::from_secs(seconds)
}

async fn clocks_stand_still_while_nobody_trades(world: &World) -> Result<()> {
    let decided = decided(world).await?;
    let (status, answer) = trade(world, 2, "sell", 1, json!(1)).await?;
    ensure!(status == 200, "{answer}");
    all_decided(world, decided + 1).await?;
    let look = async || -> Result<Vec<Value>> {
        let mut all = Vec::new();
        for node in 1..=3 {
            let clock = world.get(node, "/clock?consistency=local").await?;
            all.push(clock["entries"].clone());
        }
        Ok(all)
    };
    let before = eventually(SOON, "one clock everywhere", async || {
        let clocks = look().await?;
        ensure!(clocks.windows(2).all(|two| two[0] == two[1]), "{clocks:?}");
        Ok(clocks)
    })
    .await?;
    let spent = async || -> Result<Vec<u128>> {
        let mut all = Vec::new();
        for member in world.chain.view().await?.members {
            all.push(world.chain.balance_wei(member.wallet).await?);
        }
        Ok(all)
    };
    let (gas, term) = (spent().await?, world.chain.view().await?.term);
    let until = Instant::now() + idle();
    while Instant::now() < until {
        ensure!(look().await? == before, "a clock moved");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    ensure!(spent().await? == gas, "somebody sent a transaction");
    ensure!(world.chain.view().await?.term == term, "an election");
    Ok(())
}
