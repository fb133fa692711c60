//! The contract's owner admits and removes an application.

use super::*;
use synod_devchain::DEV_KEYS;

pub const OWNER: usize = 0;
const APP: &str = "0x0101010101010101010101010101010101010101";

/// Runs a command with the key of a development account.
pub async fn signed(up: &Up, account: usize, line: &str) -> Result<()> {
    let mut command = Command::new(SYNOD);
    command
        .args(line.split(' '))
        .env("SYNOD_KEY", hex::encode(DEV_KEYS[account]));
    let contract = crate::guard::client::config(up)?.contract;
    let output = command
        .env("SYNOD_CONTRACT", contract.to_string())
        .output()
        .await?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

async fn decide(up: &Up, account: usize, words: &str) -> Result<()> {
    signed(
        up,
        account,
        &format!("app {words} {APP} --node 127.0.0.1:{}", up.http),
    )
    .await
}

pub async fn only_the_owner_admits(up: &Up, sidecar: &Sidecar) -> Result<()> {
    for (account, words, reason) in [
        (1, "admit", "must sign"),
        (OWNER, "admit --quota 99GiB", "--kv-all-apps-quota"),
    ] {
        let refusal = decide(up, account, words).await.expect_err(reason);
        assert!(refusal.to_string().contains(reason), "{refusal}");
    }
    sidecar.wait_for(403).await?;
    for (minimum, reason) in [("1.0", "root epoch"), ("0.1", "has app epoch 0")] {
        let words = format!("admit --min-key-epoch {minimum}");
        let refusal = decide(up, OWNER, &words).await.expect_err(reason);
        assert!(refusal.to_string().contains(reason), "{refusal}");
    }
    decide(up, OWNER, "admit --quota 1").await?;
    sidecar.wait_for(200).await
}

pub async fn removal_ends_streams_and_keeps_data(up: &Up, sidecar: &Sidecar) -> Result<()> {
    let (etcd, key) = (Endpoint::local(sidecar.port), json!({ "key": "YQ==" }));
    let mut watch = etcd
        .open(Protocol::Grpc, WATCH, &json!({ "create_request": key }))
        .await?;
    watch.next().await?.expect("a watcher");
    let mut used = up.get(1, "apps").await?["apps"][0].take();
    decide(up, OWNER, "remove").await?;
    tokio::time::timeout(WITHIN, watch.next())
        .await??
        .expect_err("the end");
    for (number, status) in [(1, 409), (3, 403)] {
        used["number"] = number.into();
        assert_eq!(
            send(up.http, Method::POST, "/apps", used.clone()).await?.0,
            status
        );
    }
    sidecar.wait_for(403).await?;
    assert_eq!(sidecar.get("/counters/visits").await?.0, 403);
    decide(up, OWNER, "admit").await?;
    sidecar.wait_for(200).await?;
    assert_eq!(
        sidecar.post("/v3/kv/range", key).await?.1["kvs"][0]["value"],
        "Yg=="
    );
    Ok(())
}
