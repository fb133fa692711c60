//! `examples/registry.rs` as a cluster of three nodes.

use crate::support::up::Up;
use crate::support::{SYNOD, client, eventually, skipped, turn};
use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(30);

/// Retries only while the node says that nothing was written.
async fn put(up: &Up, node: u16, name: &str, body: Value) -> Result<(u16, Value)> {
    eventually(WITHIN, name, async || {
        let request = client().put(up.url(node, &format!("names/{name}")));
        let response = request.json(&body).send().await?;
        let status = response.status().as_u16();
        let body = response.json().await.unwrap_or_default();
        ensure!(status != 503, "{body}");
        Ok((status, body))
    })
    .await
}

async fn get(up: &Up, node: u16, name: &str) -> Result<Value> {
    eventually(WITHIN, name, async || {
        let record = up.get(node, &format!("names/{name}")).await?;
        ensure!(record["version"].is_u64(), "{record}");
        Ok(record)
    })
    .await
}

async fn leader(up: &Up, nodes: &[u16]) -> Result<u16> {
    eventually(WITHIN, "a leader", async || {
        for node in nodes {
            if up.status(*node).await?["takes_writes"] == true {
                return Ok(*node);
            }
        }
        bail!("{}", up.out())
    })
    .await
}

fn stop(up: &mut Up) -> Result<()> {
    kill_process(Pid::from_child(&up.child), Signal::INT)?;
    ensure!(up.child.wait()?.success(), "{}", up.out());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_registry_survives_failover_and_restart_and_a_stock_node_refuses_its_data() -> Result<()>
{
    let program = Path::new(SYNOD).with_file_name("examples/registry");
    if !program.exists() {
        skipped(
            "example",
            "`cargo test --workspace` builds the example, but `--test` does not",
        );
        return Ok(());
    }
    let _turn = turn().await;
    let mut up = Up::of(program, 3, &[("SYNOD_SNAPSHOT_AFTER", "1")])?;
    up.ready().await?;
    // If another node wins the first election, it hands over to node 3.
    let first = leader(&up, &[3]).await?;
    let (follower, other) = (1, 2);

    let (status, alice) = put(&up, follower, "db", json!({ "owner": "alice" })).await?;
    assert_eq!((status, &alice["version"]), (200, &json!(1)), "{alice}");
    assert_eq!(get(&up, other, "db").await?, alice);
    let taken = put(&up, other, "db", json!({ "owner": "bob" })).await?;
    assert_eq!(taken, (409, alice));
    assert_eq!(put(&up, other, "db", json!({ "owner": "" })).await?.0, 400);
    let no_owner = json!({ "if_version": 1 });
    assert_eq!(put(&up, other, "db", no_owner).await?.0, 422);
    // These entries exceed the snapshot interval several times.
    for n in 0..12 {
        let body = json!({ "owner": "x".repeat(250) });
        assert_eq!(put(&up, first, &format!("n{n}"), body).await?.0, 200);
    }

    let prompt = up.child.stdin.as_mut().context("stdin is a pipe")?;
    writeln!(prompt, "kill {first}")?;
    leader(&up, &[follower, other]).await?;
    let transfer = json!({ "owner": "bob", "if_version": 1 });
    let (status, bob) = put(&up, follower, "db", transfer).await?;
    assert_eq!((status, &bob["version"]), (200, &json!(14)), "{bob}");
    up.post(other, "increment?forward=true", "once", &json!({}))
        .await?;
    stop(&mut up)?;
    ensure!(up.dir.path().join("node1/log/snapshot.v3").exists());

    let program = std::mem::replace(&mut up.program, SYNOD.into());
    up.again(3)?;
    let ended = async || up.child.try_wait()?.context("it is still running");
    ensure!(!eventually(WITHIN, "the refusal", ended).await?.success());
    ensure!(up.out().contains("registry (tag 128)"), "{}", up.out());

    up.program = program;
    up.again(3)?;
    up.ready().await?;
    for node in 1..=3 {
        assert_eq!(get(&up, node, "db").await?, bob);
        assert_eq!(get(&up, node, "n0").await?["version"], 2);
        eventually(WITHIN, "the counter", async || {
            let counter = up.get(node, "counter").await?;
            ensure!(counter["value"] == 1, "{counter}");
            Ok(())
        })
        .await?;
    }
    stop(&mut up)
}
