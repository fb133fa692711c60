//! Leaders are cut off from real sockets. One leader must remain, and the counter must match the acknowledged increments.
//!
//! The chain runs alone on host 1 and node N on host N, so a leader can lose its followers, the chain, or both.

use crate::support::class::Class;
use crate::support::lan::Lan;
use crate::support::{eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use synod_wire::message::Kind;

const LONG: Duration = Duration::from_secs(30);
/// Longer than any wait of an election, of a promise or of a connection that notices nothing.
const CUT: Duration = Duration::from_secs(30);

/// Nodes 2 and up on a switch, and their leader.
pub async fn led_with(nodes: u8, spare: u8, options: &[String]) -> Result<Option<(Class, u64)>> {
    let Some(lan) = Lan::on_switch(1 + nodes + spare)? else {
        return Ok(None);
    };
    let mut class = Class::start(lan)?;
    for node in 2..2 + u64::from(nodes) {
        class.join(node, options)?;
    }
    let leader = class.led().await?;
    Ok(Some((class, leader)))
}

/// One increment that has to succeed; the new value. 503 says that nothing was written, and to ask again: a leader may lack
/// its quorum for a moment.
pub async fn count(class: &Class, leader: u64) -> Result<u64> {
    let (status, answer) = eventually(LONG, "the leader has its quorum", async || {
        let answer = class.ask(leader, "POST", "/increment", None).await?;
        ensure!(answer.0 != 503, "node {leader}: {}", answer.1);
        Ok(answer)
    })
    .await
    .with_context(|| class.logs())?;
    ensure!(
        status == 200,
        "node {leader}: {status} {answer}\n{}",
        class.logs()
    );
    answer["new_value"].as_u64().context("new_value")
}

/// One increment that must not.
async fn refused(class: &Class, node: u64) -> Result<u16> {
    let (status, answer) = class.ask(node, "POST", "/increment", None).await?;
    ensure!(
        [403, 503, 504].contains(&status),
        "node {node}, which is no leader: {status} {answer}\n{}",
        class.logs()
    );
    Ok(status)
}

/// Whoever led first hands over to node 4.
async fn highest_leads(class: &Class) -> Result<u64> {
    eventually(LONG, "the highest id leads", async || {
        let leader = class.led().await?;
        ensure!(leader == 4, "node {leader} leads");
        Ok(leader)
    })
    .await
}

/// All but this one agree on another leader.
pub async fn led_without(class: &Class, gone: u64) -> Result<u64> {
    let others: Vec<u64> = class.nodes.keys().copied().filter(|n| *n != gone).collect();
    eventually(LONG, &format!("one leader without {gone}"), async || {
        let mut leaders = Vec::new();
        for node in &others {
            let status = class.get(*node, "/status").await?;
            let leader = status["log_term"]["leader"].as_u64().context("leader")?;
            let named = status["leader_token"] == leader && leader != gone;
            ensure!(named, "node {node}: {}", status["summary"]);
            ensure!(
                status["is_leader"] == (*node == leader),
                "node {node}: {}",
                status["summary"]
            );
            leaders.push(leader);
        }
        let agreed = leaders.windows(2).all(|two| two[0] == two[1]);
        ensure!(agreed, "{leaders:?}");
        leaders.first().copied().context("nobody is left")
    })
    .await
    .with_context(|| class.logs())
}

/// In the end every node shows one leader and the same terms, and as many increments as were acknowledged.
pub async fn check_agreement(class: &Class, acknowledged: u64) -> Result<u64> {
    class.led().await?;
    eventually(LONG, "the same story everywhere", async || {
        let mut stories: Vec<(u64, Value)> = Vec::new();
        for node in class.nodes.keys() {
            let counter = class.get(*node, "/counter").await?;
            let value = counter["value"].as_u64().context("value")?;
            ensure!(
                value == acknowledged,
                "node {node}, expected {acknowledged}: {counter}"
            );
            let status = class.get(*node, "/status").await?;
            ensure!(
                status["unasked_elections"] == 0,
                "node {node} elected by itself"
            );
            stories.push((value, status["log_terms"].clone()));
        }
        let same = stories.windows(2).all(|two| two[0] == two[1]);
        ensure!(same, "{stories:?}");
        Ok(())
    })
    .await
    .with_context(|| class.logs())?;
    // only now: a higher id may have taken over meanwhile
    let leader = class.led().await?;
    for node in class.nodes.keys().filter(|node| **node != leader) {
        let status = refused(class, *node).await?;
        ensure!(status == 403, "a follower names the leader: {status}");
    }
    Ok(leader)
}

/// The first of its two trades reaches nobody, and nobody can ask it: the others hold back the second one.
async fn leaves_a_hole(class: &Class, node: u64) -> Result<()> {
    let others = class.nodes.keys().copied().filter(|other| *other != node);
    let others: Vec<u64> = others.collect();
    let host = u8::try_from(node)?;
    class.lan.hide(host, Kind::TradeRequest, Some(1))?;
    for other in &others {
        let host = u8::try_from(*other)?;
        class.lan.hide(host, Kind::CausalAsk, None)?;
    }
    for with in &others {
        let body = json!({"type": "sell", "with": with, "amount": 1, "wait": false});
        let (status, answer) = class.ask(node, "POST", "/trades", Some(body)).await?;
        ensure!(status == 202, "{status} {answer}");
    }
    eventually(LONG, "the others miss a message", async || {
        for other in &others {
            let clock = class.get(*other, "/clock").await?;
            ensure!(clock["buffered"] == 1, "node {other}: {clock}");
        }
        Ok(())
    })
    .await
    .with_context(|| class.logs())
}

/// The log has closed what its session said: it has registered again by itself, and nothing is left of the hole.
async fn begins_anew(class: &Class, node: u64) -> Result<()> {
    eventually(LONG, "another session", async || {
        let members = class.get(node, "/members").await?["members"].clone();
        let mut members = members.as_array().into_iter().flatten();
        let own = members.find(|member| member["token_id"] == node);
        let own = own.context("not listed")?;
        ensure!(own["incarnation"] == 2, "{own}");
        Ok(())
    })
    .await
    .with_context(|| class.logs())?;
    let home = class.dir.path().join(format!("node{node}"));
    let log = std::fs::read_to_string(home.join("node.log"))?;
    let why = "restarting: the cluster closed this node's trading session";
    ensure!(log.contains(why), "{log}");
    Ok(())
}

/// Its new session trades, and every trade has ended.
async fn trades_again(class: &Class, node: u64) -> Result<()> {
    class.sell(node, 2, 1).await?;
    eventually(LONG, "nothing is open or held back", async || {
        for node in class.nodes.keys() {
            let page = class.get(*node, "/trades").await?;
            let clock = class.get(*node, "/clock").await?;
            let rests = page["open"] == json!([]) && clock["buffered"] == 0;
            ensure!(rests, "node {node}: {page} {clock}");
            let balances = class.get(*node, "/balances").await?;
            ensure!(balances["total_wh"] == 300_000, "node {node}: {balances}");
        }
        Ok(())
    })
    .await
    .with_context(|| class.logs())
}

/// One class for both, in which the highest id takes over soon, and which has room for a fourth machine.
#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn partitioned_highest_id_does_not_lead() -> Result<()> {
    let _turn = turn().await;
    let soon = ["--preempt-after", "2"].map(str::to_owned);
    let Some((mut class, _)) = led_with(3, 1, &soon).await? else {
        return Ok(());
    };
    let done = a_leader_that_was_cut_off_comes_back_as_a_follower_and_its_writes_are_gone(&class);
    done.await.context("a leader that was cut off")?;
    let done = a_fourth_node_joins_while_the_highest_leads_nobody(&mut class).await;
    done.context("a fourth node")
}

