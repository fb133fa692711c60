//! `synod doctor` against each fault that it detects, with real sockets, chains and disks. Only the matching check
//! fails, and it shows a remedy. A healthy machine passes every check.

use crate::agents::liar::{Answer, Liar};
use crate::refusals::changed;
use crate::support::anvil::TestChain;
use crate::support::volume::{Volume, may_mount};
use crate::support::{SYNOD, World, eventually, free_port, golden};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixListener;
use std::time::Duration;
use synod_devchain::Settings;
use tokio::process::Command;

const SOON: Duration = Duration::from_secs(20);
/// In the order of a start.
const LOOKED_AT: [&str; 17] = [
    "configuration",
    "node",
    "agent socket",
    "agent version",
    "instance",
    "RPC endpoint",
    "clock",
    "contract",
    "app",
    "gas",
    "RPC limits",
    "ports",
    "multicast",
    "peers",
    "disk",
    "memory",
    "TCB level",
];

/// With the options of this node, some of them replaced.
pub async fn examined(world: &World, id: u64, changes: &[(&str, &str)]) -> Result<Value> {
    let mut words = changed(world, id, changes);
    "doctor".clone_into(&mut words[0]);
    if let Some((_, token)) = changes.iter().find(|(name, _)| *name == "N") {
        (*token).clone_into(&mut words[1]);
        words.truncate(words.len() - 2);
    }
    let mut command = Command::new(SYNOD);
    command.args(words).arg("--json").env_clear();
    let run = command.kill_on_drop(true).output();
    let run = tokio::time::timeout(SOON, run).await??;
    let (out, err) = (
        String::from_utf8(run.stdout)?,
        String::from_utf8(run.stderr)?,
    );
    let found = golden::keeps_shape("doctor", &out).with_context(|| err.clone())?;
    // the code says what the lines say
    let code = i32::from(!wrong(&found).is_empty());
    ensure!(
        run.status.code() == Some(code),
        "{:?} {out}{err}",
        run.status
    );
    Ok(found)
}

fn wrong(found: &Value) -> Vec<&str> {
    let lines = found.as_array().into_iter().flatten();
    let wrong = lines.filter(|line| line["ok"] == false);
    wrong.filter_map(|line| line["name"].as_str()).collect()
}

