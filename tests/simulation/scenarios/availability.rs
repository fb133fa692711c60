//! Every node fails now and then, whatever the others do, as in `benches/overlapping_faults.py`. The cluster has to
//! commit for most of the time in which a majority runs. `SIMULATION_LOG=info` shows each pause.

use super::signing::{signed, strict};
use crate::client::Client;
use crate::replica::Input;
use crate::scheduler::{chance, now_ms, random, sleep_ms};
use crate::workload::every;
use crate::world::{Config, World, simulate, world};
use futures_util::future::join_all;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use synod_wire::{Address, Token};

const RUN_MS: u64 = 120_000;
const SAMPLE_MS: u64 = 100;
/// A longer time without a commit is a pause.
const PAUSE_MS: u64 = 500;
/// One schedule's result has a standard deviation of about ten points, and any change to the code draws other faults.
const SCHEDULES: u64 = 20;

/// The peers from which each node is cut off.
type Partitions = RefCell<BTreeMap<Token, Vec<Token>>>;

fn apply(world: &World, partitions: &Partitions) {
    let partitions = partitions.borrow();
    let links = partitions
        .iter()
        .flat_map(|(node, peers)| peers.iter().map(|it| (*node, *it)));
    world.network.cuts.replace(BTreeSet::from_iter(
        links.flat_map(|(a, b)| [(a, b), (b, a)]),
    ));
}

async fn fail(world: &World, node: Token, partitions: &Partitions) {
    let (kind, ms) = (random(0..=3), random(0..=10_000));
    tracing::info!("fault {kind} at node {node} for {ms} ms");
    match kind {
        0 => {
            let (ended, disk) = (world.replica(node), world.power_off(node));
            for replica in world.replicas() {
                let is_cut = world
                    .network
                    .cuts
                    .borrow()
                    .contains(&(node, replica.peer.token));
                ended
                    .iter()
                    .filter(|_| !is_cut)
                    .for_each(|it| replica.tell(Input::Refused(it.peer)));
            }
            sleep_ms(ms).await;
            world.start(node, disk);
        }
        1 => world.start(node, tokio::join!(world.shut_down(node), sleep_ms(ms)).0),
        2 => world.process(node).pause(ms).await,
        _ => {
            let (mut peers, is_partial) = (world.tokens(), chance(33));
            peers.retain(|it| *it != node && (!is_partial || chance(50)));
            partitions.borrow_mut().insert(node, peers);
            apply(world, partitions);
            sleep_ms(ms).await;
            partitions.borrow_mut().remove(&node);
            apply(world, partitions);
        }
    }
    tracing::info!("the fault at node {node} is over");
}

/// Whether a process runs that reaches a majority of running processes.
fn has_majority(world: &World) -> bool {
    let (mut running, cuts) = (world.tokens(), world.network.cuts.borrow());
    running.retain(|it| !world.process(*it).is_dead() && !world.process(*it).is_paused());
    let reached = |node: &Token| {
        running
            .iter()
            .filter(|it| !cuts.contains(&(*node, **it)))
            .count()
    };
    running
        .iter()
        .any(|it| 2 * reached(it) > world.tokens().len())
}

/// Adds the samples with a majority, and those of them in which the cluster was committing.
async fn sample(world: &World, end_ms: u64, counts: &Cell<(u64, u64)>) {
    let mut lost_ms = 0;
    while now_ms() < end_ms {
        sleep_ms(SAMPLE_MS).await;
        let commits = now_ms() - world.history.last_commit_ms.get() <= PAUSE_MS;
        if has_majority(world) {
            counts.update(|(all, good)| (all + 1, good + u64::from(commits)));
            lost_ms += if commits { 0 } else { SAMPLE_MS };
        }
        if commits && lost_ms > 0 {
            tracing::info!(
                "a pause ends, with {} ms beside a majority",
                std::mem::take(&mut lost_ms)
            );
        }
    }
}

/// Gives every node its faults until this time.
async fn fail_until(world: &World, end_ms: u64) {
    let partitions = Partitions::default();
    let faults = world.tokens().into_iter().map(async |node| {
        while now_ms() < end_ms {
            sleep_ms(random(1_000..=25_000)).await;
            if now_ms() < end_ms {
                fail(world, node, &partitions).await;
            }
        }
    });
    join_all(faults).await;
}

