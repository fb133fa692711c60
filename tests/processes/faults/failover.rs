//! Kills the leader under load, measures how long writes stop, and checks that each counts once.
//! `SYNOD_KILLS` sets the number of kills.

use crate::faults::load::{Load, SOON, check_agreement};
use crate::support::{World, eventually, turn_alone};
use anyhow::{Context, Result};
use serde_json::json;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use synod_wire::Term;

/// How long a follower sleeps before the kill, so that its log is the shorter one and the lowest id wins.
const BEHIND: Duration = Duration::from_millis(60);

const DAY_S: f64 = 86_400.0;

/// What one death cost.
struct Death {
    highest: bool,
    /// Until somebody says that the leader failed.
    noticed: Option<Duration>,
    /// Until an increment that was asked for after the kill is answered.
    served: Duration,
}

/// The lowest id leads next if the highest dies while the one between sleeps; else the highest does.
async fn kill_leader(world: &mut World, load: &Load, leader: u64) -> Result<Death> {
    let between = (leader == 3).then_some(2);
    if let Some(id) = between {
        world.freeze(id)?;
        tokio::time::sleep(BEHIND).await;
    }
    let (killed, clock) = (Instant::now(), SystemTime::now());
    world.kill(leader)?;
    if let Some(id) = between {
        world.thaw(id)?;
    }
    let first = eventually(SOON, "an increment after the kill", async || {
        load.first_after(killed).context("none yet")
    })
    .await
    .with_context(|| world.logs())?;
    Ok(Death {
        highest: leader == 3,
        noticed: noticed(world, clock)?,
        served: first.told - killed,
    })
}

/// When the first of those that run said so in its log.
fn noticed(world: &World, killed: SystemTime) -> Result<Option<Duration>> {
    let since_midnight = killed.duration_since(UNIX_EPOCH)?.as_secs_f64() % DAY_S;
    let mut first = None;
    for node in world.running() {
        let log = std::fs::read_to_string(&node.log)?;
        let lines = log
            .lines()
            .rev()
            .filter(|line| line.contains("LEADER FAILED"));
        for line in lines.take(4) {
            let at = time_of_day(line).with_context(|| line.to_owned())?;
            let after = (at - since_midnight).rem_euclid(DAY_S);
            if after < DAY_S / 2.0 {
                first = Some(first.map_or(after, |first: f64| first.min(after)));
            }
        }
    }
    Ok(first.map(Duration::from_secs_f64))
}

/// Seconds since midnight of a line that begins with `2026-12-17T18:52:57.123456Z`.
fn time_of_day(line: &str) -> Option<f64> {
    let mut parts = line.split('T').nth(1)?.split('Z').next()?.split(':');
    let mut next = || parts.next()?.parse::<f64>().ok();
    Some(next()? * 3_600.0 + next()? * 60.0 + next()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn increments_continue_after_leader_crash() -> Result<()> {
    let _turn = turn_alone().await;
    let kills = std::env::var("SYNOD_KILLS").map_or(2, |n| n.parse().expect("a number"));
    // who leads changes by death alone, and the writers are one address
    let mut world = World::led_with(&["--no-preempt", "--http-rate", "100000"]).await?;
    let (load, mut term) = (Load::start(&world, 0), Term(0));
    for _ in 0..kills {
        world.leader_after(term, SOON).await?;
        // both of one view: another one may have been elected in between
        let view = world.chain.view().await?;
        let leader = view.leader.context("the office is vacant")?.0;
        term = view.term;
        let death = kill_leader(&mut world, &load, leader).await?;
        let told = json!({
            "highest": death.highest,
            "noticed": death.noticed.map(|after| after.as_secs_f64()),
            "served": death.served.as_secs_f64(),
        });
        eprintln!("failover death {told}");
        world.start(leader)?;
        world.all_speak(SOON).await?;
    }
    let seen = load.end().await?;
    let counted = check_agreement(&world, &seen).await?;
    let told = json!({ "acknowledged": seen.writes.len(), "counted": counted });
    eprintln!("failover figures {told}");
    Ok(())
}
