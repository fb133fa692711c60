//! Anchors against a host that rolls back every disk, or that drops the transactions.

use super::*;
use crate::lying_rpc::{FalseResponse, Liar};
use std::sync::Mutex;
use synod_chain::anchor::{AnchorContract, Anchored};

const ANCHOR: &str = "anchor((bytes32,bytes32,uint64,bytes32,bytes32,uint64,uint64,uint64,uint64),(uint256,bytes32,bytes32)[])";
/// The last anchor is best effort, and a leader may be replaced just before its signal.
const SHUTDOWNS_MAX: u32 = 4;

/// The last call that [`drop_anchors`] has withheld.
static WITHHELD: Mutex<Value> = Mutex::new(Value::Null);

pub(super) async fn anchored_world(options: &[&str]) -> Result<(World, AnchorContract)> {
    let mut world = World::new(3).await?;
    let address = world.deploy_anchor().await?;
    for node in &mut world.nodes {
        node.args
            .extend(["--anchor-contract".to_owned(), address.to_string()]);
        node.args
            .extend(options.iter().map(|word| (*word).to_owned()));
    }
    let contract = AnchorContract::connect(&world.chain, address).await?;
    Ok((world, contract))
}

pub(super) async fn latest(world: &World, contract: &AnchorContract) -> Result<Anchored> {
    let anchor = contract.at(world.chain.head().await?).await?;
    anchor.context("no anchor")
}

/// The status and body of a POST.
async fn post(world: &World, id: u64, path: &str, body: Value) -> Result<(u16, String)> {
    let url = format!("http://127.0.0.1:{}{path}", world.node(id).http);
    let response = client().post(url).json(&body).send().await?;
    Ok((response.status().as_u16(), response.text().await?))
}

/// Writes, and sends SIGTERM to all nodes at once. Returns whether that write is anchored.
async fn anchors_at_shutdown(world: &mut World, contract: &AnchorContract) -> Result<bool> {
    let leader = world.leader(SOON).await?;
    world.add(leader).await?;
    let applied = world.status(leader).await?["log"]["applied"].as_u64();
    (1..=3).try_for_each(|id| world.signal(id, Signal::TERM))?;
    for id in 1..=3 {
        let ended = eventually(SOON, "it exits", async || {
            world.ended(id)?.context("it still runs")
        });
        let ended = ended.await?;
        ensure!(ended.success(), "{ended}: {}", world.logs());
        world.kill(id)?;
    }
    Ok(Some(latest(world, contract).await?.size) >= applied)
}

