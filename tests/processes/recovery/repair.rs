//! A node repairs damaged files by itself, and pays for one registration at most.

use super::{SOON, count, home_of, log_of, recover, restart_all, sells, waits_for_its_owner};
use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use synod_wire::Token;

const KEPT: &str = "damaged.1.log.redb";
const SHIPPED: [&str; 3] = ["--fast-elections", "--no-preempt", "--rollback-tolerance=1"];

fn newest_segment(world: &World, id: u64) -> Result<PathBuf> {
    let files = std::fs::read_dir(log_of(world, id))?.flatten();
    let segments = files.filter(|it| it.file_name().to_string_lossy().starts_with("segment."));
    segments.map(|it| it.path()).max().context("no segment")
}

/// Flips a bit at this percentage of the bytes before the trailing zeros.
fn flip(path: &Path, percent: usize) -> Result<()> {
    let bytes = std::fs::read(path)?;
    let at = bytes.iter().rposition(|it| *it != 0).context("empty")? * percent / 100;
    let file = std::fs::OpenOptions::new().write(true).open(path)?;
    Ok(file.write_all_at(&[bytes[at] ^ 1], at as u64)?)
}

async fn registrations(world: &World, id: u64) -> Result<u64> {
    let view = world.chain.view().await?;
    Ok(view.member(Token(id)).context("a member")?.incarnation.0)
}

async fn lists(world: &World, id: u64, code: &str) -> Result<()> {
    let is_listed = async || {
        let status = world.status(id).await?;
        let conditions = status["conditions"].as_array().context("conditions")?;
        ensure!(conditions.iter().any(|it| it["code"] == code), "{status}");
        Ok(())
    };
    eventually(SOON, code, is_listed).await
}

async fn until_repaired(world: &World, id: u64) -> Result<()> {
    let is_repaired = async || {
        ensure!(std::fs::read_to_string(&world.node(id).log)?.contains("intact again"));
        let log = log_of(world, id);
        ensure!(!log.join(KEPT).exists() && !log.join("restored").exists());
        Ok(())
    };
    let repaired = eventually(SOON, "the repair", is_repaired).await;
    repaired.with_context(|| world.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_repairs_the_log_and_the_outbox_and_refuses_a_wrong_option_without_gas()
-> Result<()> {
    let _turn = turn().await;
    let mut world = World::led_with(&SHIPPED).await?;
    let leader = world.leader(SOON).await?;
    let node = leader % 3 + 1;
    let sold = sells(&world, node, leader, 10, 200).await?;
    let value = count(&world, leader, 5).await?;
    world.all_count(value, SOON).await?;
    world.kill(node)?;

    let wrong = ["--initial-credits", "7"].map(str::to_owned);
    world.nodes[node as usize - 1].args.extend(wrong);
    world.start(node)?;
    let ended = eventually(SOON, "the refusal", async || {
        world.ended(node)?.context("it runs")
    });
    ensure!(!ended.await?.success());
    ensure!(std::fs::read_to_string(&world.node(node).log)?.contains("--initial-credits"));
    assert_eq!(registrations(&world, node).await?, 1);
    let args = &mut world.nodes[node as usize - 1].args;
    args.truncate(args.len() - 2);
    world.kill(node)?;

    flip(&newest_segment(&world, node)?, 50)?;
    for name in ["outbox.json", "wallet.salt"] {
        flip(&home_of(&world, node).join(name), 0)?;
    }
    world.start(node)?;
    until_repaired(&world, node).await?;
    world.all_count(value, SOON).await?;
    assert_eq!(registrations(&world, node).await?, 2);
    lists(&world, node, "log_damaged").await?;
    ensure!(home_of(&world, node).join("outbox.damaged").exists());
    let retried = sells(&world, node, leader, 10, 200).await?;
    ensure!(
        sold["trade"]["id"].is_string() && retried["trade"]["id"] == sold["trade"]["id"],
        "{sold} {retried}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_read_an_entry_fetches_it_without_a_restart() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led_with(&SHIPPED).await?;
    let leader = world.leader(SOON).await?;
    let away = leader % 3 + 1;
    world.stop(away, SOON).await?;
    // The newest 1,024 entries are read from memory.
    let value = count(&world, leader, 1_300).await?;
    flip(&newest_segment(&world, leader)?, 15)?;
    world.start(away)?;
    until_repaired(&world, leader).await?;
    assert_eq!(world.add(away).await?, value + 1);
    world.all_count(value + 1, SOON).await?;
    assert_eq!(registrations(&world, leader).await?, 1);
    assert_eq!(world.status(away).await?["recoveries"], 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_waits_for_a_good_copy_until_a_peer_brings_it_or_the_owner_gives_up() -> Result<()>
{
    let _turn = turn().await;
    let mut world = World::led_with(&SHIPPED).await?;
    let value = count(&world, world.leader(SOON).await?, 20).await?;
    world.all_count(value, SOON).await?;
    for gives_up in [false, true] {
        (1..=3).try_for_each(|id| world.kill(id))?;
        // A single wrong bit may be in a header, which needs no peer.
        let file = std::fs::OpenOptions::new()
            .write(true)
            .open(newest_segment(&world, 1)?)?;
        file.write_all_at(&[0; 200], 0)?;
        world.start(1)?;
        lists(&world, 1, "log_damaged").await?;
        if gives_up {
            let (is_accepted, reported) = recover(&world, 1).await?;
            ensure!(is_accepted, "{reported}");
            let is_kept = async || Ok(std::fs::metadata(log_of(&world, 1).join(KEPT))?);
            eventually(SOON, "the files are set aside", is_kept).await?;
        } else {
            (2..=3).try_for_each(|id| world.start(id))?;
            until_repaired(&world, 1).await?;
            world.all_count(value, SOON).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cold_start_of_three_needs_an_owner_only_beside_two_damaged_disks() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led_with(&SHIPPED).await?;
    let value = count(&world, world.leader(SOON).await?, 20).await?;
    world.all_count(value, SOON).await?;
    let damage = |world: &World, id| flip(&log_of(world, id).join("log.redb"), 0);
    restart_all(&mut world, |world| damage(world, 2)).await?;
    world.all_count(value, SOON).await?;
    let has_caught_up = async || {
        ensure!(!log_of(&world, 2).join("restored").exists());
        Ok(())
    };
    eventually(SOON, "the repair", has_caught_up).await?;
    restart_all(&mut world, |world| damage(world, 1).and(damage(world, 3))).await?;
    waits_for_its_owner(&world, 1, "lost its log").await?;
    lists(&world, 1, "log_damaged").await?;
    lists(&world, 2, "member_damaged").await?;
    let (is_accepted, reported) = recover(&world, 1).await?;
    ensure!(is_accepted, "{reported}");
    world.all_count(value, SOON).await?;
    // The files are from before a recovery, so only a request to their own node deletes them.
    for id in [2, 1] {
        ensure!(log_of(&world, 1).join(KEPT).exists());
        let url = format!(
            "http://127.0.0.1:{}/v3/maintenance/defragment",
            world.node(id).http
        );
        client()
            .post(url)
            .json(&serde_json::json!({}))
            .send()
            .await?
            .error_for_status()?;
    }
    ensure!(!log_of(&world, 1).join(KEPT).exists());
    Ok(())
}
