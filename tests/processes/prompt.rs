//! The prompt of `synod up` on a pseudo-terminal: its commands, the order of its event lines, a leader crash and a late
//! joiner. The cluster has its own network namespace, so that the tests can drop datagrams.

use crate::support::anvil::Anvil;
use crate::support::lan::Lan;
use crate::support::pty::Pty;
use crate::support::{SYNOD, World, build, client, eventually, turn_alone};
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

const START: Duration = Duration::from_secs(60);
const SOON: Duration = Duration::from_secs(20);

/// `up` at a terminal, and the chain behind it when it is not its own.
fn up(lan: &Lan, dir: &Path) -> Result<(Pty, Option<Anvil>)> {
    let (other, chain) = Anvil::instead(|program| lan.command(1, program), &dir.join("chain.out"))?;
    let mut command = lan.command(1, SYNOD);
    command.arg("up").args(other);
    let mut pty = Pty::spawn(command)?;
    pty.expect("ready", START)?;
    pty.expect("ENERGY TRADING NODE 1", START)?;
    pty.expect("Node 1> ", SOON)?;
    Ok((pty, chain))
}

/// Types a line; the next words that are expected come from the program.
pub fn ask(pty: &mut Pty, line: &str, answers: &[&str]) -> Result<()> {
    pty.type_line(line)?;
    for words in answers {
        pty.expect(words, SOON)
            .with_context(|| format!("after {line:?}"))?;
    }
    Ok(())
}

