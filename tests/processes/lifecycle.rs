//! A cluster bootstraps, elects a leader, commits, crashes and restarts.

use crate::support;
use crate::support::{World, eventually};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_wire::Term;

const SOON: Duration = Duration::from_secs(60);
/// A machine that stalls for less than 4 s is no reason to elect, and whoever leads stays.
pub const PATIENT: [&str; 3] = ["--heartbeat-timeout", "2", "--no-preempt"];

pub async fn count(world: &World, leader: u64, times: u64) -> Result<u64> {
    let mut last = 0;
    for _ in 0..times {
        last = world.add(leader).await?;
    }
    Ok(last)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_from_nothing_elect_one_leader_and_count_to_a_hundred() -> Result<()> {
    let _turn = support::turn().await;
    let world = World::led_with(&["--preempt-after", "1"]).await?;
    // whoever was there first may lead first
    let leader = eventually(
        SOON,
        "among equally fresh nodes the highest id wins",
        async || {
            let leader = world.leader(SOON).await?;
            ensure!(leader == 3, "node {leader} leads");
            Ok(leader)
        },
    )
    .await?;
    assert_eq!(count(&world, leader, 100).await?, 100);
    world.all_count(100, SOON).await?;
    for id in 1..=3 {
        let log = world.get(id, "/log").await?;
        let operations = log["operations"].as_array().context("operations")?;
        assert_eq!(operations.len(), 100);
        for (n, operation) in operations.iter().enumerate() {
            assert_eq!(operation["new_value"], n as u64 + 1);
            assert_eq!(operation["operation"], "increment");
            assert!(operation["timestamp"].as_f64().context("timestamp")? > 1.7e9);
        }
    }
    eventually(SOON, "a follower knows whom to ask", async || {
        a_follower_refuses_an_increment(&world, leader).await
    })
    .await?;
    the_engine_never_elected_by_itself(&world).await?;
    every_term_names_its_transaction(&world).await?;
    // one that travels between two looks is counted at one end only
    eventually(SOON, "what was received was sent", async || {
        ballots_travelled_as_frames(&world).await
    })
    .await
}

async fn a_follower_refuses_an_increment(world: &World, leader: u64) -> Result<()> {
    let (code, body) = world.increment(1).await?;
    ensure!(code == 403, "{code} {body}");
    ensure!(
        body["error"] == "Only leader can increment counter",
        "{body}"
    );
    ensure!(body["leader"]["token_id"] == leader, "{body}");
    let url = body["leader"]["url"].as_str().context("the leader's url")?;
    ensure!(
        url.ends_with(&format!(":{}", world.node(leader).http)),
        "{url}"
    );
    Ok(())
}

async fn the_engine_never_elected_by_itself(world: &World) -> Result<()> {
    for node in &world.nodes {
        assert_eq!(
            world.status(node.id).await?["unasked_elections"],
            0,
            "node {}",
            node.id
        );
    }
    Ok(())
}

/// Every term of every log names the transaction in which the contract elected just this leader.
async fn every_term_names_its_transaction(world: &World) -> Result<()> {
    let mut leaders: BTreeMap<u64, u64> = BTreeMap::new();
    for node in world.running() {
        let terms = world.status(node.id).await?["log_terms"].clone();
        for start in terms.as_array().context("log_terms")? {
            let number = |name: &str| start[name].as_u64().with_context(|| name.to_owned());
            let (term, leader, block) = (number("term")?, number("leader")?, number("block")?);
            let (to, mined) = world
                .transaction(start["tx"].as_str().context("tx")?)
                .await?;
            assert_eq!((to, mined), (world.contract.to_string(), block));
            let record = world
                .chain
                .election(Term(term), block)
                .await?
                .context("LeaderElected")?;
            assert_eq!(
                record.tx.to_string(),
                start["tx"],
                "term {term} names another transaction"
            );
            assert_eq!(
                record.leader.0, leader,
                "term {term}: the contract elected another"
            );
            assert_eq!(
                *leaders.entry(term).or_insert(leader),
                leader,
                "two leaders in term {term}"
            );
        }
    }
    ensure!(!leaders.is_empty(), "no log names a term");
    Ok(())
}

/// Every ballot that one node says it received, another says it sent; and there was a quorum of them.
async fn ballots_travelled_as_frames(world: &World) -> Result<()> {
    let mut sent = BTreeMap::new();
    let mut received = BTreeMap::new();
    for node in &world.nodes {
        let frames = world.status(node.id).await?["frames"].clone();
        for kind in ["BALLOT_REQUEST", "BALLOT"] {
            *sent.entry(kind).or_insert(0) += frames["sent"][kind].as_u64().unwrap_or(0);
            *received.entry(kind).or_insert(0) += frames["received"][kind].as_u64().unwrap_or(0);
        }
    }
    for kind in ["BALLOT_REQUEST", "BALLOT"] {
        ensure!(received[kind] >= 1, "{kind}: {received:?}");
        ensure!(
            received[kind] <= sent[kind],
            "{kind}: sent {sent:?}, received {received:?}"
        );
    }
    Ok(())
}

/// One world that dies in parts, then as a whole; each story says which one failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_survives_a_leader_crash_and_a_full_restart() -> Result<()> {
    let _turn = support::turn().await;
    let mut world = World::led_with(&PATIENT).await?;
    let done = a_killed_leader_is_replaced_and_comes_back_muted_then_speaks(&mut world).await;
    done.context("a killed leader")?;
    let done = all_three_killed_and_restarted_go_on_from_their_disks(&mut world).await;
    done.context("all three killed")?;
    let done = a_node_that_is_told_to_stop_says_leave_once_and_ends_with_0(&mut world).await;
    done.context("a node that is told to stop")
}

