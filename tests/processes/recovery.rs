//! If most disks are lost or rolled back, no leader is elected until owners approve a recovery, which the log records
//! permanently. One rolled-back disk or a cloned node needs no owner.

mod anchors;
mod backup;
mod compacted;
mod long_log;
mod pruning;
mod repair;

use crate::owner::by_cold_wallet;
use crate::support::liar::config_of;
use crate::support::web::Receiver;
use crate::support::{World, ask, build, client, client_for, eventually, free_port, turn};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;
use synod_net::udp::{Udp, UdpSettings};
use tokio::process::{Child, Command};

const SOON: Duration = Duration::from_secs(60);

fn home_of(world: &World, id: u64) -> PathBuf {
    world.dir.path().join(format!("node{id}"))
}

pub fn log_of(world: &World, id: u64) -> PathBuf {
    home_of(world, id).join("log")
}

/// Files and folders; sockets are nothing that a disk keeps.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for file in std::fs::read_dir(from)? {
        let file = file?;
        let (kind, to) = (file.file_type()?, to.join(file.file_name()));
        if kind.is_dir() {
            copy(&file.path(), &to)?;
        } else if kind.is_file() {
            std::fs::copy(file.path(), to)?;
        }
    }
    Ok(())
}

/// As the host of a machine that runs copies its disk: as it is at one moment.
fn copy_alive(world: &World, id: u64, to: &Path) -> Result<()> {
    world.freeze(id)?;
    let copied = copy(&home_of(world, id), to);
    world.thaw(id)?;
    copied
}

async fn count(world: &World, leader: u64, times: u64) -> Result<u64> {
    let mut last = 0;
    for _ in 0..times {
        last = world.add(leader).await?;
    }
    Ok(last)
}

/// `synod recover` at a node of this machine: whether it was accepted, and all that it said.
async fn recover(world: &World, id: u64) -> Result<(bool, String)> {
    let dir = world.dir.path().join(format!("node{id}"));
    let mut command = Command::new(build());
    command.args(["recover", "--yes", "--data-dir"]).arg(dir);
    let run = command.output().await?;
    let reported = [run.stdout, run.stderr].concat();
    let reported = String::from_utf8_lossy(&reported).into_owned();
    Ok((run.status.success(), reported))
}