/// Types a line again until the answer shows these words.
fn until(pty: &mut Pty, line: &str, words: &str) -> Result<()> {
    for _ in 0..20 {
        pty.type_line(line)?;
        if pty.expect(words, Duration::from_millis(500)).is_ok() {
            return Ok(());
        }
    }
    pty.type_line(line)?;
    pty.expect(words, SOON).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[expect(
    clippy::too_many_lines,
    reason = "one session at a terminal, read from top to bottom"
)]
async fn prompt_runs_every_command_and_prints_every_event() -> Result<()> {
    let _turn = turn_alone().await;
    let Some(lan) = Lan::alone()? else {
        return Ok(());
    };
    let dir = tempfile::tempdir()?;
    let (mut pty, _chain) = up(&lan, dir.path())?;
    all_hear_each_other(&lan).await?;
    ask(
        &mut pty,
        "help",
        &[
            "Available Commands:",
            "status",
            "balance",
            "sell",
            "buy",
            "nodes",
            "history",
            "election",
            "quit",
        ],
    )?;
    ask(
        &mut pty,
        "status",
        &[
            "NODE STATUS - Node 1",
            "Role: FOLLOWER",
            "Coordinator: Node 3",
            "Balance: 100 credits",
            "Active Nodes: [1, 2, 3]",
            "Vector Clock: []",
            "Buffered Messages: 0",
        ],
    )?;
    ask(&mut pty, "balance", &["Balance: 100 credits"])?;
    // the coordinator is known by its own heartbeat, which may be on its way
    until(&mut pty, "nodes", "Node 3 (coordinator")?;
    ask(&mut pty, "sell 1 5", &["Cannot trade with yourself"])?;
    ask(
        &mut pty,
        "sell 9 5",
        &["Node 9 is not available in the system. Active nodes: [1, 2, 3]"],
    )?;
    ask(
        &mut pty,
        "sell 2 101",
        &["Cannot sell 101 energy credits - insufficient balance"],
    )?;
    ask(&mut pty, "sell 2 0", &["must be above 0"])?;
    ask(&mut pty, "sell 2 -5", &["Error:"])?;
    ask(&mut pty, "sell two 5", &["Error:"])?;
    ask(&mut pty, "sell 2", &["Usage: sell <node_id> <amount>"])?;
    ask(
        &mut pty,
        "dance",
        &["Unknown command: dance. Type 'help' for commands."],
    )?;

    // 1: a trade, told to both sides
    pty.type_line("sell 2 30")?;
    let told = pty.expect("Node 1: SELL 30 credits to Node 2 [100 -> 70]", SOON)?;
    if !told.contains("Node 2: BUY 30 credits from Node 1 [100 -> 130]") {
        pty.expect("Node 2: BUY 30 credits from Node 1 [100 -> 130]", SOON)?;
    }
    ask(
        &mut pty,
        "buy 3 10",
        &["Node 1: BUY 10 credits from Node 3 [70 -> 80]"],
    )?;
    ask(
        &mut pty,
        "history",
        &[
            "ENERGY LEDGER - Node 1",
            "Energy Balance: 80 credits",
            "Completed Trades: 2",
            "Pending Trades: 0",
            "SELL 30 credits to Node 2",
            "BUY 10 credits from Node 3",
        ],
    )?;
    ask(&mut pty, "use 2", &["Node 2> "])?;
    ask(&mut pty, "balance", &["Balance: 130 credits"])?;
    ask(&mut pty, "use 1", &["Node 1> "])?;

    // an election by a person's order: the highest id leads again, in a later term
    // The first election may have been only a moment ago, and a node then refuses to call another.
    until(&mut pty, "election", "COORDINATOR for term")?;

    // 2 to 5: the leader dies. The highest id follows only among those with the longest log: so all have it first
    all_have_the_same_log(&lan).await?;
    ask(
        &mut pty,
        "kill 3",
        &[
            "Node 3 SUSPECTED (missed heartbeat timeout)",
            "Node 3 FAILED (sustained heartbeat absence)",
            "LEADER FAILED - triggering election",
            "No higher-priority nodes, declaring self as coordinator",
        ],
    )?;
    pty.expect("Node 2: COORDINATOR for term", SOON)?;
    // 6: it comes back, late
    ask(
        &mut pty,
        "start 3",
        &["Node 3: State synchronized - coordinator=2, known_nodes=[1, 2, 3]"],
    )?;
    // the leader again; a kill of the node that the prompt talks to is survived as well
    ask(
        &mut pty,
        "kill 2",
        &[
            "LEADER FAILED - triggering election",
            "COORDINATOR for term",
        ],
    )?;
    ask(
        &mut pty,
        "start 2",
        &[
            "Node 2: State synchronized - coordinator=",
            "known_nodes=[1, 2, 3]",
        ],
    )?;
    ask(&mut pty, "balance", &["Balance: 80 credits"])?;
    ask(
        &mut pty,
        "kill 1",
        &["FAILED (sustained heartbeat absence)"],
    )?;
    ask(&mut pty, "balance", &["start 1"])?;
    ask(&mut pty, "use 2", &["Node 2> "])?;
    ask(&mut pty, "balance", &["Balance: 130 credits"])?;
    ask(&mut pty, "start 1", &["Node 1: State synchronized"])?;

    // 7: datagrams get lost, so some come before those that they depend on
    lan.lose(1, 50)?;
    let mut buffered = false;
    for round in 0..60 {
        pty.type_line(if round % 2 == 0 {
            "sell 3 0.1"
        } else {
            "buy 3 0.1"
        })?;
        if pty
            .expect(
                "Buffering message for causal delivery",
                Duration::from_millis(500),
            )
            .is_ok()
        {
            buffered = true;
            break;
        }
    }
    ensure!(
        buffered,
        "nothing was held back at half loss:\n{}",
        pty.transcript()
    );
    lan.lose(1, 0)?;

    ask(&mut pty, "quit", &["Shutting down..."])?;
    let ended = pty.wait(SOON)?;
    ensure!(ended.success(), "{ended}\n{}", pty.transcript());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn offer_to_a_failed_node_stays_pending_and_settles_after_its_restart() -> Result<()> {
    let _turn = turn_alone().await;
    let Some(lan) = Lan::alone()? else {
        return Ok(());
    };
    let dir = tempfile::tempdir()?;
    let (mut pty, chain) = up(&lan, dir.path())?;
    ask(
        &mut pty,
        "kill 2",
        &["Node 1: Node 2 FAILED (sustained heartbeat absence)"],
    )?;
    ask(
        &mut pty,
        "sell 2 30",
        &[
            "(sell 30 to Node 2) is pending: Node 2 is not responding",
            "UTC (",
        ],
    )?;
    ask(
        &mut pty,
        "start 2",
        &["Node 1: SELL 30 credits to Node 2 [100 -> 70]"],
    )?;
    // whoever is heard gets no such word: the next line about this trade is its end
    pty.type_line("sell 3 5")?;
    let told = pty.expect("Node 1: SELL 5 credits to Node 3 [70 -> 65]", SOON)?;
    ensure!(!told.contains("is pending"), "{told}");
    pty.send_ctrl_c()?;
    leaves_nothing(&lan, &mut pty, chain)
}

#[tokio::test(flavor = "multi_thread")]
async fn end_of_input_shuts_down_gracefully() -> Result<()> {
    let _turn = turn_alone().await;
    let Some(lan) = Lan::alone()? else {
        return Ok(());
    };
    let dir = tempfile::tempdir()?;
    let (mut pty, chain) = up(&lan, dir.path())?;
    pty.send_eof()?;
    leaves_nothing(&lan, &mut pty, chain)
}

/// A node at a terminal: it says goodbye, and what nobody had answered is offered again when it is back (docs/cluster/operate.md).
#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_shuts_down_gracefully_and_open_offers_resume_after_restart() -> Result<()> {
    let _turn = turn_alone().await;
    let mut world = World::new(3).await?;
    // its owner answers, and has the time
    world.add_options(&["--trades", "ask", "--offer-ttl", "300"]);
    let mut command = std::process::Command::new(build());
    command.args(&world.node(1).args);
    let mut pty = Pty::spawn(command)?;
    for node in [2, 3] {
        world.start(node)?;
    }
    try_join_all((1..=3).map(|node| world.adopt(node))).await?;
    world.leader(START).await?;
    eventually(START, "node 1 may trade", async || {
        let status = world.status(1).await?;
        ensure!(status["phase"] == "serving", "{}", status["summary"]);
        Ok(())
    })
    .await?;
    pty.expect("Node 1> ", SOON)?;
    pty.type_line("sell 2 30")?;
    let before = asks_owner(&world, None).await?;
    pty.send_ctrl_c()?;
    let ended = pty.wait(SOON)?;
    ensure!(ended.success(), "{ended}\n{}", pty.transcript());
    eventually(SOON, "node 2 hears its LEAVE", async || {
        let told = std::fs::read_to_string(&world.node(2).log)?;
        ensure!(told.contains("Node 1 LEFT"), "not yet");
        Ok(())
    })
    .await?;
    world.start(1)?;
    world.all_speak(START).await?;
    let again = asks_owner(&world, Some(&before)).await?;
    let accept = format!(
        "http://127.0.0.1:{}/trades/{again}/accept",
        world.node(2).http
    );
    let answer = client().post(accept).body("{}").send().await?;
    ensure!(answer.status().is_success(), "{}", answer.text().await?);
    eventually(SOON, "it settles, once", async || {
        let balances = world.get(1, "/balances").await?;
        let kept = (&balances["balance_wh"], &balances["reserved_wh"]);
        ensure!(*kept.0 == 70_000 && *kept.1 == 0, "{balances}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

/// The id of the trade that node 2 asks its owner about, when it is another one than before.
async fn asks_owner(world: &World, before: Option<&str>) -> Result<String> {
    eventually(SOON, "node 2 asks its owner", async || {
        let page = world.get(2, "/trades").await?;
        let mut open = page["open"].as_array().into_iter().flatten();
        let asks = |t: &&Value| t["asks_you"] == true && t["id"].as_str() != before;
        let id = open.find(asks).and_then(|trade| trade["id"].as_str());
        id.map(str::to_owned).with_context(|| page.to_string())
    })
    .await
}

/// `up` ends well, and no port of its network is taken any more.
fn leaves_nothing(lan: &Lan, pty: &mut Pty, chain: Option<Anvil>) -> Result<()> {
    let ended = pty.wait(SOON)?;
    ensure!(ended.success(), "{ended}\n{}", pty.transcript());
    drop(chain);
    let left = lan.run(1, &["ss", "-Htuln"])?;
    ensure!(left.trim().is_empty(), "something still listens: {left}");
    Ok(())
}

/// One terminal per node: `devnet` in one, `node 1` in another.
#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_has_the_same_prompt() -> Result<()> {
    let _turn = turn_alone().await;
    let Some(lan) = Lan::alone()? else {
        return Ok(());
    };
    let dir = tempfile::tempdir()?;
    let chain_log = dir.path().join("chain.out");
    let (other, _chain) = Anvil::instead(|program| lan.command(1, program), &chain_log)?;
    let mut command = lan.command(1, SYNOD);
    command
        .args(["devnet", "--data-dir"])
        .arg(dir.path().join("devnet"))
        .args(other)
        .env("XDG_RUNTIME_DIR", dir.path());
    let mut devnet = Pty::spawn(command)?;
    devnet.expect("--class ", START)?;
    let words = devnet.expect("\n", SOON)?.trim().to_owned();

    let mut command = lan.command(1, SYNOD);
    command.args(["node", "1", "--join", "127.0.0.1:8545", "--class", &words]);
    command.arg("--data-dir").arg(dir.path().join("node1"));
    let mut node = Pty::spawn(command)?;
    node.expect("ENERGY TRADING NODE 1", START)?;
    until(&mut node, "status", "Role: COORDINATOR")?;
    ask(&mut node, "balance", &["Balance: 100 credits"])?;
    ask(
        &mut node,
        "sell 2 5",
        &["Node 2 is not available in the system. Active nodes: [1]"],
    )?;
    until(&mut node, "election", "COORDINATOR for term 2")?;
    ask(&mut node, "start 2", &["only at the prompt of synod up"])?;
    ask(&mut node, "exit", &["Shutting down..."])?;
    let ended = node.wait(SOON)?;
    ensure!(ended.success(), "{ended}\n{}", node.transcript());
    devnet.send_ctrl_c()?;
    ensure!(devnet.wait(SOON)?.success(), "{}", devnet.transcript());
    Ok(())
}

async fn all_have_the_same_log(lan: &Lan) -> Result<()> {
    eventually(SOON, "nodes 1 to 3 have applied the same", async || {
        let mut applied = BTreeSet::new();
        for port in 8_081..=8_083 {
            let (_, counter) = lan.http(1, port, "GET", "/counter", None).await?;
            applied.insert(counter["applied_index"].as_u64().context("an index")?);
        }
        ensure!(applied.len() == 1, "{applied:?}");
        Ok(())
    })
    .await
}

/// `up` is ready as soon as somebody leads; who is heard by whom follows within a heartbeat or two.
async fn all_hear_each_other(lan: &Lan) -> Result<()> {
    eventually(SOON, "nodes 1 to 3 hear each other", async || {
        for port in 8_081..=8_083 {
            let (_, page) = lan.http(1, port, "GET", "/members", None).await?;
            let members = page["members"].as_array().context("members")?;
            let heard = |m: &&Value| m["state"] == "SELF" || m["state"] == "ALIVE";
            let heard = members.iter().filter(heard).count();
            ensure!(heard == 3, "port {port}: {heard} of 3");
        }
        Ok(())
    })
    .await
}