async fn a_killed_leader_is_replaced_and_comes_back_muted_then_speaks(
    world: &mut World,
) -> Result<()> {
    let witness = Witness::start(world);
    let first = world.leader(SOON).await?;
    count(world, first, 100).await?;
    let term = world.chain.view().await?.term;
    world.kill(first)?;

    let second = world.leader_after(term, SOON).await?;
    assert_ne!(second, first);
    assert_eq!(count(world, second, 5).await?, 105, "the counter goes on");

    world.start(first)?;
    eventually(
        SOON,
        "the killed node was muted and caught up",
        async || {
            let log = std::fs::read_to_string(&world.node(first).log)?;
            ensure!(log.contains("recovering after a restart"), "never muted");
            ensure!(
                log.contains("voting and serving reads again"),
                "never unmuted"
            );
            Ok(())
        },
    )
    .await
    .with_context(|| world.logs())?;
    world.all_speak(SOON).await?;
    let leader = world.leader(SOON).await?;
    assert_eq!(
        leader, second,
        "a returning node does not disturb the office"
    );
    count(world, leader, 1).await?;
    world.all_count(106, SOON).await?;
    the_engine_never_elected_by_itself(world).await?;
    every_term_names_its_transaction(world).await?;
    let leaders = witness.end().await?;
    println!("leaders by term, as the nodes said: {leaders:?}");
    assert!(leaders.len() >= 2, "both terms were seen: {leaders:?}");
    assert!(
        leaders.values().all(|l| l.len() == 1),
        "two leaders in a term: {leaders:?}"
    );
    a_restart_is_no_alarm(world)
}

/// Each boot has a certificate of its own, which the others meet before the chain shows them why.
fn a_restart_is_no_alarm(world: &World) -> Result<()> {
    for node in &world.nodes {
        let log = std::fs::read_to_string(&node.log)?;
        let alarm = |line: &&str| line.contains("WARN") && line.contains("link refused");
        let alarm = log.lines().find(alarm);
        ensure!(alarm.is_none(), "node {}: {alarm:?}", node.id);
    }
    Ok(())
}

/// Asks all nodes all the time who leads; ends with what they said: at most one leader in each term.
struct Witness(
    tokio::task::JoinHandle<BTreeMap<u64, BTreeSet<u64>>>,
    tokio::sync::watch::Sender<bool>,
);

