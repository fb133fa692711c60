//! Rate limits, unsupported methods, L2 block numbers and `synod doctor`.

use crate::doctor::examined;
use crate::support::{World, turn};
use anyhow::{Context, Result, ensure};
use std::time::Duration;
use synod_testing::rpc::provider::{Provider, Refusal};

const SOON: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_starts_and_fails_over_at_six_requests_a_second() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    for id in 1..=3 {
        let provider = Provider::start(&world.rpc.url()).await;
        provider.limit_rate(6.0);
        world.set_option(id, "--rpc", &provider.url);
        world.start(id)?;
    }
    for id in 1..=3 {
        world.adopt(id).await?;
    }
    let leader = world.leader(SOON).await?;
    world.all_speak(SOON).await?;
    let value = world.add(leader).await?;
    let term = world.chain.view().await?.term;
    world.kill(leader)?;
    let next = world.leader_after(term, SOON).await?;
    ensure!(world.add(next).await? == value + 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_boots_through_errors_and_leads_on_an_l2_without_logs() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(1).await?;
    let provider = Provider::with_offset(&world.rpc.url(), 475_000_000).await;
    // Each view function fails the first time that it is called at a block, with an error that is not retried.
    let mut called = std::collections::BTreeSet::new();
    provider.refuse(move |call| {
        if call["method"] == "eth_getLogs" {
            return Some(Refusal::Error(-32_005, "limit exceeded"));
        }
        call["params"][1].get("blockHash")?;
        let first = called.insert(call["params"][0]["data"].to_string());
        first.then_some(Refusal::Error(-32_000, "upstream failed"))
    });
    world.set_option(1, "--rpc", &provider.url);
    world.run().await?;
    ensure!(world.leader(SOON).await? == 1 && world.add(1).await? == 1);
    let url = format!("http://127.0.0.1:{}/metrics", world.node(1).http);
    let metrics = crate::client().get(url).send().await?.text().await?;
    let line = r#"synod_rpc_requests_total{endpoint="1",method="eth_call",outcome="ok"}"#;
    ensure!(metrics.contains(line), "{metrics}");

    provider.refuse_method("eth_getLogs", usize::MAX, Refusal::Error(-32_601, "no"));
    let limits = async || {
        let found = examined(&world, 1, &[]).await?;
        let mut lines = found.as_array().into_iter().flatten();
        let line = lines.find(|line| line["name"] == "RPC limits").cloned();
        line.context("no finding about RPC limits")
    };
    let line = limits().await?;
    ensure!(line["ok"] == true && line["remedy"].is_string(), "{line}");
    provider.refuse_method("eth_estimateGas", usize::MAX, Refusal::Error(-32_601, "no"));
    let line = limits().await?;
    let named = line["detail"].to_string().contains("eth_estimateGas");
    ensure!(line["ok"] == false && named, "{line}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_waits_out_server_errors_and_says_so_on_stderr() -> Result<()> {
    let world = World::new(1).await?;
    let provider = Provider::start(&world.rpc.url()).await;
    provider.refuse_method("eth_getCode", 8, Refusal::Status(503));
    let mut command = tokio::process::Command::new(crate::support::SYNOD);
    command.env_clear().env("SYNOD_RPC", &provider.url);
    command.env("SYNOD_CONTRACT", world.contract.to_string());
    let output = command
        .args(["contract", "members", "--json"])
        .output()
        .await?;
    let stderr = String::from_utf8(output.stderr)?;
    ensure!(
        output.status.success() && stderr.contains("503"),
        "{stderr}"
    );
    serde_json::from_slice::<serde_json::Value>(&output.stdout)?;
    Ok(())
}