/// Cut off from members and chain for half a minute, it answers nobody with success; back again, it follows, and leads
/// when it was well for a while, since its id is the highest. What it said last in the ledger has a hole that the log closes meanwhile, so it comes back
/// with another session.
async fn a_leader_that_was_cut_off_comes_back_as_a_follower_and_its_writes_are_gone(
    class: &Class,
) -> Result<()> {
    let old = highest_leads(class).await?;
    count(class, old).await?;
    leaves_a_hole(class, old).await?;
    class.lan.partition(u8::try_from(old)?)?;
    let cut = Instant::now();
    // it believes still, and writes this into its own log
    refused(class, old).await?;
    let new = led_without(class, old).await?;
    ensure!(count(class, new).await? == 2);
    while cut.elapsed() < CUT {
        refused(class, old).await?;
        ensure!(
            led_without(class, old).await? == new,
            "one election is enough"
        );
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    (2..=4).try_for_each(|host| class.lan.heal(host))?;
    begins_anew(class, old).await?;
    highest_leads(class).await?;
    ensure!(check_agreement(class, 2).await? == old);
    trades_again(class, old).await
}

/// Node 2 sells to node 3 again and again: both say more than anybody keeps for those who missed it.
async fn trade_much(class: &Class) -> Result<()> {
    let wish = json!({"type": "sell", "with": 3, "amount_wh": 1});
    for _ in 0..18 {
        let list = json!(vec![wish.clone(); 64]);
        let (status, answer) = class.ask(2, "POST", "/trades", Some(list)).await?;
        ensure!(answer["success"] == true, "{status} {answer}");
    }
    Ok(())
}

/// It sees the chain and the newcomer's registration, but none of the members: what it writes, nobody takes. Back again it trades, although nobody can
/// hand on all that it missed.
async fn a_fourth_node_joins_while_the_highest_leads_nobody(class: &mut Class) -> Result<()> {
    let old = highest_leads(class).await?;
    let counted = count(class, old).await?;
    let host = u8::try_from(old)?;
    for other in (2..=5).filter(|other| *other != host) {
        class.lan.one_way(host, other)?;
        class.lan.one_way(other, host)?;
    }
    class.join(5, &[])?;
    let new = led_without(class, old).await?;
    ensure!(count(class, new).await? == counted + 1);
    refused(class, old).await?;
    trade_much(class).await?;
    class.lan.heal(host)?;
    check_agreement(class, counted + 1).await?;
    class.sell(2, old, 1).await?;
    class.sell(old, 2, 1).await?;
    Ok(())
}

/// A cut in one direction also leaves TCP links half open, which the simulation does not model.
#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn a_leader_that_only_sends_or_only_receives_is_replaced() -> Result<()> {
    let _turn = turn().await;
    let Some((class, mut leader)) = led_with(3, 0, &["--no-preempt".to_owned()]).await? else {
        return Ok(());
    };
    let class = &class;
    for (round, speaks) in (1..).zip([true, false]) {
        let old = u8::try_from(leader)?;
        for other in (2..=4).filter(|other| *other != old) {
            let (from, to) = if speaks { (other, old) } else { (old, other) };
            class.lan.one_way(from, to)?;
        }
        let new = led_without(class, leader).await?;
        ensure!(count(class, new).await? == round);
        refused(class, leader).await?;
        class.lan.heal(old)?;
        leader = check_agreement(class, round).await?;
    }
    Ok(())
}
