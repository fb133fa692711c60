//! Cold starts with a stale disk.

use super::{SOON, cluster_on_switch, cut, increment};
use crate::recovery::copy;
use crate::support::class::Class;
use crate::support::{eventually, turn};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

/// Waits until the node reports a cold start that needs the absent node or the owners.
async fn waits_for(class: &Class, node: u64, absent: u64) -> Result<()> {
    eventually(SOON, "the cold start waits", async || {
        let status = class.get(node, "/status").await?;
        let summary = status["summary"].as_str().context("summary")?;
        let names = summary.contains(&format!("node {absent}"));
        ensure!(names && summary.contains("synod recover"), "{summary}");
        ensure!(status["rollback_tolerance"] == "1", "{status}");
        ensure!(status["phase"] != "serving", "{status}");
        Ok(())
    })
    .await
    .with_context(|| class.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_disk_and_a_lagging_node_wait_for_the_node_that_has_the_writes() -> Result<()> {
    let _turn = turn().await;
    let options = ["--rollback-tolerance", "1", "--no-preempt"].map(str::to_owned);
    let Some((mut class, leader)) = cluster_on_switch(3, &options).await? else {
        return Ok(());
    };
    let followers: Vec<u64> = (2..=4).filter(|node| *node != leader).collect();
    let (lagging, stale) = (followers[0], followers[1]);
    let log = class.dir.path().join(format!("node{stale}/log"));
    let backup = class.dir.path().join("backup");

    // The lagging node is cut off before the backup, so it cannot know later that the disk is stale.
    cut(&class, lagging, &[stale, leader])?;
    class.signal(stale, Signal::STOP)?;
    copy(&log, &backup)?;
    class.signal(stale, Signal::CONT)?;
    for number in 1..=50 {
        assert_eq!(
            increment(&class, leader, &number.to_string()).await?,
            number
        );
    }
    let term = class.get(leader, "/status").await?["term"].clone();

    class.kill(stale).await?;
    std::fs::remove_dir_all(&log)?;
    copy(&backup, &log)?;
    class.lan.heal(u8::try_from(stale)?)?;
    cut(&class, leader, &followers)?;
    class.join(stale, &options)?;
    for node in followers {
        waits_for(&class, node, leader).await?;
    }
    for node in [lagging, stale] {
        let path = "/increment?forward=true";
        let (code, answer) = class.ask(node, "POST", path, None).await?;
        ensure!(code == 503, "node {node}: {code} {answer}");
        assert_eq!(class.get(node, "/status").await?["term"], term);
    }

    class.lan.heal(u8::try_from(leader)?)?;
    let leader = class.led().await?;
    assert_eq!(increment(&class, leader, "after").await?, 51);
    for node in 2..=4 {
        let status = class.get(node, "/status").await?;
        ensure!(status["recoveries"] == 0, "{status}");
        let reported = std::fs::read_to_string(class.log(&format!("node{node}")))?;
        ensure!(!reported.to_lowercase().contains("delete"), "{reported}");
    }
    Ok(())
}