async fn stop_with_an_anchor(world: &mut World, contract: &AnchorContract) -> Result<()> {
    let mut shutdowns = 1;
    while !anchors_at_shutdown(world, contract).await? {
        ensure!(
            shutdowns < SHUTDOWNS_MAX,
            "no last anchor: {}",
            world.logs()
        );
        shutdowns += 1;
        (1..=3).try_for_each(|id| world.start(id))?;
        world.all_speak(SOON).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_below_the_anchor_serve_nothing_until_owners_recover() -> Result<()> {
    let _turn = turn().await;
    let (mut world, contract) = anchored_world(&[]).await?;
    world.run().await?;
    count(&world, 1, 2).await?;
    world.all_count(2, SOON).await?;
    let first = eventually(SOON, "the first anchor", async || {
        latest(&world, &contract).await
    });
    first.await.with_context(|| world.logs())?;
    let old = |world: &World, id: u64| world.dir.path().join(format!("old{id}"));
    restart_all(&mut world, |world| {
        (1..=3).try_for_each(|id| copy(&log_of(world, id), &old(world, id)))
    })
    .await?;
    world.all_speak(SOON).await?;
    assert_eq!(world.status(1).await?["recoveries"], 0);

    stop_with_an_anchor(&mut world, &contract).await?;
    let (lost, term) = (
        latest(&world, &contract).await?,
        world.chain.view().await?.term,
    );
    for id in 1..=3 {
        std::fs::remove_dir_all(log_of(&world, id))?;
        copy(&old(&world, id), &log_of(&world, id))?;
        world.start(id)?;
    }
    for id in 1..=3 {
        waits_for_its_owner(
            &world,
            id,
            &format!("{} entries that are anchored", lost.size),
        )
        .await?;
        let url = format!(
            "http://127.0.0.1:{}/counter?consistency=local",
            world.node(id).http
        );
        assert_eq!(client().get(url).send().await?.status(), 503);
        assert_eq!(world.increment(id).await?.0, 503);
    }
    for id in 1..=3 {
        // A starved node begins its cold-start wait again, and a majority may have elected by now.
        let accepted = eventually(SOON, "the owner accepts the loss", async || {
            let (works, reported) = recover(&world, id).await?;
            ensure!(works || id == 3, "{reported}");
            Ok(())
        });
        accepted.await.with_context(|| world.logs())?;
    }
    let leader = world.leader_after(term, SOON).await?;
    world.all_speak(SOON).await?;
    assert_eq!(count(&world, leader, 1).await?, 3);
    let anchored_again = eventually(
        SOON,
        "the recovery is anchored within the interval",
        async || {
            let anchor = world.status(1).await?["anchor"].clone();
            ensure!(
                anchor["recovery_term"].as_u64() > Some(term.0) && anchor["conflict"] == false,
                "{anchor}"
            );
            Ok(())
        },
    );
    anchored_again.await.with_context(|| world.logs())
}

/// Fails the gas estimate of every anchor, which already carries its signatures.
fn drop_anchors(call: &Value, _: &Value) -> Option<FalseResponse> {
    let (selector, request) = (&crate::keccak(ANCHOR.as_bytes())[..10], &call["params"][0]);
    (call["method"] == "eth_estimateGas" && request.to_string().contains(selector)).then(|| {
        WITHHELD.lock().unwrap().clone_from(request);
        let error = json!({ "code": -32_000, "message": "dropped" });
        FalseResponse::Json(json!({ "jsonrpc": "2.0", "id": call["id"], "error": error }))
    })
}

async fn refuses_writes(world: &World) -> Result<()> {
    for (path, body) in [
        ("/increment?forward=true", json!({})),
        ("/v3/kv/put", json!({ "key": "a2V5", "value": "bmV3" })),
        ("/trades", json!({ "type": "sell", "with": 2, "amount": 1 })),
    ] {
        let refused = eventually(SOON, path, async || {
            let (status, reported) = post(world, 1, path, body.clone()).await?;
            ensure!(
                status == 503 && reported.contains("overdue"),
                "{status} {reported}"
            );
            Ok(())
        });
        refused.await.with_context(|| world.logs())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_anchors_raise_an_alert_and_pause_writes_until_one_is_mined() -> Result<()> {
    let _turn = turn().await;
    let (mut world, _) = anchored_world(&["--anchor-interval", "1", "--anchor-pause"]).await?;
    let host = Liar::before(&world.rpc.url(), drop_anchors).await;
    let receiver = Receiver::start(world.dir.path()).await?;
    for node in &mut world.nodes {
        node.args.extend(receiver.options());
    }
    (1..=3).for_each(|id| world.set_option(id, "--rpc", &host.url));
    world.run().await?;
    world.add(1).await?;
    host.lies(true);
    refuses_writes(&world).await?;
    for id in 1..=3 {
        receiver.hears(&world, id, "anchor_overdue").await?;
    }
    let url = format!("http://127.0.0.1:{}", world.node(1).http);
    let metrics = client()
        .get(format!("{url}/metrics"))
        .send()
        .await?
        .text()
        .await?;
    ensure!(metrics.contains("\nsynod_anchor_overdue 1\n"), "{metrics}");
    let check = Command::new(build())
        .args(["check", "--read-only", "--json", &url])
        .output()
        .await?;
    let findings: Vec<Value> = serde_json::from_slice(&check.stdout)?;
    ensure!(
        findings
            .iter()
            .any(|it| it["name"] == "anchor" && it["ok"] == false),
        "{check:?}"
    );

    let withheld = eventually(SOON, "the withheld anchor is valid", async || {
        let call = json!([WITHHELD.lock().unwrap().clone(), "latest"]);
        world
            .chain_call("eth_call", call.clone())
            .await
            .map(|_| call)
    });
    let withheld = withheld.await?;
    let term = world.chain.view().await?.term;
    restart_all(&mut world, |_| Ok(())).await?;
    world.leader_after(term, SOON).await?;
    let late = world.chain_call("eth_call", withheld).await;
    ensure!(
        late.is_err_and(|why| why.to_string().contains("revert")),
        "the old sessions can still anchor"
    );
    refuses_writes(&world).await?;

    host.lies(false);
    world.add(1).await.map(drop)
}
