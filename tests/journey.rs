//! Synod's main job, on three real nodes with the default settings: attestation, registration, an election, increments,
//! a trade, etcd requests, a failover and the old leader's return. It needs neither root nor another program.
#![allow(clippy::disallowed_methods)] // Starts processes and writes files.

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use serde_json::{Value, json};
use std::time::Duration;
use synod_testing::processes::{World, build, client, eventually};

const NODES: [u64; 3] = [1, 2, 3];
const TIMEOUT: Duration = Duration::from_secs(60);
/// `synod verify` accepts the evidence, which is not from real hardware.
const EXIT_SIMULATED: i32 = 3;
const EXIT_REFUSED: i32 = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_attested_nodes_serve_clients_and_survive_a_leader_crash() -> Result<()> {
    let mut world = World::led(3).await?;
    let result = journey(&mut world).await;
    result.with_context(|| world.logs())
}

async fn journey(world: &mut World) -> Result<()> {
    for node in NODES {
        admitted(world, node, 1).await.context("admission")?;
    }
    audit(world).await.context("synod verify")?;
    for node in NODES {
        ensure!(world.add(node).await? == node, "increment at node {node}");
    }
    trade(world).await.context("the trade")?;
    use_etcd(world).await.context("etcd requests")?;
    all_hold(world, 3, "two")
        .await
        .context("before the crash")?;

    let term = world.chain.view().await?.term;
    let old = world.leader(TIMEOUT).await?;
    ensure!(world.add(old).await? == 4, "the last increment");
    world.kill(old)?;
    let new = world.leader_after(term, TIMEOUT).await?;
    ensure!(new != old, "node {old} still leads");
    all_hold(world, 4, "two").await.context("after the crash")?;
    ensure!(world.add(new).await? == 5, "an increment after the crash");
    put(world, new, "three").await?;

    world.start(old)?;
    admitted(world, old, 2).await.context("readmission")?;
    world.all_speak(TIMEOUT).await?;
    all_hold(world, 5, "three")
        .await
        .context("after the return")
}

/// The contract lists this incarnation of the node as a voter, and its peers have verified its evidence.
async fn admitted(world: &World, node: u64, incarnation: u64) -> Result<()> {
    eventually(TIMEOUT, "the registration", async || {
        let members = world.chain.view().await?.members;
        let member = members.iter().find(|member| member.token.0 == node);
        let member = member.context("not registered")?;
        ensure!(
            member.incarnation.0 == incarnation && member.seated,
            "{member:?}"
        );
        Ok(())
    })
    .await?;
    let peers: Vec<u64> = NODES.into_iter().filter(|peer| *peer != node).collect();
    world.admitted(&peers, node, TIMEOUT).await
}

/// An auditor's first check is refused for lack of a policy. The suggested policy accepts that node and no other token.
async fn audit(world: &World) -> Result<()> {
    let verify = async |flags: &[&str], exit_code: i32| -> Result<Value> {
        let mut command = tokio::process::Command::new(build());
        command.env_clear().current_dir(&world.dir);
        command.args(["verify", &url(world, 2, ""), "--json"]);
        let output = command.args(flags).output().await?;
        ensure!(output.status.code() == Some(exit_code), "{output:?}");
        Ok(serde_json::from_slice(&output.stdout)?)
    };
    let refused = verify(&[], EXIT_REFUSED).await?;
    let policy = refused["advice"]["policy"].as_str().context("no advice")?;
    std::fs::write(world.dir.path().join("audit.toml"), policy)?;
    let verdict = verify(&["--policy=audit.toml", "--token=2"], EXIT_SIMULATED).await?;
    ensure!(verdict["class"] == "simulated", "{verdict}");
    verify(&["--policy=audit.toml", "--token=1"], EXIT_REFUSED).await?;
    Ok(())
}

/// Node 1 sells 30 credits to node 2.
async fn trade(world: &World) -> Result<()> {
    let sale = json!({"type": "sell", "with": 2, "amount": 30});
    let settled = post(world, 1, "/trades", &sale).await?;
    ensure!(settled["success"] == true, "{settled}");
    Ok(())
}

/// Writes "one", replaces it with "two" in a transaction, and sees both in a watch. Each step uses another node.
async fn use_etcd(world: &World) -> Result<()> {
    let key = encode("key");
    put(world, 1, "one").await?;
    let swap = json!({
        "compare": [{"key": key, "target": "VALUE", "value": encode("one")}],
        "success": [{"request_put": {"key": key, "value": encode("two")}}],
    });
    // The first result is not checked, because a retry after a change of leader would find the new value.
    post(world, 2, "/v3/kv/txn", &swap).await?;
    let repeated = post(world, 2, "/v3/kv/txn", &swap).await?;
    ensure!(repeated["succeeded"] != true, "{repeated}");

    let watch = json!({"create_request": {"key": key, "start_revision": 1}});
    let request = client().post(url(world, 3, "/v3/watch")).json(&watch);
    let (mut stream, mut events) = (request.send().await?, String::new());
    while !events.contains(&encode("two")) {
        let chunk = stream.chunk().await?.context("the watch ended")?;
        events += &String::from_utf8_lossy(&chunk);
    }
    ensure!(events.contains(&encode("one")), "{events}");
    Ok(())
}

async fn put(world: &World, node: u64, value: &str) -> Result<()> {
    let request = json!({"key": encode("key"), "value": encode(value)});
    post(world, node, "/v3/kv/put", &request).await.map(drop)
}

/// Every running node shows this counter, this value of the key, and the balances after the trade.
async fn all_hold(world: &World, counter: u64, value: &str) -> Result<()> {
    world.all_count(counter, TIMEOUT).await?;
    for node in world.running() {
        let range = json!({"key": encode("key")});
        let found = post(world, node.id, "/v3/kv/range", &range).await?;
        ensure!(found["kvs"][0]["value"] == encode(value), "{found}");
        // That read was linearizable, so the node has applied the trade too.
        let shown = world.get(node.id, "/balances").await?;
        let balances = [0, 1, 2].map(|index| &shown["balances"][index]["balance_wh"]);
        ensure!(balances == [70_000, 130_000, 100_000], "{shown}");
    }
    Ok(())
}

/// Retries as a client does, because by default the node with the highest id may take over at any time.
async fn post(world: &World, node: u64, path: &str, body: &Value) -> Result<Value> {
    eventually(TIMEOUT, path, async || {
        let request = client().post(url(world, node, path)).json(body);
        let response = request.header("idempotency-key", "once").send().await?;
        let (status, text) = (response.status(), response.text().await?);
        ensure!(status == 200, "node {node}: {status} {text}");
        Ok(serde_json::from_str(&text)?)
    })
    .await
}

fn url(world: &World, node: u64, path: &str) -> String {
    format!("http://127.0.0.1:{}{path}", world.node(node).http)
}

fn encode(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}
