//! Random runs in which all nodes lose power, and any of their files are damaged meanwhile. Two rules must hold:
//!
//! 1. No write that has a good copy of each of its bytes is lost, also if the owners have to recover the cluster.
//! 2. One damaged disk costs no more than a stale one. With more, the cluster never serves without an acknowledged
//!    write unless its owners have agreed.

use crate::client::Client;
use crate::damage::any_file::{self, Extent};
use crate::disk::Disk;
use crate::history::Property;
use crate::owner;
use crate::scheduler::{chance, now_ms, pick, random, sleep_ms};
use crate::seeds::search;
use crate::workload::{every, operation};
use crate::world::{Config, Outcome, World, simulate};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_log::FeatureLevel;
use synod_wire::Token;
use tokio::time::timeout;

/// The owners step in after this time.
const HEALING_MAX: Duration = Duration::from_secs(60);
/// A damaged disk may take this much longer than a stale one. Its peers' refusals must last for 3 s, replay can cause
/// a second registration, and each transaction waits for a random part of a block.
const SLACK_MS: u64 = 10_000;

fn config() -> Config {
    Config {
        nodes: pick(&[3, 3, 4, 5]),
        confirmations: 12,
        delay_ms: pick(&[1, 5, 25]),
        anchor_interval_ms: pick(&[None, Some(5_000)]),
        snapshot_after_bytes: pick(&[4 << 10, 4 << 10, 16 << 10, 8 << 20]),
        ..Config::shipped()
    }
}

/// A cluster that has lost power.
struct Cut {
    /// In random order.
    disks: Vec<(Token, Arc<Disk>)>,
    /// An older copy of the first disk.
    stale: Arc<Disk>,
}

/// Writes for a while, and cuts the power. One node may have been down for some of that time.
async fn cut_power(world: &World) -> Cut {
    let mut tokens = world.tokens();
    tokens.sort_by_cached_key(|_| random(0..=u64::MAX - 1));
    every(100, operation);
    sleep_ms(random(500..=4_000)).await;
    let stale = world.copy_disk(tokens[0]);
    if chance(50) {
        world.power_off(pick(&tokens));
    }
    sleep_ms(random(500..=8_000)).await;
    let disks = tokens.iter().map(|it| (*it, world.power_off(*it)));
    let disks = disks.collect();
    Cut { disks, stale }
}

impl Cut {
    fn damage(&self, count: usize, extent: Extent) {
        let disks = Vec::from_iter(self.disks.iter().map(|(_, disk)| disk.clone()));
        any_file::damage(&disks, count, extent);
    }

    /// Returns the time until a write commits, or `None` if none does without an owner.
    async fn restart(self, world: &World) -> Option<u64> {
        let began = now_ms();
        for (token, disk) in self.disks {
            world.start(token, disk);
        }
        let writing = async {
            while Client::anywhere().put("probe", 8, 0).await.is_err() {
                sleep_ms(50).await;
            }
        };
        timeout(HEALING_MAX, writing).await.ok()?;
        Some(now_ms() - began)
    }
}

/// The first disk is damaged or stale. Of four or five voters, another may stay down until the cluster serves.
async fn one_bad_disk(world: &World, extent: Option<Extent>) -> Option<u64> {
    let mut cut = cut_power(world).await;
    let is_one_dead = cut.disks.len() > 3 && chance(50);
    match extent {
        Some(extent) => cut.damage(1, extent),
        None => cut.disks[0].1 = cut.stale.clone(),
    }
    let dead = is_one_dead.then(|| cut.disks.pop()).flatten();
    let (victim, took_ms) = (cut.disks[0].0, cut.restart(world).await);
    // SECURITY.md lists this limit: most other voters must confirm a snapshot to a node that needs one.
    let behind = owner::need_snapshot(world);
    let lacks_witnesses = behind > 1 && 2 * (behind + dead.iter().count()) > world.tokens().len();
    // A disk on which not even the feature level is readable counts as an empty one.
    let is_emptied = world.replica(victim).is_some_and(|it| {
        it.store.stale_by_damage().is_none() && it.store.feature_level() < FeatureLevel::REQUIRED
    });
    let is_excused = lacks_witnesses || is_emptied && extent.is_some();
    let why = || "one bad disk has stopped the cluster".to_owned();
    (world.history).require(took_ms.is_some() || is_excused, Property::Progress, why);
    dead.into_iter()
        .for_each(|(it, disk)| world.start(it, disk));
    finish(world).await;
    took_ms
}

/// Lets the owners recover the cluster if it needs them, and checks that it has every acknowledged write.
async fn finish(world: &World) {
    if timeout(HEALING_MAX, world.until_ready()).await.is_err() {
        owner::recover(world, world.tokens()[0]).await;
    }
    world.verify().await;
}

