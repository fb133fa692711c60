//! Every node fails now and then, whatever the others do, as in `benches/overlapping_faults.py`. The cluster has to
//! commit for most of the time in which a majority runs. `SIMULATION_LOG=info` shows each pause.

use crate::client::Client;
use crate::replica::Input;
use crate::scheduler::{chance, now_ms, random, sleep_ms};
use crate::workload::every;
use crate::world::{Config, World, simulate};
use futures_util::future::join_all;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use synod_wire::Token;

const RUN_MS: u64 = 120_000;
const SAMPLE_MS: u64 = 100;
/// A longer time without a commit is a pause.
const PAUSE_MS: u64 = 500;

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

/// The share of the time with a majority in which the cluster commits, in percent.
fn committing_percent(nodes: u64) -> u64 {
    let counts = Rc::new(Cell::new((0, 0)));
    for seed in 0..8 {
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
                let (end_ms, partitions) = (now_ms() + RUN_MS, Partitions::default());
                let faults = world.tokens().into_iter().map(async |node| {
                    while now_ms() < end_ms {
                        sleep_ms(random(1_000..=25_000)).await;
                        if now_ms() < end_ms {
                            fail(world, node, &partitions).await;
                        }
                    }
                });
                tokio::join!(join_all(faults), sample(world, end_ms, &counts));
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
#[ignore = ".ci/full soak"]
fn three_voters_commit_for_most_of_the_time_with_a_majority() {
    assert!(committing_percent(3) >= 70);
}

#[test]
#[ignore = ".ci/full soak"]
fn five_voters_commit_for_most_of_the_time_with_a_majority() {
    assert!(committing_percent(5) >= 75);
}
