//! Random runs. A seed chooses the cluster, a subset of the faults, the clients' requests and the order of all tasks.

use crate::faults::{CHAIN_FAULTS, DISTURBANCES, Fault, RESTARTS};
use crate::scheduler::{Process, chance, now_ms, pick, random, sleep_ms, spawn};
use crate::workload::{churn, every, late_renewal, lease_holder, operation, watcher};
use crate::world::{Config, Outcome, World, simulate, simulate_bootstrap};
use futures_util::future::join_all;
use std::panic::RefUnwindSafe;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_etcd::Retention;
use synod_wire::Address;

/// How long new faults begin, in the search and in the default run.
const FAULTS_MS: u64 = 50_000;
const SHORT_FAULTS_MS: u64 = 5_000;

fn config() -> Config {
    Config {
        nodes: pick(&[3, 3, 4, 5]),
        delay_ms: pick(&[1, 5, 25]),
        anchor_interval_ms: pick(&[None, Some(5_000)]),
        snapshot_after_bytes: pick(&[8 << 10, 64 << 10, 8 << 20]),
        confirmations: pick(&[0, 6, 6, 6]),
        leaf_window: Some(4),
        retention: pick(&[
            None,
            Some(Retention::Revisions(20)),
            Some(Retention::Age(Duration::from_secs(5))),
        ]),
        app: chance(25).then_some(Address([7; 20])),
        ..pick(&[
            Config::local(),
            Config::deployed(),
            Config::shipped(),
            Config::shipped(),
            Config::shipped(),
        ])
    }
}

/// Removes the faults that can lose writes together with a reorganisation, as SECURITY.md lists them.
fn limit_for_reorganisations(world: &World, restarts: &mut Vec<Fault>) {
    let Config {
        nodes,
        confirmations,
        ..
    } = world.config;
    restarts.retain(|it| match it {
        Fault::StaleDisk => nodes == 4 || confirmations > 0,
        Fault::ClonedDisk => nodes == 4,
        _ => true,
    });
    let may_forget = restarts
        .iter()
        .any(|it| matches!(it, Fault::StaleDisk | Fault::DamagedFile));
    world
        .chain
        .final_after
        .set((nodes != 4 && confirmations > 0 && may_forget).then_some(confirmations));
    if restarts.contains(&Fault::StaleDisk) || nodes == 4 {
        restarts.retain(|it| !matches!(it, Fault::Join | Fault::Removal | Fault::Leave));
    }
}

/// The `focus` faults are always among the chosen ones. Each comes first, and is three times as likely as another.
/// Damage on several disks and false views have their own searches.
async fn scenario(world: &World, faults_ms: u64, focus: &[Fault]) {
    every(150, operation);
    spawn(crate::progress::monitor());
    every(6_000, || {
        lease_holder(pick(&[6, 20]), pick(&[0, 3_000, 20_000]))
    });
    every(1_500, late_renewal);
    let delivered = Rc::default();
    spawn(watcher(Rc::clone(&delivered)));
    if chance(15) {
        churn(12_000).await;
    }
    let subset = |all: &[Fault]| {
        let copies = |it: &Fault| {
            vec![
                *it;
                if focus.contains(it) {
                    3
                } else {
                    (![Fault::DamagedDisks, Fault::FalseView].contains(it) && chance(40)).into()
                }
            ]
        };
        Vec::from_iter(all.iter().flat_map(copies))
    };
    let (disturbances, mut restarts) = (subset(&DISTURBANCES), subset(&RESTARTS));
    let chain_faults = subset(&CHAIN_FAULTS);
    if chain_faults.contains(&Fault::Reorganisation) {
        limit_for_reorganisations(world, &mut restarts);
    }
    let end = now_ms() + faults_ms;
    let inject = async |faults: Vec<Fault>, pause_ms| {
        let mut first = faults.iter().copied().find(|it| focus.contains(it));
        while now_ms() < end {
            sleep_ms(random(0..=pause_ms)).await;
            if !faults.is_empty() {
                let fault = first.take().unwrap_or_else(|| pick(&faults));
                fault.inject(world).await;
            }
        }
    };
    tokio::join!(
        inject(disturbances, 8_000),
        inject(chain_faults, 15_000),
        inject(restarts, 15_000)
    );
    world.until_ready().await;
    if focus.contains(&Fault::FalseView) && world.config.fast_elections {
        world.until_window_opens().await;
    }
    world
        .until("a lease has ended", async || {
            lease_holder(2, 0).await.is_some()
        })
        .await;
    world.verify().await;
    let revision = world.history.revision();
    world
        .until("the watcher has caught up", async || {
            delivered.get() >= revision
        })
        .await;
}

