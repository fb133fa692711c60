//! A data directory that a release wrote opens whole and accepts new writes.

mod level2;
mod level3;
mod level4;
mod migration;

use crate::support::up::Up;
use crate::support::{eventually, skipped};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};

const SOON: Duration = Duration::from_secs(30);
const NODES: u16 = 3;
/// The releases served node `n` on this port plus `n`.
const RELEASED_PORT_BASE: u64 = 8080;

/// Three unoptimised nodes that replay a sample fill two cores, so a second cluster would only use up their deadlines.
async fn turn() -> [SemaphorePermit<'static>; 2] {
    static REPLAYING: Semaphore = Semaphore::const_new(1);
    let replaying = REPLAYING.acquire().await.expect("it is never closed");
    [replaying, crate::support::turn().await]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn released_data_opens_whole_and_accepts_writes() -> Result<()> {
    let Some(archive) = crate::released("released_data", "data-9bb57b5.tar.gz") else {
        return Ok(());
    };
    let _turn = turn().await;
    let (up, expected) = open(&archive).await?;
    holds_and_accepts_writes(&up, expected).await
}

/// These samples are committed, so this test runs in every clone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_releases_sample_opens_whole_and_accepts_writes() -> Result<()> {
    let _turn = turn().await;
    for (version, _) in crate::releases() {
        let (up, expected) = open(&crate::recorded(&format!("samples/{version}.tar.gz"))).await?;
        for pair in expected["keys"].as_array().into_iter().flatten() {
            let found = up
                .post(3, "v3/kv/range", "read", &json!({ "key": pair["key"] }))
                .await?;
            contains(&found["kvs"][0], pair).context(version)?;
        }
        holds_and_accepts_writes(&up, expected.clone())
            .await
            .context(version)?;
        if let Some(volumes) = expected.get("volumes") {
            level4::sample_volumes_open(&up, volumes)
                .await
                .context(version)?;
            level4::scheduled_backup_verifies(&up, &expected["scheduled_backup"])
                .await
                .context(version)?;
        }
    }
    Ok(())
}

/// The recording has incremented the counter once, and the node must find its class without being told the code.
#[tokio::test]
async fn a_node_returns_to_its_released_class() -> Result<()> {
    let probe = Command::new("unshare")
        .args(["--map-root-user", "--net", "true"])
        .output();
    if !probe.is_ok_and(|it| it.status.success()) {
        skipped("the folder of a class", "it needs network namespaces");
        return Ok(());
    }
    let _turn = turn().await;
    let home = crate::extract(&crate::recorded("samples/class-0.6.0.tar.gz"))?;
    let output = tokio::process::Command::new(crate::recorded("increment_in_class"))
        .arg(crate::support::SYNOD)
        .arg(home.path())
        .output()
        .await?;
    ensure!(output.status.success(), "{output:?}");
    let response = serde_json::from_slice(&output.stdout)?;
    contains(&response, &json!({ "new_value": 2 }))
}

/// Starts a cluster on the released directory, and returns it with the contents of expected.json.
async fn open(archive: &Path) -> Result<(Up, Value)> {
    let (dir, expected) = unpack(archive)?;
    let mut up = start(dir, &expected)?;
    up.ready().await?;
    Ok((up, expected))
}

fn start(dir: TempDir, expected: &Value) -> Result<Up> {
    start_through(Command::new(crate::support::build()), dir, expected)
}

/// The default retention would compact the released history of the keys.
fn start_through(command: Command, dir: TempDir, expected: &Value) -> Result<Up> {
    let app = expected["replicated_directory"]["app"].as_u64();
    let app = app.or(expected.get("volumes").map(|_| 1));
    let flags = Vec::from_iter(app.map(|app| format!("--apps={app}")));
    let backups = dir.path().join("backups").display().to_string();
    let mut variables = vec![("SYNOD_KV_RETENTION", "off")];
    if expected.get("scheduled_backup").is_some() {
        variables.push(("SYNOD_BACKUP_TO", &backups));
    }
    Up::through(command, NODES, dir, &variables, flags)
}

fn unpack(archive: &Path) -> Result<(TempDir, Value)> {
    let dir = crate::extract(archive)?;
    let expected = std::fs::read(dir.path().join("expected.json"))?;
    Ok((dir, serde_json::from_slice(&expected)?))
}

