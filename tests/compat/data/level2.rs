//! What release 0.2.0 added to a data directory: keys with their history, a lease, a named counter, a receipt and a
//! backup.

use super::{
    NODES, SOON, all_show, contains, holds_and_accepts_writes, list, number, open, start, turn,
    unpack,
};
use crate::support::up::Up;
use crate::support::{SYNOD, client, eventually};
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Output;
use synod_log::FeatureLevel;

const ARCHIVE: &str = "data-47a92c3.tar.gz";
/// The exit code of `synod verify` for valid evidence from a simulator.
pub const SIMULATED: i32 = 3;
pub const REJECTED: i32 = 4;

pub async fn synod(dir: &Path, words: &str) -> Result<Output> {
    let mut command = tokio::process::Command::new(SYNOD);
    command
        .env_clear()
        .current_dir(dir)
        .args(words.split_whitespace());
    Ok(command.output().await?)
}

/// Repeats a command until the cluster is ready for it.
pub async fn succeeds(up: &Up, words: &str) -> Result<()> {
    let done = eventually(SOON, words, async || {
        let output = synod(up.dir.path(), words).await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    });
    done.await.with_context(|| up.out())
}

async fn status_shows(up: &Up, node: u16, holds: impl Fn(&Value) -> bool) -> Result<()> {
    let shown = eventually(SOON, "the expected status", async || {
        let status = up.status(node).await?;
        ensure!(holds(&status), "{status}");
        Ok(())
    });
    shown.await.with_context(|| up.out())
}

pub async fn etcd(up: &Up, node: u16, method: &str, body: Value) -> Result<Value> {
    let request = client().post(up.url(node, &format!("v3/{method}")));
    Ok(request
        .json(&body)
        .send()
        .await?
        .error_for_status()?
        .json()
        .await?)
}

/// The store of one node, in the shape of expected.json.
pub async fn kv(up: &Up, node: u16) -> Result<Value> {
    let all = |revision| json!({ "key": "AA==", "range_end": "AA==", "revision": revision });
    let newest = etcd(up, node, "kv/range", all(0)).await?;
    let leases = etcd(up, node, "lease/leases", json!({})).await?;
    let lease = leases["leases"][0]["ID"].as_str().context("no lease")?;
    // At level 3, a restore compacts the history.
    let older = etcd(up, node, "kv/range", all(400)).await;
    Ok(json!({
        "revision": newest["header"]["revision"],
        "kvs": newest["kvs"],
        "kvs_at_400": older.unwrap_or_default()["kvs"],
        "lease": lease.parse::<i64>()?,
    }))
}

/// The named counter of one node, in the shape of expected.json.
pub async fn named_counter(up: &Up, node: u16) -> Result<Value> {
    let answer = up.get(node, "counters/disk").await?;
    let counter = &answer["operation"]["counter"];
    let digest = counter["state"]["digest"].as_str();
    Ok(json!({
        "name": counter["name"],
        "value": counter["state"]["value"],
        "digest": digest.with_context(|| answer.to_string())?.trim_start_matches("0x"),
    }))
}

/// The term in which the test has recovered the cluster from a backup, or 0.
pub fn recovery_term(expected: &Value) -> u64 {
    expected["recovery_term"].as_u64().unwrap_or(0)
}

/// The named counter advances, and revoking the lease deletes exactly its keys.
pub async fn counter_and_lease_still_work(up: &Up, expected: &Value) -> Result<()> {
    let value = number(&expected["named_counter"]["value"])?;
    let mut advance = json!({ "expected": value, "nonce": "01".repeat(32) });
    advance["accept_recovery"] = recovery_term(expected).into();
    up.post(1, "counters/disk", "advance", &advance).await?;
    ensure!(named_counter(up, 2).await?["value"] == value + 1);

    let revoke = json!({ "ID": expected["kv"]["lease"] });
    up.post(1, "v3/lease/revoke", "revoke", &revoke).await?;
    let before = list(&expected["kv"], "kvs")?;
    let kept = Vec::from_iter(before.iter().filter(|kv| kv["lease"].is_null()));
    ensure!(kept.len() < before.len(), "the lease has no keys");
    let all = json!({ "key": "AA==", "range_end": "AA==" });
    contains(&etcd(up, 2, "kv/range", all).await?["kvs"], &json!(kept))
}

/// From level 6 on, a cold start skips revisions and compacts the history. Waits for that, and returns the new
/// expectation.
pub async fn after_cold_start(up: &Up, expected: &Value) -> Result<Value> {
    // The revision jumps to `term << 40`.
    let term = |kv: &Value| {
        let revision = kv["revision"].as_str().context("no revision")?;
        anyhow::Ok(revision.parse::<u64>()? >> 40)
    };
    let revision = eventually(SOON, "the revisions jump", async || {
        let found = kv(up, 1).await?;
        ensure!(
            term(&found)? > term(&expected["kv"])?,
            "{}",
            found["revision"]
        );
        Ok(found["revision"].clone())
    });
    let mut expected = expected.clone();
    expected["kv"]["revision"] = revision.await?;
    expected["kv"]["kvs_at_400"] = Value::Null;
    Ok(expected)
}