/// Writes like a volume, which needs signatures too. With strict signing it also waits until a cold start is anchored.
async fn commit_signed(node: Token, cold_start: &Cell<(u64, u64)>) -> Option<()> {
    let world = world();
    Client::at(node).put("key", 8, 0).await.ok()?;
    let checkpoint = signed(&world, node).await?;
    if world.config.strict_signing && checkpoint.cold_starts > cold_start.get().0 {
        cold_start.set((checkpoint.cold_starts, world.replica(node)?.store.root().0));
    }
    let requested = cold_start.get().1;
    // Like guard, it asks for that anchor. A leader that has restarted since the cold start sends none unasked.
    let request = (Address([1; 20]), requested);
    let replica = world.replica(node)?;
    replica.machine.state().anchor_requests.extend([request]);
    (world.chain.anchor.get().map_or(0, |it| it.size) >= requested).then_some(())
}

/// Prints the share of all the time in which a volume commits, and returns it in percent.
fn signing_percent(config: fn() -> Config) -> u64 {
    let totals = Rc::new(Cell::new([0; 4]));
    for seed in 0..SCHEDULES {
        let counts = totals.clone();
        let outcome = simulate(seed, config, async move |world| {
            let (last_ms, cold_start) = (Rc::new(Cell::new(0)), Rc::new(Cell::default()));
            for node in world.tokens() {
                let shared = (last_ms.clone(), cold_start.clone());
                every(250, move || {
                    let (last_ms, cold_start) = shared.clone();
                    async move {
                        commit_signed(node, &cold_start)
                            .await
                            .map(|()| last_ms.set(now_ms()))
                    }
                });
            }
            let end_ms = now_ms() + RUN_MS;
            let sample = async {
                while now_ms() < end_ms {
                    sleep_ms(SAMPLE_MS).await;
                    let is_recent = |at_ms| now_ms() - at_ms <= PAUSE_MS;
                    let states = [
                        true,
                        has_majority(world),
                        is_recent(world.history.last_commit_ms.get()),
                        is_recent(last_ms.get()),
                    ];
                    counts.update(|it| std::array::from_fn(|at| it[at] + u64::from(states[at])));
                }
            };
            tokio::join!(fail_until(world, end_ms), sample);
            world.verify().await;
            let healed_ms = now_ms();
            world
                .until("a signed commit", async || last_ms.get() > healed_ms)
                .await;
        });
        assert_eq!(outcome.violation, None, "seed {seed}");
        println!("samples after seed {seed}: {:?}", totals.get());
    }
    let [_, majority, plain, signed] = totals.get().map(|it| 100 * it / totals.get()[0]);
    let Config {
        nodes,
        strict_signing,
        ..
    } = config();
    println!(
        "{nodes} voters, strict {strict_signing}: majority {majority} %, puts {plain} %, volume {signed} %"
    );
    signed
}

/// The share of the time with a majority in which the cluster commits, in percent.
fn committing_percent(nodes: u64) -> u64 {
    let counts = Rc::new(Cell::new((0, 0)));
    for seed in 0..SCHEDULES {
        let (config, counts) = (
            Config {
                nodes,
                ..Config::shipped()
            },
            counts.clone(),
        );
        let outcome = simulate(
            seed,
            || config,
            async move |world| {
                for node in world.tokens() {
                    every(250, move || async move {
                        Client::at(node).put("key", 8, 0).await
                    });
                }
                let end_ms = now_ms() + RUN_MS;
                tokio::join!(fail_until(world, end_ms), sample(world, end_ms, &counts));
                world.verify().await;
            },
        );
        assert_eq!(outcome.violation, None, "{nodes} voters, seed {seed}");
    }
    let (all, good) = counts.get();
    println!("{nodes} voters commit in {good} of {all} samples");
    100 * good / all
}

#[test]
#[ignore = ".ci/search"]
fn three_voters_commit_for_most_of_the_time_with_a_majority() {
    assert!(committing_percent(3) >= 70);
}

#[test]
#[ignore = ".ci/search"]
fn five_voters_commit_for_most_of_the_time_with_a_majority() {
    assert!(committing_percent(5) >= 75);
}

#[test]
#[ignore = ".ci/search"]
fn a_volume_commits_under_overlapping_faults_of_five_plain_voters() {
    let plain = || Config {
        strict_signing: false,
        ..strict(5)
    };
    assert!(signing_percent(plain) >= 60);
}

#[test]
#[ignore = ".ci/search"]
fn a_volume_commits_under_overlapping_faults_of_four_strict_voters() {
    assert!(signing_percent(|| strict(4)) >= 42);
}

#[test]
#[ignore = ".ci/search"]
fn a_volume_commits_under_overlapping_faults_of_six_strict_voters() {
    assert!(signing_percent(|| strict(6)) >= 48);
}