impl Witness {
    fn start(world: &World) -> Self {
        let ports: Vec<(u64, u16)> = world
            .nodes
            .iter()
            .map(|node| (node.id, node.http))
            .collect();
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let asking = tokio::spawn(async move {
            let mut leaders: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
            while !*stopped.borrow() {
                for (id, port) in &ports {
                    // nobody answers for a dead one
                    let Ok(status) = support::ask(*port, "/status").await else {
                        continue;
                    };
                    if status["is_leader"] == true {
                        let term = status["log_term"]["term"].as_u64().unwrap_or(0);
                        leaders.entry(term).or_default().insert(*id);
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            leaders
        });
        Self(asking, stop)
    }

    async fn end(self) -> Result<BTreeMap<u64, BTreeSet<u64>>> {
        self.1.send_replace(true);
        Ok(self.0.await?)
    }
}

async fn all_three_killed_and_restarted_go_on_from_their_disks(world: &mut World) -> Result<()> {
    let leader = world.leader(SOON).await?;
    let counted = count(world, leader, 10).await?;
    let page = world.get(leader, "/log?limit=4").await?;
    let term = world.chain.view().await?.term;
    for id in 1..=3 {
        world.kill(id)?;
    }
    for id in 1..=3 {
        world.start(id)?;
    }
    let leader = world.leader_after(term, SOON).await?;
    world.all_speak(SOON).await?;
    assert_eq!(count(world, leader, 1).await?, counted + 1);
    world.all_count(counted + 1, SOON).await?;
    // whoever was reading the log goes on where he was, at any of them, whoever leads next
    for id in 1..=3 {
        let path = format!("/log?consistency=local&from={}", page["next"]);
        let rest = world.get(id, &path).await?;
        let first = &rest["operations"][0]["new_value"];
        assert_eq!((first, &rest["next"]), (&json!(5), &Value::Null), "{rest}");
        eventually(SOON, "every part of a node is well", async || {
            let parts = world.get(id, "/readyz?verbose").await?;
            let parts = parts.as_array().context("a list")?;
            ensure!(parts.iter().all(|part| part["ok"] == true), "{parts:?}");
            Ok(())
        })
        .await?;
    }
    let status = world.status(leader).await?;
    assert!(
        status["cold_starts"].as_u64().context("cold_starts")? >= 1,
        "a cold start is visible: {status}"
    );
    // it may have been followed by another election
    let terms = status["log_terms"].as_array().context("log_terms")?;
    let muted = |term: &Value| term["voted_muted"].as_array().map_or(0, Vec::len);
    assert!(terms.iter().any(|term| muted(term) > 0), "{status}");
    Ok(())
}

async fn a_node_that_is_told_to_stop_says_leave_once_and_ends_with_0(
    world: &mut World,
) -> Result<()> {
    let leader = world.leader(SOON).await?;
    let (goes, stays) = if leader == 1 { (2, 3) } else { (1, leader) };
    let ended = world.stop(goes, SOON).await?;
    ensure!(ended.code() == Some(0), "{ended}");
    eventually(SOON, "LEAVE arrives", async || {
        let status = world.status(stays).await?;
        let heard = status["frames"]["received"]["LEAVE"].as_u64();
        ensure!(heard >= Some(1), "{}", status["frames"]["received"]);
        Ok(())
    })
    .await?;
    let log = eventually(SOON, "and is told", async || {
        let log = std::fs::read_to_string(&world.node(stays).log)?;
        ensure!(log.contains(&format!("Node {goes} LEFT")), "{log}");
        Ok(log)
    })
    .await?;
    let told = log.matches(&format!("Node {goes} LEFT")).count();
    ensure!(told == 1, "told {told} times:\n{log}");
    Ok(())
}

/// The contract has a member list for a moment only, and the only other voter sleeps through it: whoever read the chain since
/// could never bear it out, and the log would stand still for ever.
#[tokio::test]
async fn a_follower_verifies_a_missed_membership_at_its_block() -> Result<()> {
    let _turn = support::turn().await;
    let mut world = World::founded(support::anvil::TestChain::chosen()?, 4, 2).await?;
    for node in [1, 2] {
        world.start(node)?;
        world.adopt(node).await?;
    }
    let leader = world.leader(SOON).await?;
    world.add(leader).await?;
    for late in [3, 4] {
        world.start(late)?;
    }
    // `adopt` waits until the node says what it waits for; from there on each step takes a blink
    world.adopt(3).await?;
    world.freeze(3 - leader)?;
    registered(&world, 3).await?;
    // a look of the leader's lies between
    tokio::time::sleep(Duration::from_millis(300)).await;
    world.adopt(4).await?;
    registered(&world, 4).await?;
    world.thaw(3 - leader)?;
    world.all_speak(SOON).await?;
    let leader = world.leader(SOON).await?;
    ensure!(world.add(leader).await? == 2, "the log goes on");
    world.all_count(2, SOON).await
}

async fn registered(world: &World, token: u64) -> Result<()> {
    eventually(SOON, "it is registered", async || {
        let view = world.chain.view().await?;
        view.member(synod_wire::Token(token))
            .map(|_| ())
            .context("not yet")
    })
    .await
}
