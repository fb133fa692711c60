//! The storage engine and guard's decisions under faults, on a platform in memory.

#![allow(clippy::unwrap_used)]

mod backlogs;
mod disks;
mod failover;
mod files;
mod host;
mod housekeeping;
mod lab;
mod oracle;
mod platform;
mod process;
mod readonly;
mod recoveries;
mod scenarios;
mod transfers;
mod unreadable;
mod versions;
mod world;

use std::io::Write;
use std::ops::Range;
use world::{Events, World};

const STEPS: usize = 1_000;
const SHORT_SEEDS: Range<u64> = 0..12;
const LONG_SEEDS: u64 = 500;

fn search(seeds: Range<u64>, prepare: fn(&mut World, u64)) -> Events {
    let mut events = Events::new();
    for seed in seeds {
        println!("seed {seed}");
        let mut world = World::new(seed);
        prepare(&mut world, seed);
        (0..STEPS).for_each(|_| world.step());
        for (event, count) in world.finish() {
            *events.entry(event).or_default() += count;
        }
    }
    println!("{events:?}");
    events
}

#[allow(clippy::disallowed_methods, reason = "the caller chooses the seeds")]
fn first_long_seed(default: u64) -> u64 {
    let first = std::env::var("SYNOD_TEST_SEED").map_or(default, |it| {
        it.parse().expect("SYNOD_TEST_SEED must be a number")
    });
    // The test harness would hide the output of `eprintln!`.
    let _ = writeln!(std::io::stderr(), "simulated volumes: seeds from {first}");
    first
}

fn assert_happened(events: &Events, expected: &[&str]) {
    for event in expected {
        assert!(events.get(event) > Some(&0), "no {event} in {events:?}");
    }
}

#[test]
fn faults_and_recoveries_destroy_no_data() {
    let events = search(SHORT_SEEDS, |_, _| {});
    assert_happened(
        &events,
        &[
            "takeover",
            "crash",
            "superseded",
            "resumed",
            "wait",
            "collected",
        ],
    );
    assert_happened(
        &events,
        &[
            "stored again",
            "restore",
            "drill",
            "approved root",
            "expired",
        ],
    );
}

#[test]
fn faults_during_backlogs_destroy_no_data() {
    let events = search(0..4, |world, seed| world.split_records(seed != 3));
    assert_happened(&events, &["staged", "takeover", "crash"]);
}

/// In the first, a stray branch ranks before the volume's own checkpoint. In the second, a new cluster deletes a saved
/// copy whose writes a restore had undone. In the third, a frozen copy has an earlier saved copy on its disk. In the
/// fourth, only a saved copy that the cluster continues is whole.
#[test]
fn seeds_that_have_failed_destroy_no_data() {
    for seed in [730_167, 730_579, 730_964, 194] {
        search(seed..seed + 1, |_, _| {});
    }
    // A copy from another cluster's folder crashes before its first commit.
    search(107..108, |world, _| world.split_records(true));
    // Damaged files are copied into a new folder, and a whole snapshot is restored there.
    search(86..87, |world, _| world.split_records(true));
    // Two branches restore the same snapshot, and only one of them writes afterwards.
    search(824_688_098..824_688_099, |world, _| {
        world.split_records(true)
    });
    // After a rollback, a damaged checkpoint has the same number as a whole one of the run before.
    search(414..415, |_, _| {});
}

#[test]
#[ignore = ".ci/search"]
fn many_seeds_destroy_no_data() {
    let first = first_long_seed(SHORT_SEEDS.end);
    let seeds = first..first + LONG_SEEDS;
    let events = search(seeds, |world, seed| {
        if seed % 3 != 0 {
            world.split_records(seed % 5 != 0);
        }
    });
    assert_happened(
        &events,
        &[
            "refused a wrong pack",
            "refused delete",
            "replayed copy",
            "bucket copy",
        ],
    );
    assert_happened(
        &events,
        &[
            "total loss",
            "restored backup",
            "deletion",
            "objects return",
        ],
    );
}

/// A paused copy then finds its own last write after its successor's have been rolled back.
#[test]
#[ignore = ".ci/search"]
#[should_panic = "an acknowledged write is lost"]
fn takeovers_without_anchors_lose_writes() {
    search(0..600, |world, _| world.platform.get().anchors_work = false);
}