async fn holds_and_accepts_writes(up: &Up, mut expected: Value) -> Result<()> {
    all_show(up, &expected).await?;

    for replay in list(&expected, "trade_replays")? {
        let node = u16::try_from(number(&replay["port"])? - RELEASED_PORT_BASE)?;
        let key = replay["key"].as_str().context("key")?;
        let answer = up.post(node, "trades", key, &replay["body"]).await?;
        let mut trades = list(&expected, "trades")?.iter();
        let original = trades.find(|trade| trade["id"] == replay["id"]);
        contains(&answer["trade"], original.context("the replayed trade")?)?;
    }

    // The totals below also show that the replays moved nothing.
    let sale = json!({ "type": "sell", "with": 2, "amount": 0.005 });
    let sold = up.post(1, "trades", "new trade", &sale).await?;
    ensure!(sold["trade"]["status"] == "settled", "{sold}");
    let (route, body) = ("increment?forward=true", json!({}));
    let added = up.post(2, route, "new increment", &body).await?;
    let counter = number(&expected["counter"])? + 1;
    ensure!(added["new_value"] == counter, "{added}");
    expected["counter"] = counter.into();
    let balances = &mut expected["balances_wh"];
    balances["1"] = (number(&balances["1"])? - 5).into();
    balances["2"] = (number(&balances["2"])? + 5).into();
    for (name, new) in [
        ("trades", json!({ "id": sold["trade"]["id"] })),
        ("operations", json!({ "new_value": counter })),
    ] {
        expected[name].as_array_mut().context(name)?.push(new);
    }
    all_show(up, &expected).await
}

async fn all_show(up: &Up, expected: &Value) -> Result<()> {
    let mut expected = expected.as_object().context("expected.json")?.clone();
    for checked_elsewhere in [
        "trade_replays",
        "keys",
        "user",
        "replicated_directory",
        "bucket_directory",
        "volumes",
        "scheduled_backup",
        "recovery_term",
    ] {
        expected.remove(checked_elsewhere);
    }
    let expected = Value::Object(expected);
    for node in 1..=NODES {
        let shows = async || {
            let mut state = state(up, node).await?;
            if expected.get("kv").is_some() {
                state["kv"] = level2::kv(up, node).await?;
                state["named_counter"] = level2::named_counter(up, node).await?;
            }
            contains(&state, &expected)
        };
        let what = format!("node {node} shows the expected state");
        let shown = eventually(SOON, &what, shows).await;
        shown.with_context(|| up.out())?;
    }
    Ok(())
}

/// What a node serves, in the shape of expected.json.
async fn state(up: &Up, node: u16) -> Result<Value> {
    let mut balances = json!({});
    for account in list(&up.get(node, "balances").await?, "balances")? {
        balances[account["token_id"].to_string()] = account["balance_wh"].clone();
    }
    Ok(json!({
        "counter": up.get(node, "counter").await?["value"],
        "balances_wh": balances,
        "log_id": up.status(node).await?["log"]["log_id"],
        "trades": all_pages(up, node, "trades", "trades").await?,
        "operations": all_pages(up, node, "log", "operations").await?,
    }))
}

async fn all_pages(up: &Up, node: u16, route: &str, field: &str) -> Result<Vec<Value>> {
    let (mut items, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        let page = up.get(node, &format!("{route}?from={from}")).await?;
        items.extend_from_slice(list(&page, field)?);
        next = page["next"].as_u64();
    }
    Ok(items)
}

/// Equality, except that objects may have gained fields.
fn contains(found: &Value, expected: &Value) -> Result<()> {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            for (name, expected) in expected {
                let found = found.get(name).with_context(|| format!("no {name}"))?;
                contains(found, expected).with_context(|| name.clone())?;
            }
        }
        (Value::Array(found), Value::Array(expected)) => {
            let (has, needs) = (found.len(), expected.len());
            ensure!(has == needs, "expected {needs} items, found {has}");
            for (index, (found, expected)) in found.iter().zip(expected).enumerate() {
                contains(found, expected).with_context(|| format!("item {index}"))?;
            }
        }
        _ => ensure!(found == expected, "expected {expected}, found {found}"),
    }
    Ok(())
}

fn list<'a>(value: &'a Value, field: &str) -> Result<&'a Vec<Value>> {
    let list = value[field].as_array();
    list.with_context(|| format!("no list {field} in {value}"))
}

fn number(value: &Value) -> Result<u64> {
    value
        .as_u64()
        .with_context(|| format!("{value}: no number"))
}
