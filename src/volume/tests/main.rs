//! The storage engine under faults, on a platform in memory.

#![allow(clippy::unwrap_used)]

mod files;
mod platform;
mod scenarios;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use world::World;

const STEPS: usize = 1_500;

/// Returns how often each kind of event has happened.
fn search(seeds: Range<u64>, prepare: fn(&World)) -> BTreeMap<&'static str, u32> {
    let mut events = BTreeMap::new();
    for seed in seeds {
        println!("seed {seed}");
        let mut world = World::new(seed);
        prepare(&world);
        (0..STEPS).for_each(|_| world.step());
        world.verify();
        for (event, count) in world.events {
            *events.entry(event).or_default() += count;
        }
    }
    events
}

#[test]
fn faults_lose_no_acknowledged_write_and_yield_no_wrong_data() {
    let events = search(0..12, |_| {});
    println!("{events:?}");
    for event in [
        "takeover",
        "crash",
        "superseded",
        "resumed",
        "stored again",
        "restore",
        "wait",
    ] {
        assert!(events.contains_key(event), "no {event} in {events:?}");
    }
}

#[test]
#[ignore = ".ci/full volume"]
fn many_seeds_lose_no_acknowledged_write() {
    let events = search(12..400, |_| {});
    println!("{events:?}");
    for event in ["resumed from saved data", "refused a wrong pack"] {
        assert!(events.contains_key(event), "no {event} in {events:?}");
    }
}

/// A paused copy then finds its own last write after its successor's have been rolled back.
#[test]
#[ignore = ".ci/full volume"]
#[should_panic = "an acknowledged write is lost"]
fn takeovers_without_anchors_lose_writes() {
    search(0..600, |world| world.platform.get().anchors_work = false);
}
