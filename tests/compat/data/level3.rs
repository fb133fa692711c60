//! What release 0.3.0 added to a data directory: a user, a replicated directory, a receipt of format 2, a signed read,
//! and a backup that names its key epoch.

use super::level2::{
    REJECTED, SIMULATED, counter_and_lease_still_work, etcd, receipt_verifies_only_with_its_value,
    recovery_term, restore, succeeds, verify,
};
use super::{holds_and_accepts_writes, list, number, open, turn, unpack};
use crate::support::client;
use crate::support::up::Up;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::Path;

const ARCHIVE: &str = "data-7a6c3ce.tar.gz";

/// Guard checks the counter's MAC and decrypts the records. An export needs no FUSE.
async fn directory_has_its_files(up: &Up, expected: &Value) -> Result<()> {
    let (term, expected) = (recovery_term(expected), &expected["replicated_directory"]);
    let (dir, app) = (up.dir.path(), &expected["app"]);
    let counter = expected["counter"].as_str().context("counter")?;
    let flags = fs::read_to_string(dir.join("guard.flags"))?;
    fs::create_dir(dir.join("export"))?;
    let words = format!(
        "guard --export --dir export --counter {counter} --dstack-socket agents/app{app}.sock \
         --accept-recovery {term} {flags}"
    );
    succeeds(up, &words).await?;
    for line in expected["sha256sum"].as_str().context("sha256sum")?.lines() {
        let (hash, name) = line.split_once("  ").context("no file name")?;
        let bytes = fs::read(dir.join("export").join(name))?;
        ensure!(hex::encode(Sha256::digest(bytes)) == hash, "{name} differs");
    }
    Ok(())
}

/// It enables authentication, after which anonymous requests fail.
async fn user_logs_in_with_its_role(up: &Up, user: &Value) -> Result<()> {
    let found = etcd(up, 1, "auth/user/get", json!({ "name": user["name"] })).await?;
    ensure!(found["roles"] == user["roles"], "{found}");
    let role = etcd(up, 1, "auth/role/get", json!({ "role": user["roles"][0] })).await?;
    let root = json!({ "name": "root", "options": { "no_password": true } });
    etcd(up, 1, "auth/user/add", root).await?;
    let grant = json!({ "user": "root", "role": "root" });
    etcd(up, 1, "auth/user/grant", grant).await?;
    etcd(up, 1, "auth/enable", json!({})).await?;

    let login = json!({ "name": user["name"], "password": user["password"] });
    let session = etcd(up, 1, "auth/authenticate", login).await?;
    let token = session["token"].as_str().context("no token")?;
    for (route, status) in [("v3/kv/range", 200), ("v3/kv/put", 403)] {
        let request = client()
            .post(up.url(1, route))
            .header("authorization", token);
        let body = json!({ "key": role["perm"][0]["key"] });
        let response = request.json(&body).send().await?;
        ensure!(response.status() == status, "{role} {response:?}");
    }
    Ok(())
}

pub async fn everything_still_works(up: &Up, expected: &Value) -> Result<()> {
    holds_and_accepts_writes(up, expected.clone()).await?;
    directory_has_its_files(up, expected).await?;
    counter_and_lease_still_work(up, expected).await?;
    user_logs_in_with_its_role(up, &expected["user"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn released_data_opens_whole_and_accepts_writes() -> Result<()> {
    let Some(archive) = crate::released("level3_data", ARCHIVE) else {
        return Ok(());
    };
    let _turn = turn().await;
    let (up, expected) = open(&archive).await?;
    everything_still_works(&up, &expected).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn released_backup_restores() -> Result<()> {
    let Some(archive) = crate::released("level3_backup", ARCHIVE) else {
        return Ok(());
    };
    let _turn = turn().await;
    let (up, expected) = restore_with_new_revisions(&archive).await?;
    everything_still_works(&up, &expected).await
}

/// Restores the backup. From level 3 on, that skips revisions and compacts the history, which the result expects.
pub async fn restore_with_new_revisions(archive: &Path) -> Result<(Up, Value)> {
    let (up, mut expected) = restore(archive).await?;
    let status = up.status(1).await?;
    let mut terms = list(&status, "log_terms")?.iter();
    let recovery = terms.find(|term| term["recovered"][0].is_number());
    let term = number(&recovery.with_context(|| status.to_string())?["term"])?;
    expected["recovery_term"] = term.into();
    expected["kv"]["revision"] = (term << 40).to_string().into();
    expected["kv"]["kvs_at_400"] = Value::Null;
    Ok((up, expected))
}

#[tokio::test]
async fn released_receipts_and_signed_read_verify() -> Result<()> {
    let Some(archive) = crate::released("level3_receipts", ARCHIVE) else {
        return Ok(());
    };
    receipts_and_signed_read_verify(&archive).await
}

pub async fn receipts_and_signed_read_verify(archive: &Path) -> Result<()> {
    let (dir, expected) = unpack(archive)?;
    let dir = dir.path();
    for file in ["receipt.json", "receipt-2.json"] {
        receipt_verifies_only_with_its_value(dir, file, &expected).await?;
    }
    let mut read: Value = serde_json::from_slice(&fs::read(dir.join("read.json"))?)?;
    let nonce = read["proof"]["operation"]["read"]["request"]["nonce"].as_str();
    let nonce = nonce.context("no nonce")?;
    let words = format!("read.json --app shared --key /last --nonce {nonce}");
    verify(dir, &words, SIMULATED).await?;
    read["kvs"][0]["value"] = json!("0x00");
    fs::write(dir.join("read.json"), read.to_string())?;
    verify(dir, &words, REJECTED).await
}

#[tokio::test]
async fn released_contradiction_verifies() -> Result<()> {
    let dir = crate::recorded("contradiction-0.3.0");
    verify(&dir, "proof.json --contradiction", SIMULATED).await
}
