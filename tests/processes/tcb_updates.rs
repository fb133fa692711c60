//! Operators are warned before Intel demotes their platform, and the grace period ends on time.

use crate::doctor::examined;
use crate::refusals::changed;
use crate::support::web::Receiver;
use crate::support::{SEED, World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use dstack_simulator::hardware::{CollateralSpec, TcbStatus};
use dstack_simulator::{InstanceConfig, WorldSpec, instance_seed};
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const TIMEOUT: Duration = Duration::from_secs(60);
const DAY_S: u64 = 86_400;

async fn tcb(world: &World, node: u64) -> Result<Value> {
    eventually(TIMEOUT, "the first TCB check", async || {
        let tcb = world.status(node).await?["tcb"].clone();
        ensure!(!tcb.is_null(), "not made yet");
        Ok(tcb)
    })
    .await
}

async fn metrics(world: &World, node: u64) -> Result<String> {
    let url = format!("http://127.0.0.1:{}/metrics", world.node(node).http);
    Ok(client().get(url).send().await?.text().await?)
}

async fn doctor(world: &World, node: u64) -> Result<Value> {
    let findings = examined(world, node, &[]).await?;
    let mut findings = findings.as_array().context("no findings")?.iter();
    let found = findings.find(|finding| finding["name"] == "TCB level");
    found.cloned().context("no TCB finding")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coming_demotion_is_reported_everywhere_and_rejects_nobody() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(2).await?;
    // Only node 2's collateral source has the coming level: 2026-02-11, enforced a year later.
    let (tcb_date, deadline) = (1_770_768_000, 1_770_768_000 + 365 * DAY_S);
    let hosts = dstack_simulator::World::build(WorldSpec::new(SEED))?;
    hosts.announce_tcb_update(tcb_date);
    let socket = world.dir.path().join("warned.sock");
    let guest = InstanceConfig::new(socket.clone(), instance_seed(&SEED, 2));
    let _agent = dstack_simulator::serve(Arc::new(hosts), vec![guest]).await?;
    let socket = socket.display().to_string();
    world.nodes[1].args = changed(&world, 2, &[("--dstack-socket", &socket)]);
    let webhook = Receiver::start(world.dir.path()).await?;
    world.nodes[1].args.extend(webhook.options());

    let (calm, warned) = (doctor(&world, 1).await?, doctor(&world, 2).await?);
    ensure!(calm["ok"] == true && calm["remedy"].is_null(), "{calm}");
    ensure!(warned["ok"] == true && warned["remedy"].is_string());
    ensure!(
        warned["detail"].to_string().contains("2027-02-11"),
        "{warned}"
    );

    world.run().await?;
    assert_eq!(tcb(&world, 1).await?["state"], "current");
    assert!(
        metrics(&world, 1)
            .await?
            .contains("synod_tcb_update_needed 0\n")
    );
    let shown = tcb(&world, 2).await?;
    assert_eq!(shown["state"], "update_pending");
    assert_eq!(shown["deadline"], deadline);
    let metrics = metrics(&world, 2).await?;
    assert!(metrics.contains("synod_tcb_update_needed 1\n"));
    assert!(metrics.contains(&format!(
        "synod_tcb_deadline_timestamp_seconds {deadline}\n"
    )));
    let alert = webhook.hears(&world, 2, "tcb_update").await?;
    ensure!(alert["text"].to_string().contains("OutOfDate"), "{alert}");
    let log = std::fs::read_to_string(&world.node(2).log)?;
    let warning = |line: &str| line.contains("WARN") && line.contains("2027-02-11");
    ensure!(log.lines().any(warning), "{log}");
    assert_eq!(world.add(1).await?, 1);
    Ok(())
}

/// Collateral in which Intel demoted the simulated platform at this time.
fn collateral_after_demotion(at: u64, now: u64) -> Result<String> {
    let hosts = dstack_simulator::World::build(WorldSpec::new(SEED))?;
    let mut spec = CollateralSpec::of_week(hosts.hardware().platform(), now);
    let levels = &mut spec.tcb_info.levels;
    let mut newer = levels[0].clone();
    (newer.pce_svn, newer.date) = (newer.pce_svn + 1, at - 365 * DAY_S);
    (levels[0].status, levels[0].date) = (TcbStatus::OutOfDate, newer.date - 91 * DAY_S);
    levels.truncate(1);
    levels.insert(0, newer);
    Ok(hosts.hardware().collateral(&spec)?.to_json())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_does_not_extend_the_grace_period() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(2).await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let demoted_at = now - 30 * DAY_S + 3_600;
    let path = |name: &str| world.dir.path().join(name).display().to_string();
    let (collateral, policy) = (path("collateral.json"), path("policy.toml"));
    std::fs::write(&collateral, collateral_after_demotion(demoted_at, now)?)?;
    let grace = |days: u64| {
        let rules = "same_as_own = true\ntcb_statuses = [\"UpToDate\", \"OutOfDate\"]";
        let seconds = days * DAY_S;
        std::fs::write(
            &policy,
            format!("{rules}\nout_of_date_grace_s = {seconds}\n"),
        )
    };
    grace(30)?;
    world.add_options(&["--collateral", &collateral, "--policy", &policy]);
    world.run().await?;
    assert_eq!(world.add(1).await?, 1);

    let end = now + 3_600;
    let before = tcb(&world, 2).await?;
    assert_eq!(before["state"], "grace_period");
    assert_eq!(before["deadline"], end);
    world.kill(2)?;
    world.start(2)?;
    assert_eq!(tcb(&world, 2).await?, before);
    eventually(TIMEOUT, "a verdict on the restarted node", async || {
        let member = &world.get(1, "/members").await?["members"][1];
        ensure!(
            member["incarnation"] == 2 && member["evidence"]["until"] == end,
            "{member}"
        );
        Ok(())
    })
    .await?;

    // With no period, or one that is a day shorter, the platform is rejected.
    world.kill(2)?;
    grace(0)?;
    let half_configured = doctor(&world, 2).await?["detail"].to_string();
    assert!(
        half_configured.contains("out_of_date_grace_s"),
        "{half_configured}"
    );
    grace(29)?;
    assert_eq!(doctor(&world, 2).await?["ok"], false);
    world.start(2)?;
    let ended = eventually(TIMEOUT, "the node exits", async || {
        world.ended(2)?.context("it still runs")
    });
    ensure!(!ended.await?.success());
    let log = std::fs::read_to_string(&world.node(2).log)?;
    ensure!(log.contains("REFUSED: TCB status"), "{log}");
    Ok(())
}
