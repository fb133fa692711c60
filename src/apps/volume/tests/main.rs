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
mod upgrades;
mod versions;
mod world;

use std::io::Write;
use std::ops::Range;
use world::{Events, World};

const STEPS: usize = 1_000;
/// The search starts here by default, so that it repeats none of the fixed seeds.
const FIXED_SEEDS_END: u64 = 12;
/// The most seeds that a test tries while it waits for an event or for a planted bug.
const SEEDS_MAX: u64 = 500;

/// Runs these seeds, and then further ones until each expected event has happened.
fn run_seeds(seeds: Range<u64>, expected: &[&str], run: impl Fn(u64, &mut Events)) {
    let mut events = Events::new();
    let missing = |events: &Events| {
        expected
            .iter()
            .copied()
            .find(|it| events.get(it).is_none_or(|count| *count == 0))
    };
    for seed in seeds.start..seeds.end.max(seeds.start + SEEDS_MAX) {
        if seed >= seeds.end && missing(&events).is_none() {
            break;
        }
        println!("seed {seed}");
        run(seed, &mut events);
    }
    println!("{events:?}");
    assert_eq!(missing(&events), None, "an event is missing in {events:?}");
}

fn search(seeds: Range<u64>, prepare: fn(&mut World, u64)) {
    search_until(seeds, &[], prepare);
}

fn search_until(seeds: Range<u64>, expected: &[&str], prepare: fn(&mut World, u64)) {
    run_seeds(seeds, expected, |seed, events| {
        let mut world = World::new(seed);
        prepare(&mut world, seed);
        (0..STEPS).for_each(|_| world.step());
        for (event, count) in world.finish() {
            *events.entry(event).or_default() += count;
        }
    });
}

/// The seeds of a long test. `SYNOD_TEST_SEED` sets the first, and `SYNOD_SEEDS` their number.
#[allow(clippy::disallowed_methods, reason = "the caller chooses the seeds")]
fn long_seeds() -> Range<u64> {
    let number = |name: &str, default: u64| {
        std::env::var(name).map_or(default, |it| {
            it.parse()
                .unwrap_or_else(|_| panic!("{name} must be a number"))
        })
    };
    let first = number("SYNOD_TEST_SEED", FIXED_SEEDS_END);
    // The test harness would hide the output of `eprintln!`.
    let _ = writeln!(std::io::stderr(), "simulated volumes: seeds from {first}");
    first..first + number("SYNOD_SEEDS", 40)
}

#[test]
fn faults_and_recoveries_destroy_no_data() {
    let expected = [
        "takeover",
        "crash",
        "superseded",
        "resumed",
        "wait",
        "collected",
        "stored again",
        "restore",
        "drill",
        "approved root",
        "expired",
    ];
    search_until(0..2, &expected, |_, _| {});
}

/// `tests/volume/planted_bugs.py` relies on these seeds, and selects this test by the start of its name.
#[test]
#[ignore = ".ci/search"]
fn faults_and_recoveries_destroy_no_data_in_the_fixed_seeds() {
    search(0..FIXED_SEEDS_END, |_, _| {});
}

#[test]
fn faults_during_backlogs_destroy_no_data() {
    let expected = ["staged", "takeover", "crash"];
    search_until(2..4, &expected, |world, seed| {
        world.split_records(seed != 3)
    });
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
    let expected = [
        "refused a wrong pack",
        "refused delete",
        "replayed copy",
        "bucket copy",
        "total loss",
        "restored backup",
        "deletion",
        "objects return",
    ];
    search_until(long_seeds(), &expected, |world, seed| {
        if seed % 3 != 0 {
            world.split_records(seed % 5 != 0);
        }
    });
}

/// A paused copy then finds its own last write after its successor's have been rolled back. Seed 67 shows
/// this, and later seeds run only if a change has altered that run.
#[test]
#[should_panic = "an acknowledged write is lost"]
fn takeovers_without_anchors_lose_writes() {
    search(67..600, |world, _| {
        world.platform.get().anchors_work = false
    });
}
