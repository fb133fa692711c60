//! A node whose machine reports little memory warns, refuses puts, and accepts them again after a delete.

use super::TIMEOUT;
use crate::support::{SYNOD, World, client, eventually, quotas, skipped, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::process::Command;

/// It holds 1 MiB.
const MEMINFO: &str = "MemTotal: 16384 kB\n";
const MOUNT: &str = r#"mount --bind "$0" /proc/meminfo && exec "$@""#;

async fn call(world: &World, method: &str, request: Value) -> Result<Value> {
    let url = format!("http://127.0.0.1:{}/v3/kv/{method}", world.node(1).http);
    let response: Value = client()
        .post(url)
        .json(&request)
        .send()
        .await?
        .json()
        .await?;
    ensure!(response["error"].is_null(), "{response}");
    Ok(response)
}

async fn reports_full_memory(world: &World) -> Result<bool> {
    Ok(world.status(1).await?["alarms"]
        .to_string()
        .contains("memory_full"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_node_refuses_puts_until_keys_are_deleted() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(1).await?;
    let meminfo = world.dir.path().join("meminfo").display().to_string();
    std::fs::write(&meminfo, MEMINFO)?;
    let wrapper = ["unshare", "-rm", "sh", "-c", MOUNT, &meminfo].map(str::to_owned);
    let wrapped = |program: &str| {
        let mut command = Command::new(&wrapper[0]);
        command.args(&wrapper[1..]).arg(program).env_clear();
        command
    };
    if !wrapped("true").status().await.is_ok_and(|it| it.success()) {
        skipped("a small node", "it needs unshare and user namespaces");
        return Ok(());
    }
    let doctor = wrapped(SYNOD)
        .args(["doctor", "--json"])
        .args(&world.node(1).args[1..])
        .output()
        .await?;
    let findings: Vec<Value> = serde_json::from_slice(&doctor.stdout)?;
    let memory = findings
        .iter()
        .find(|it| it["name"] == "memory")
        .context("no finding")?;
    ensure!(
        memory["ok"] == true && memory["remedy"].is_string(),
        "{memory}"
    );

    world.start_under(1, &wrapper)?;
    world.adopt(1).await?;
    eventually(TIMEOUT, "a put", async || {
        call(&world, "put", json!({"key": "AAAA"})).await
    })
    .await?;
    eventually(TIMEOUT, "a warning", async || {
        ensure!(std::fs::read_to_string(&world.node(1).log)?.contains("kv-quota"));
        Ok(())
    })
    .await?;
    let put = async |key: &str| {
        call(
            &world,
            "put",
            json!({"key": key, "value": "AAAA".repeat(130_000)}),
        )
        .await
    };
    put("AAAB").await?;
    put("AAAC").await?;
    let refusal = put("AAAD").await.err().context("the put was accepted")?;
    ensure!(
        refusal.to_string().contains("database space exceeded"),
        "{refusal}"
    );
    ensure!(reports_full_memory(&world).await?);

    call(
        &world,
        "deleterange",
        json!({"key": "AAAB", "range_end": "AAAD"}),
    )
    .await?;
    put("AAAD").await?;
    ensure!(!reports_full_memory(&world).await?);
    the_owner_can_only_lower_the_quota(&world, wrapped(SYNOD)).await
}

async fn the_owner_can_only_lower_the_quota(world: &World, mut doctor: Command) -> Result<()> {
    assert_eq!(quotas::set(world, 1, 513).await?, "quotas-refused");
    let first = quotas::sign(world, 1, 77).await?;
    for _ in ["request", "retry"] {
        assert_eq!(quotas::send(world, 1, &first).await?, "ok");
    }
    assert_eq!(quotas::set(world, 1, 66).await?, "ok");
    assert_eq!(quotas::send(world, 1, &first).await?, "quotas-refused");
    assert_eq!(quotas::set(world, 1, 0).await?, "bad-quotas");
    let findings = doctor.arg("doctor").args(&world.node(1).args[1..]);
    let findings = String::from_utf8(findings.output().await?.stdout)?;
    ensure!(findings.contains("kv-quota = 66 MiB"), "{findings}");
    Ok(())
}