fn run(seed: u64, faults_ms: u64, focus: &'static [Fault]) -> Outcome {
    simulate(seed, config, async move |world| {
        scenario(world, faults_ms, focus).await
    })
}

/// Seed 1, unless `SIMULATION_SEEDS` selects another, or a range such as `100..200`.
pub fn selected() -> std::ops::Range<u64> {
    let seeds = std::env::var("SIMULATION_SEEDS").unwrap_or_else(|_| "1".to_owned());
    let number = |text: &str| -> u64 {
        text.trim()
            .parse()
            .expect("SIMULATION_SEEDS must look like 7 or 0..100")
    };
    let seeds = match seeds.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&seeds)..number(&seeds) + 1,
    };
    assert!(!seeds.is_empty(), "SIMULATION_SEEDS selects no seed");
    seeds
}

#[test]
fn random_faults_violate_no_property() {
    // The default run then has seed 2, which is the cheapest of the first four.
    search(|seed| run(seed + 1, SHORT_FAULTS_MS, &[]));
}

#[test]
#[ignore = ".ci/search"]
fn random_faults_in_a_long_run_violate_no_property() {
    search(|seed| run(seed, FAULTS_MS, &[]));
}

#[test]
#[ignore = ".ci/search"]
fn a_voter_that_needs_a_snapshot_does_not_hasten_a_membership() {
    assert_eq!(run(752_135_224, FAULTS_MS, &[]).violation, None);
}

fn run_with_damage(seed: u64) -> Outcome {
    run(
        seed,
        FAULTS_MS,
        &[Fault::DamagedDisks, Fault::Reorganisation],
    )
}

#[test]
#[ignore = ".ci/search"]
fn random_damage_on_several_disks_violates_no_property() {
    search(run_with_damage);
}

#[test]
#[ignore = ".ci/search"]
fn a_defragmentation_lets_a_node_join_after_a_snapshot_from_memory() {
    assert_eq!(run_with_damage(629_540_332).violation, None);
}

#[test]
#[ignore = ".ci/search"]
fn random_false_views_violate_no_property() {
    search(|seed| run(seed, FAULTS_MS, &[Fault::FalseView, Fault::PowerLoss]));
}

/// Runs the selected seeds, and fails at the end if any had a violation.
pub fn search(run: impl Fn(u64) -> Outcome + RefUnwindSafe) {
    let (began, mut hours, mut failed) = (Instant::now(), 0.0, Vec::new());
    let (seeds, mut recovered) = (selected(), Vec::new());
    println!("searching SIMULATION_SEEDS={seeds:?}");
    for seed in seeds.clone() {
        let violation = std::panic::catch_unwind(|| run(seed)).map(|outcome| {
            hours += outcome.elapsed_ms as f64 / 3.6e6;
            recovered.extend((outcome.owner_recoveries > 0).then_some(seed));
            outcome.violation
        });
        match violation {
            Ok(None) => continue,
            Ok(Some((property, why))) => println!("seed {seed}: {property:?} {why}"),
            Err(_) => println!("seed {seed}: panicked"),
        }
        failed.push(seed);
    }
    println!(
        "simulated {hours:.2} cluster-hours in {:.0?}",
        began.elapsed()
    );
    println!(
        "{} of {} seeds needed an owner: {recovered:?}",
        recovered.len(),
        seeds.count()
    );
    assert!(
        failed.is_empty(),
        "Replay each of {failed:?} with SIMULATION_SEEDS=N SIMULATION_LOG=info"
    );
}

/// Stalls a process and its disk at random, as an overloaded machine does.
async fn overload(process: Rc<Process>, until_ms: u64) {
    let (gap_ms, stall_ms) = (pick(&[20, 200, 1_000]), pick(&[100, 1_500, 6_000]));
    let usual_ms = process.disk_latency_ms.get();
    while now_ms() < until_ms {
        sleep_ms(random(1..=gap_ms)).await;
        let ms = random(1..=stall_ms);
        match chance(50) {
            true => process.pause(ms).await,
            false => process.disk_latency_ms.set(pick(&[usual_ms, ms])),
        }
    }
    process.disk_latency_ms.set(usual_ms);
}

#[test]
fn random_faults_only_delay_the_bootstrap() {
    for seed in selected() {
        let outcome = simulate_bootstrap(seed, config, async |world| {
            let until_ms = now_ms() + random(1_000..=12_000);
            let nodes = world.tokens().into_iter();
            join_all(nodes.map(|token| overload(world.process(token), until_ms))).await;
            world.verify().await;
        });
        assert_eq!(outcome.violation, None, "seed {seed}");
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_seed_replays_exactly() {
    let outcome = run(2, FAULTS_MS / 2, &[]);
    assert!(outcome.revision > 50, "{outcome:?}");
    assert_eq!(outcome, run(2, FAULTS_MS / 2, &[]));
}