/// Only this is wrong, and what is said of it holds these words.
async fn names(
    world: &World,
    id: u64,
    changes: &[(&str, &str)],
    fault: &str,
    says: &[&str],
) -> Result<()> {
    let found = examined(world, id, changes).await?;
    ensure!(
        wrong(&found) == [fault],
        "{changes:?}: expected {fault} alone: {found:#}"
    );
    let lines = found.as_array().context("a list")?;
    let line = lines.iter().find(|line| line["name"] == fault);
    let line = line.context("its line")?;
    let text = format!("{}{}", line["detail"], line["remedy"]);
    for part in says {
        ensure!(text.contains(part), "{part:?} is missing in {text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_fault_around_a_node_that_was_never_started_is_named_with_its_repair() -> Result<()> {
    let world = World::new(1).await?;
    let found = examined(&world, 1, &[]).await?;
    let lines = found.as_array().context("a list")?;
    let looked_at: Vec<_> = lines
        .iter()
        .filter_map(|line| line["name"].as_str())
        .collect();
    ensure!(
        looked_at == LOOKED_AT && wrong(&found).is_empty(),
        "{found:#}"
    );
    let unseen = lines.iter().filter(|line| line["ok"].is_null());
    let unseen: Vec<_> = unseen.filter_map(|line| line["name"].as_str()).collect();
    ensure!(unseen == ["node", "gas", "peers"], "{found:#}");
    ensure!(
        !world.dir.path().join("node1").exists(),
        "it left something"
    );

    faults_of_the_agent(&world).await?;
    faults_of_the_chain(&world).await?;
    faults_of_the_machine(&world).await
}

async fn faults_of_the_agent(world: &World) -> Result<()> {
    let dead = world.dir.path().join("dead.sock");
    // its process is gone, its file is not
    drop(UnixListener::bind(&dead)?);
    let dead = dead.display().to_string();
    let socket = [("--dstack-socket", dead.as_str()), ("--agent-wait", "0.2")];
    names(
        world,
        1,
        &socket,
        "agent socket",
        &[&dead, "Start the guest agent"],
    )
    .await?;

    let truth = world.dir.path().join("1.sock");
    let old = Liar::between(&truth, world.dir.path().join("old.sock"), |call| {
        let body = format!(r#"{{"error":"Service not found: {}"}}"#, call.method);
        Some(Answer {
            status: "400 Bad Request",
            body,
            ..call.truth
        })
    });
    let old = old.socket.display().to_string();
    names(
        world,
        1,
        &[("--dstack-socket", &old)],
        "agent version",
        &["0.5.7 or later"],
    )
    .await?;

    let stranger = "aa".repeat(20);
    let allow = format!("synod contract allow-app 0x{stranger}");
    for (field, value, fault, says) in [
        ("instance_id", "", "instance", "no_instance_id"),
        ("app_id", stranger.as_str(), "app", allow.as_str()),
    ] {
        let value = json!(value);
        let twisted = world.dir.path().join("twisted.sock");
        let twisted = Liar::between(&truth, twisted, move |call| match call.method {
            "Info" => call.truth.with(|info| info[field] = value.clone()),
            _ => Some(call.truth),
        });
        let twisted = twisted.socket.display().to_string();
        names(world, 1, &[("--dstack-socket", &twisted)], fault, &[says]).await?;
    }
    Ok(())
}

async fn faults_of_the_chain(world: &World) -> Result<()> {
    let nobody = format!("http://127.0.0.1:{}", free_port());
    names(
        world,
        1,
        &[("--rpc", &nobody)],
        "RPC endpoint",
        &[&nobody, "Start the endpoint"],
    )
    .await?;
    let settings = Settings {
        bind: ([127, 0, 0, 1], 0).into(),
        journal: None,
        chain_id: 31_338,
    };
    let other = synod_devchain::serve(settings).await?;
    let other = format!("http://{}", other.address());
    names(
        world,
        1,
        &[("--rpc", &other)],
        "RPC endpoint",
        &["31338", "correct --chain-id"],
    )
    .await?;
    let empty = "0x00000000000000000000000000000000000000aa";
    names(
        world,
        1,
        &[("--contract", empty)],
        "contract",
        &[empty, "Correct --contract"],
    )
    .await?;
    names(
        world,
        1,
        &[("N", "9")],
        "contract",
        &["token 9", "synod contract mint"],
    )
    .await
}

async fn faults_of_the_machine(world: &World) -> Result<()> {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let port = taken.local_addr()?.port().to_string();
    for option in ["--http-port", "--link-port"] {
        names(
            world,
            1,
            &[(option, &port)],
            "ports",
            &[option, &port, "Stop the process"],
        )
        .await?;
    }
    let taken = UdpSocket::bind("127.0.0.1:0")?;
    let port = taken.local_addr()?.port().to_string();
    let udp = [("--udp-port", port.as_str())];
    names(world, 1, &udp, "ports", &["--udp-port", &port]).await?;
    // of a documentation network (RFC 5737), so of no machine
    let elsewhere = [("--interface", "203.0.113.9")];
    names(
        world,
        1,
        &elsewhere,
        "multicast",
        &["203.0.113.9", "--transport link"],
    )
    .await?;
    names(
        world,
        1,
        &[("--udp-port", "fast")],
        "configuration",
        &["--udp-port", "fast"],
    )
    .await?;
    // as a node leaves its directory
    let other = world.dir.path().join("other");
    std::fs::create_dir(&other)?;
    std::fs::write(other.join("node"), "synod data 1, somebody else's")?;
    let other = other.display().to_string();
    let dir = [("--data-dir", other.as_str())];
    names(world, 1, &dir, "disk", &[&other, "no other node uses"]).await?;
    if !may_mount("each_fault_around_a_node_that_was_never_started") {
        return Ok(());
    }
    let dir = world.dir.path().join("full");
    let volume = Volume::on(&dir, 2, "")?;
    volume.fill()?;
    let dir = dir.display().to_string();
    names(
        world,
        1,
        &[("--data-dir", &dir)],
        "disk",
        &[&dir, "Free some disk space"],
    )
    .await?;
    volume.make_room()?;
    let found = examined(world, 1, &[("--data-dir", &dir)]).await?;
    ensure!(wrong(&found).is_empty(), "{found:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_a_waiting_node_a_dead_member_and_a_wrong_clock() -> Result<()> {
    let mut world = World::on(TestChain::Instant, 2).await?;
    world.start(1)?;
    eventually(SOON, "it waits for adoption", async || {
        let found = examined(&world, 1, &[]).await?;
        let text = found.to_string();
        ensure!(wrong(&found) == ["node", "gas"], "{found:#}");
        ensure!(text.contains("in use by this node"), "{found:#}");
        ensure!(
            text.contains("synod contract adopt 1 --wallet"),
            "{found:#}"
        );
        ensure!(text.contains("synod contract fund 0x"), "{found:#}");
        Ok(())
    })
    .await?;
    world.adopt(1).await?;
    // as the second one sees the first
    eventually(
        SOON,
        "the contract names a member, who answers",
        async || {
            let found = examined(&world, 2, &[]).await?;
            ensure!(wrong(&found).is_empty(), "{found:#}");
            ensure!(found.to_string().contains("1 of 1 reachable"), "{found:#}");
            Ok(())
        },
    )
    .await?;
    world.kill(1)?;
    names(
        &world,
        2,
        &[],
        "peers",
        &["node 1 at 127.0.0.1:", "Start the missing nodes"],
    )
    .await?;
    world
        .chain_call("evm_increaseTime", json!([86_400]))
        .await?;
    names(&world, 1, &[], "clock", &["s behind", "secure_time"]).await
}