async fn waits_for_its_owner(world: &World, id: u64, why: &str) -> Result<()> {
    eventually(SOON, "it waits for its owner", async || {
        let status = world.status(id).await?;
        let summary = status["summary"].as_str().unwrap_or_default();
        let tells = summary.contains(why) && summary.contains("synod recover");
        ensure!(tells && status["is_leader"] == false, "{status}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

async fn restart_all(world: &mut World, between: impl Fn(&World) -> Result<()>) -> Result<()> {
    for id in 1..=3 {
        world.kill(id)?;
    }
    between(world)?;
    (1..=3).try_for_each(|id| world.start(id))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_recovers_a_cluster_that_lost_two_of_three_disks() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led(3).await?;
    let leader = world.leader(SOON).await?;
    count(&world, leader, 5).await?;
    let (works, reported) = recover(&world, 1).await?;
    ensure!(
        !works && reported.contains("no recovery is pending"),
        "{reported}"
    );
    let term = world.chain.view().await?.term;
    restart_all(&mut world, |world| {
        for id in [2, 3] {
            std::fs::remove_dir_all(log_of(world, id))?;
        }
        Ok(())
    })
    .await?;
    for id in [2, 3] {
        waits_for_its_owner(&world, id, "lost its log").await?;
    }
    // from afar, signed: by another token's owner, then by its own
    let url = format!("http://127.0.0.1:{}", world.node(2).http);
    let words = ["recover", "--node", &url, "--token", "2"];
    let (works, reported) = by_cold_wallet(&world, 0, &words).await?;
    ensure!(
        !works && reported.contains("must be signed by"),
        "{reported}"
    );
    waits_for_its_owner(&world, 2, "lost its log").await?;
    let (works, reported) = by_cold_wallet(&world, 1, &words).await?;
    ensure!(
        works && reported.contains("possible data loss"),
        "{reported}"
    );
    let leader = world.leader_after(term, SOON).await?;
    world.all_speak(SOON).await?;
    assert_eq!(count(&world, leader, 1).await?, 6);
    world.all_count(6, SOON).await?;
    let status = world.status(3).await?;
    // another election may have followed
    let terms = status["log_terms"].as_array().context("log_terms")?;
    let named = terms.iter().any(|term| term["recovered"] == json!([2]));
    ensure!(status["recoveries"] == 1 && named, "{status}");
    everybody_tells_of_it(&world).await
}

/// Also to those who never look at `/status`.
async fn everybody_tells_of_it(world: &World) -> Result<()> {
    for node in world.running() {
        let url = format!("http://127.0.0.1:{}", node.http);
        let metrics = client().get(format!("{url}/metrics")).send().await?;
        let metrics = metrics.text().await?;
        ensure!(metrics.contains("\nsynod_recoveries 1\n"), "{metrics}");
        // who is suspected for a moment is a reason to complain
        eventually(SOON, "all is well, and it tells of it", async || {
            let health = Command::new(build()).args(["health", &url]).output();
            let health = health.await?;
            let told = String::from_utf8_lossy(&health.stdout);
            let tells = told.contains("a loss of log entries once");
            ensure!(health.status.success() && tells, "{health:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The same key for the same order, however often it is asked for.
async fn sell(world: &World, from: u64, with: u64, credits: u64) -> Result<(u16, Value)> {
    let url = format!("http://127.0.0.1:{}/trades", world.node(from).http);
    let wish = json!({ "type": "sell", "with": with, "amount": credits });
    let request = client_for(SOON).post(url).body(wish.to_string());
    let answer = request.header("idempotency-key", format!("sale of {credits}"));
    let answer = answer.send().await?;
    Ok((answer.status().as_u16(), answer.json().await?))
}

/// Asked for until this is the answer: a slow machine may say first that it does not know yet.
async fn sells(world: &World, from: u64, with: u64, credits: u64, expected: u16) -> Result<Value> {
    let what = format!("{expected} to a sale of {credits}");
    eventually(SOON, &what, async || {
        let (status, answer) = sell(world, from, with, credits).await?;
        ensure!(status == expected, "{status} {answer}");
        Ok(answer)
    })
    .await
    .with_context(|| world.logs())
}

/// What a node says that it has, whenever it says anything until this is over.
async fn says_meanwhile(
    world: &World,
    id: u64,
    over: impl Future<Output = Result<()>>,
) -> Result<BTreeSet<u64>> {
    let (port, mut reported) = (world.node(id).http, BTreeSet::new());
    let mut over = pin!(over);
    loop {
        let look = async {
            // one address may not ask all the time
            tokio::time::sleep(Duration::from_millis(50)).await;
            let told = ask(port, "/balances?consistency=local");
            told.await.unwrap_or_default()
        };
        tokio::select! {
            done = &mut over => return done.map(|()| reported),
            told = look => reported.extend(told["balances"][id as usize - 1]["balance_wh"].as_u64()),
        }
    }
}

/// The copy was made while a sale was on its way: its outbox wants to sell that once more, and its log knows nothing of what came after.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_a_disk_rollback_does_not_double_spend() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    let receiver = Receiver::start(world.dir.path()).await?;
    for node in &mut world.nodes {
        node.args.extend(receiver.options());
    }
    world.run().await?;
    let leader = world.leader(SOON).await?;
    let (payer, payee) = if leader == 1 { (2, 3) } else { (1, 5 - leader) };
    let home = world.dir.path().join(format!("node{payer}"));
    let old = world.dir.path().join("old");
    world.freeze(payee)?;
    let (first, copied) = tokio::join!(sell(&world, payer, payee, 40), async {
        eventually(SOON, "the wish is on the disk", async || {
            let outbox = std::fs::read_to_string(home.join("outbox.json"))?;
            ensure!(outbox.contains("40000"), "{outbox}");
            copy(&home, &old)
        })
        .await?;
        world.signal(payer, Signal::KILL)
    });
    copied?;
    ensure!(first.is_err(), "nobody is left to answer: {first:?}");
    world.kill(payer)?;
    world.start(payer)?;
    world.thaw(payee)?;
    let again = sells(&world, payer, payee, 40, 200).await?;
    // a second 40 would be covered
    sells(&world, payer, payee, 10, 200).await?;
    all_have_sold(&world, payer, payee, 2, 50_000).await?;
    world.kill(payer)?;
    std::fs::remove_dir_all(&home)?;
    copy(&old, &home)?;
    world.start(payer)?;
    let reported = says_meanwhile(&world, payer, world.all_speak(SOON)).await?;
    let is_old = reported.iter().any(|wh| *wh != 50_000);
    ensure!(!is_old, "it answers from yesterday's disk: {reported:?}");
    let told = receiver.hears(&world, leader, "older_disk").await?;
    ensure!(told["about"] == payer, "{told}");
    all_have_sold(&world, payer, payee, 2, 50_000).await?;
    let answer = sells(&world, payer, payee, 40, 200).await?;
    let same = answer["trade"]["id"] == again["trade"]["id"];
    ensure!(same, "{answer} {again}");
    // 50 of 100 were sold
    sells(&world, payer, payee, 51, 409).await?;
    sells(&world, payer, payee, 50, 200).await?;
    all_have_sold(&world, payer, payee, 3, 0).await
}

/// So many sales were settled, so much is left, and nothing is open.
async fn all_have_sold(
    world: &World,
    payer: u64,
    payee: u64,
    sales: usize,
    left: u64,
) -> Result<()> {
    for node in 1..=3 {
        eventually(SOON, &format!("{sales} sales at node {node}"), async || {
            let page = world.get(node, "/trades").await?;
            let trades = page["trades"].as_array().context("trades")?;
            let settled = trades.iter().filter(|t| t["status"] == "settled").count();
            ensure!(settled == sales && page["open"] == json!([]), "{page}");
            let balances = world.get(node, "/balances").await?;
            let wh = |token: u64| balances["balances"][token as usize - 1]["balance_wh"].as_u64();
            let moved = wh(payer) == Some(left) && wh(payee) == Some(200_000 - left);
            ensure!(moved, "{balances}");
            Ok(())
        })
        .await
        .with_context(|| world.logs())?;
    }
    Ok(())
}

/// The same node once more, in this directory and with ports of its own: its process, and where it answers and hears datagrams.
fn twin(world: &World, id: u64, home: &Path) -> Result<(Child, u16, u16)> {
    let (node, http, udp) = (world.node(id), free_port(), free_port());
    let moved = [
        (node.http.to_string(), http.to_string()),
        (node.udp.to_string(), udp.to_string()),
        (node.link.to_string(), free_port().to_string()),
        (
            home_of(world, id).display().to_string(),
            home.display().to_string(),
        ),
    ];
    let word = |word: &String| {
        let found = moved.iter().find(|(old, _)| old == word);
        found.map_or(word, |(_, new)| new).clone()
    };
    let log = std::fs::File::create(world.dir.path().join("twin.log"))?;
    let mut command = Command::new(build());
    command.args(node.args.iter().map(word)).env_clear();
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(log).kill_on_drop(true);
    Ok((command.spawn()?, http, udp))
}

/// A datagram of this node, as anybody on the network hears it.
async fn overheard(world: &World, id: u64) -> Result<Vec<u8>> {
    let config = config_of(world, id)?;
    let network = Udp::bind(UdpSettings {
        group: config.group,
        interface: config.interface,
        unicast: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0),
    })?;
    let mut heard = network.receive();
    loop {
        let datagram = tokio::time::timeout(SOON, heard.recv()).await?;
        let bytes = datagram.context("the socket is open")?.bytes;
        if bytes.get(40..48) == Some(&id.to_be_bytes()[..]) {
            return Ok(bytes);
        }
    }
}

/// What the older one said arrives late: the newer one tells its people that there was, or is, another.
async fn reports_the_older_one(world: &World, id: u64, udp: u16, reported: &[u8]) -> Result<()> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    let told = format!("an older process of node {id} (incarnation 1)");
    eventually(SOON, "the newer one reports the older one", async || {
        socket.send_to(reported, ("127.0.0.1", udp))?;
        let log = std::fs::read_to_string(world.dir.path().join("twin.log"))?;
        ensure!(log.contains(&told), "{log}");
        Ok(())
    })
    .await
}

/// A host clones the leader's machine. Both are one member with one wallet, so no owner is asked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cloned_node_fences_the_older_incarnation() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led(3).await?;
    let leader = world.leader(SOON).await?;
    let last = count(&world, leader, 5).await?;
    let term = world.chain.view().await?.term;
    let cloned = world.dir.path().join("cloned");
    copy_alive(&world, leader, &cloned)?;
    let said_before = overheard(&world, leader).await?;
    let (_newer, port, udp) = twin(&world, leader, &cloned)?;
    let stops = eventually(SOON, "the older one stops by itself", async || {
        world.ended(leader)?.context("it still runs")
    });
    let stopped = stops.await;
    let stopped = stopped.with_context(|| world.logs())?;
    ensure!(stopped.success(), "a supervisor starts it again: {stopped}");
    let reported = std::fs::read_to_string(&world.node(leader).log)?;
    let why = "only one process may run per token";
    ensure!(reported.contains(why), "{reported}");
    world.kill(leader)?; // it has ended: nobody asks it any more
    world.leader_after(term, SOON).await?;
    let other = leader % 3 + 1;
    ensure!(count(&world, other, 1).await? == last + 1, "one is lost");
    eventually(
        SOON,
        "the newer one speaks and has everything",
        async || {
            let status = ask(port, "/status").await?;
            let speaks = status["incarnation"] == 2 && status["muted"] == false;
            ensure!(speaks, "{}", status["summary"]);
            let read = ask(port, "/counter?consistency=linearizable").await?;
            ensure!(read["value"] == last + 1, "{read}");
            Ok(())
        },
    )
    .await
    .with_context(|| world.logs())?;
    reports_the_older_one(&world, leader, udp, &said_before).await
}
