//! A node with a full disk serves reads, says why it takes no writes, and continues once there is space. The others
//! commit without it, and every acknowledged write counts once.

use crate::faults::load::{Load, SOON, check_agreement};
use crate::support::volume::{Volume, may_mount};
use crate::support::{World, build, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Instant;
use tokio::process::Command;

/// Three nodes with a small disk each; their owners are asked before a trade.
async fn on_small_disks() -> Result<(World, Vec<Volume>)> {
    let mut world = World::new(3).await?;
    let mut volumes = Vec::new();
    for node in &mut world.nodes {
        let home = world.dir.path().join(format!("node{}", node.id));
        volumes.push(Volume::on(&home, 16, "")?);
        // offers outlive the full disk, however long that takes
        let options = ["--no-preempt", "--trades", "ask", "--offer-ttl", "300"];
        node.args.extend(options.map(str::to_owned));
    }
    world.run().await?;
    Ok((world, volumes))
}

async fn is_read_only(world: &World, id: u64) -> Result<()> {
    eventually(SOON, "a node says that its disk is full", async || {
        let status = world.status(id).await?;
        let why = status["summary"].as_str().unwrap_or_default();
        let tells = status["phase"] == "read_only" && why.contains("disk is full");
        ensure!(tells && status["is_leader"] == false, "{status}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;
    let read = world.get(id, "/counter?consistency=local").await?;
    ensure!(read["value"].as_u64() > Some(0), "{read}");
    let url = format!("http://127.0.0.1:{}", world.node(id).http);
    let metrics = client().get(format!("{url}/metrics")).send().await?;
    let metrics = metrics.text().await?;
    ensure!(metrics.contains("\nsynod_disk_full 1\n"), "{metrics}");
    // whoever starts an unhealthy container again would gain nothing
    let health = Command::new(build()).args(["health", &url]).output();
    let health = health.await?;
    let told = String::from_utf8_lossy(&health.stdout);
    let well = health.status.success() && told.contains("disk is full");
    ensure!(well, "{health:?}");
    Ok(())
}

/// A start is a registration: this one ends before that.
async fn does_not_start(world: &mut World, id: u64) -> Result<()> {
    let before = world.chain.view().await?;
    world.kill(id)?;
    world.start(id)?;
    let ended = eventually(SOON, "it ends", async || {
        world.ended(id)?.context("it still runs")
    });
    let ended = ended.await?;
    let log = std::fs::read_to_string(&world.node(id).log)?;
    let told = ended.code() == Some(1) && log.contains("free at least");
    ensure!(told, "{ended}: {}", world.logs());
    let after = world.chain.view().await?;
    ensure!(before.members == after.members, "{before:?} {after:?}");
    // only the test still knows the process
    world.kill(id)
}

async fn post(world: &World, id: u64, path: &str, body: Value) -> Result<(u16, Value)> {
    let url = format!("http://127.0.0.1:{}{path}", world.node(id).http);
    let answer = client().post(url).body(body.to_string()).send().await?;
    Ok((answer.status().as_u16(), answer.json().await?))
}

/// The log has space allocated in advance. One large write uses it up, where increments would need hundreds of entries.
async fn fill(world: &World, volume: &Volume, leader: u64) -> Result<()> {
    volume.fill()?;
    let put = json!({ "key": "a2V5", "value": "AAAA".repeat(64 << 10) });
    // It fails if the leader's own disk is the full one.
    post(world, leader, "/v3/kv/put", put).await.ok();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_is_read_only_until_there_is_space() -> Result<()> {
    if !may_mount("disk") {
        return Ok(());
    }
    let _turn = turn().await;
    let (mut world, volumes) = on_small_disks().await?;
    let leader = world.leader(SOON).await?;
    let follower = (1..=3).find(|id| *id != leader).context("a follower")?;
    let volume = |id: u64| &volumes[id as usize - 1];
    let load = Load::start(&world, 1);

    eventually(SOON, "there is something to read", async || {
        let read = world.get(follower, "/counter").await?;
        ensure!(read["value"].as_u64() > Some(0), "{read}");
        Ok(())
    })
    .await?;
    fill(&world, volume(follower), leader).await?;
    is_read_only(&world, follower).await?;
    does_not_start(&mut world, follower).await?;
    volume(follower).make_room()?;
    world.start(follower)?;
    world.all_speak(SOON).await?;

    // another one may lead by now; the term is read first, so that it is not a later one than the leader's
    let (term, leader) = (world.chain.view().await?.term, world.leader(SOON).await?);
    let follower = (1..=3).find(|id| *id != leader).context("a follower")?;
    let sale = json!({ "type": "sell", "with": follower, "amount": 1, "wait": false });
    let (mut offered, boot) = (Vec::new(), world.status(leader).await?);
    for _ in 0..2 {
        let (code, offer) = post(&world, leader, "/trades", sale.clone()).await?;
        ensure!(code == 202, "{code} {offer}");
        offered.push(offer["trade"]["id"].as_str().context("an id")?.to_owned());
    }
    fill(&world, volume(leader), leader).await?;
    eventually(SOON, "another one leads", async || {
        let view = world.chain.view().await?;
        let other = view.leader.is_some_and(|now| now.0 != leader);
        ensure!(view.term > term && other, "term {}", view.term);
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;
    let elected = Instant::now();
    eventually(SOON, "clients are served again", async || {
        load.first_after(elected).context("nobody yet")
    })
    .await
    .with_context(|| world.logs())?;
    is_read_only(&world, leader).await?;
    // what has to be remembered is refused, or waits for the disk
    let (code, refused) = post(&world, leader, "/trades", sale).await?;
    ensure!(code == 503, "{code} {refused}");
    for id in offered {
        let path = format!("/trades/{id}/cancel");
        let (code, seen) = post(&world, leader, &path, json!({})).await?;
        // it is taken back in memory; nobody is told that a restart cannot change that
        let detail = seen["detail"].as_str().unwrap_or_default();
        ensure!(code == 409 && detail.contains("to disk"), "{code} {seen}");
    }

    volume(leader).make_room()?;
    world.all_speak(SOON).await?;
    let now = world.status(leader).await?;
    let same = now["incarnation"] == boot["incarnation"];
    ensure!(same, "it went on without a restart: {now}");
    eventually(SOON, "both offers are taken back", async || {
        let page = world.get(leader, "/trades").await?;
        let reasons = [0_usize, 1].map(|place| page["trades"][place]["reason"].clone());
        ensure!(reasons == ["Cancelled"; 2], "{page}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;
    let seen = load.end().await?;
    check_agreement(&world, &seen).await?;
    Ok(())
}