async fn several_bad_disks(world: &World, extent: Extent) {
    let cut = cut_power(world).await;
    cut.damage(random(2..=world.config.nodes) as usize, extent);
    match (cut.restart(world).await, extent) {
        // The owners would have to accept a loss.
        (None, Extent::Unlimited) => {}
        (Some(_), Extent::Unlimited) => {
            let has_all_writes = async || Client::anywhere().read_all(0).await.is_ok();
            world.until("a read succeeds", has_all_writes).await;
            // A minority may still wait for its owners.
            if timeout(HEALING_MAX, world.until_ready()).await.is_ok() {
                world.verify().await;
            }
        }
        (_, Extent::OneDisk | Extent::KeepsCopies) => finish(world).await,
    }
}

/// Returns the outcome, and the time until the first write.
fn time_one_bad_disk(
    seed: u64,
    config: fn() -> Config,
    extent: Option<Extent>,
) -> (Outcome, Option<u64>) {
    let took_ms = Rc::new(Cell::new(None));
    let result = took_ms.clone();
    let scenario = async move |world: &World| took_ms.set(one_bad_disk(world, extent).await);
    (simulate(seed, config, scenario), result.get())
}

/// Runs the seed with a stale disk and with a damaged one, and returns both times if both runs heal unaided.
fn compare(seed: u64, config: fn() -> Config) -> (Outcome, Option<[u64; 2]>) {
    let (stale, stale_ms) = time_one_bad_disk(seed, config, None);
    let (mut outcome, damaged_ms) = time_one_bad_disk(seed, config, Some(Extent::OneDisk));
    let times = stale_ms.zip(damaged_ms).map(<[u64; 2]>::from);
    let slower = times.filter(|[stale, damaged]| *damaged > stale + SLACK_MS);
    let slower = slower.map(|it| (Property::Progress, format!("stale and damaged: {it:?} ms")));
    outcome.violation = stale.violation.or(outcome.violation).or(slower);
    (outcome, times)
}

#[test]
#[ignore = ".ci/search"]
fn random_damage_on_one_disk_costs_no_more_than_a_stale_disk() {
    let all = std::sync::Mutex::new(Vec::new());
    search(|seed| {
        let (outcome, times) = compare(seed, config);
        all.lock().unwrap().extend(times);
        outcome
    });
    let all = all.into_inner().unwrap();
    let mean_ms = |at: usize| all.iter().map(|it| it[at]).sum::<u64>() / all.len().max(1) as u64;
    let (stale_ms, damaged_ms) = (mean_ms(0), mean_ms(1));
    let count = all.len();
    println!(
        "mean of {count} seeds until the first write: {stale_ms} ms if stale, {damaged_ms} ms if damaged"
    );
}

#[test]
#[ignore = ".ci/search"]
fn random_damage_on_any_disks_loses_no_write_that_has_a_good_copy() {
    let scenario = async |world: &World| several_bad_disks(world, Extent::KeepsCopies).await;
    search(|seed| simulate(seed, config, scenario));
}

#[test]
#[ignore = ".ci/search"]
fn random_damage_without_a_good_copy_loses_no_write_unasked() {
    let scenario = async |world: &World| several_bad_disks(world, Extent::Unlimited).await;
    search(|seed| simulate(seed, config, scenario));
}

/// Whether one of the first seeds has a violation.
fn is_caught(run: impl Fn(u64) -> Outcome, properties: &[Property]) -> bool {
    let violation = (1..=60).find_map(|seed| run(seed).violation);
    println!("{violation:?}");
    violation.is_some_and(|(property, _)| properties.contains(&property))
}

const LOSSES: [Property; 2] = [Property::Agreement, Property::Linearizability];

#[test]
#[ignore = ".ci/search"]
fn nodes_that_supply_no_copies_are_caught() {
    let scenario = async |world: &World| {
        world
            .network
            .older_releases
            .replace(world.tokens().into_iter().collect());
        several_bad_disks(world, Extent::KeepsCopies).await;
    };
    assert!(is_caught(|seed| simulate(seed, config, scenario), &LOSSES));
}

/// A damaged disk does not vote below feature level 6.
#[test]
#[ignore = ".ci/search"]
fn a_damaged_disk_that_does_not_vote_is_caught() {
    let config = || Config {
        level: FeatureLevel::V5,
        ..config()
    };
    assert!(is_caught(
        |seed| compare(seed, config).0,
        &[Property::Progress]
    ));
}

#[test]
#[ignore = ".ci/search"]
fn damaged_disks_that_pass_for_intact_are_caught() {
    let scenario = async |world: &World| {
        world.hides_damage.set(true);
        several_bad_disks(world, Extent::Unlimited).await;
    };
    assert!(is_caught(|seed| simulate(seed, config, scenario), &LOSSES));
}