async fn restart(mut up: Up, expected: &Value) -> Result<Up> {
    kill_process(Pid::from_child(&up.child), Signal::TERM)?;
    let exited = async || up.child.try_wait()?.context("it still runs");
    eventually(SOON, "the cluster stops", exited).await?;
    let mut up = start(
        std::mem::replace(&mut up.dir, tempfile::tempdir()?),
        expected,
    )?;
    up.ready().await?;
    Ok(up)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn released_data_opens_and_upgrades_to_the_latest_level() -> Result<()> {
    let Some(archive) = crate::released("level2_data", ARCHIVE) else {
        return Ok(());
    };
    let _turn = turn().await;
    let (up, expected) = open(&archive).await?;
    all_show(&up, &expected).await?;
    ensure!(
        up.status(1).await?["feature_level"] == FeatureLevel::REQUIRED.get(),
        "only an owner raises the level further"
    );

    let latest = FeatureLevel::LATEST.get();
    succeeds(
        &up,
        &format!("upgrade --raise {latest} --yes --data-dir node1"),
    )
    .await?;
    for node in 1..=NODES {
        status_shows(&up, node, |status| status["feature_level"] == latest).await?;
    }
    all_show(&up, &expected).await?;

    let up = restart(up, &expected).await?;
    holds_and_accepts_writes(&up, after_cold_start(&up, &expected).await?).await?;
    counter_and_lease_still_work(&up, &expected).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn released_backup_restores() -> Result<()> {
    let Some(archive) = crate::released("released_backup", ARCHIVE) else {
        return Ok(());
    };
    let _turn = turn().await;
    let (up, expected) = restore(&archive).await?;
    holds_and_accepts_writes(&up, expected).await
}

/// Like `open`, but the nodes have lost their logs and recover from the backup.
pub async fn restore(archive: &Path) -> Result<(Up, Value)> {
    let (dir, expected) = unpack(archive)?;
    for node in 1..=NODES {
        std::fs::remove_dir_all(dir.path().join(format!("node{node}/log")))?;
    }
    let up = start(dir, &expected)?;
    for words in [
        "status synod.backup",
        "verify synod.backup --data-dir node1",
    ] {
        succeeds(&up, &format!("snapshot {words}")).await?;
    }
    succeeds(&up, "snapshot restore synod.backup --yes --data-dir node1").await?;
    status_shows(&up, 1, |status| status["log"]["begins"].as_u64() > Some(1)).await?;
    let recovered = eventually(SOON, "the owners recover the cluster", async || {
        // A node refuses the command until it has waited for the others, and again once there is a leader.
        let first = synod(up.dir.path(), "recover --yes --data-dir node1").await?;
        if first.status.success() {
            synod(up.dir.path(), "recover --yes --data-dir node2").await?;
        }
        let status = up.status(1).await?;
        ensure!(status["recoveries"] == 1, "{first:?} {status}");
        Ok(())
    });
    recovered.await.with_context(|| up.out())?;
    Ok((up, expected))
}

#[tokio::test]
async fn released_receipt_verifies_only_with_its_value() -> Result<()> {
    let Some(archive) = crate::released("released_receipt", ARCHIVE) else {
        return Ok(());
    };
    let (dir, expected) = unpack(&archive)?;
    receipt_verifies_only_with_its_value(dir.path(), "receipt.json", &expected).await
}

pub async fn verify(dir: &Path, words: &str, code: i32) -> Result<()> {
    let output = synod(dir, &format!("verify {words} --policy policy.toml")).await?;
    ensure!(output.status.code() == Some(code), "{words}: {output:?}");
    Ok(())
}

pub async fn receipt_verifies_only_with_its_value(
    dir: &Path,
    file: &str,
    expected: &Value,
) -> Result<()> {
    // The receipt is for the last write.
    let mut kvs = list(&expected["kv"], "kvs")?.iter();
    let last = kvs.find(|kv| kv["mod_revision"] == expected["kv"]["revision"]);
    let value = last.and_then(|kv| kv["value"].as_str()).context("value")?;
    for (value, code) in [
        (BASE64_STANDARD.decode(value)?, SIMULATED),
        (b"other".to_vec(), REJECTED),
    ] {
        std::fs::write(dir.join("value"), value)?;
        verify(dir, &format!("{file} --value value"), code).await?;
    }
    Ok(())
}
