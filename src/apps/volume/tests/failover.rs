//! Two or three copies run the real failover and the real storage engine in virtual time, under faults.
//!
//! - At most one copy commits.
//! - A copy without the lease is frozen.
//! - The only newest data is never stopped or discarded without an approval.
//! - After the faults end, one copy serves.

mod copy;
mod store;
mod world;

use crate::world::Events;
use crate::{assert_happened, first_long_seed};
use std::ops::Range;
use world::{Plant, World};

const SHORT_SEEDS: Range<u64> = 0..24;
const LONG_SEEDS: u64 = 500;

fn search(seeds: Range<u64>, plant: Option<Plant>) {
    let mut events = Events::new();
    for seed in seeds {
        println!("seed {seed}");
        World::new(seed, plant).run(&mut events);
    }
    println!("{events:?}");
    let expected = [
        "takeover",
        "refused takeover",
        "superseded",
        "confirmed",
        "blocked",
        "hand-over",
        "no room",
    ];
    assert_happened(&events, &expected);
}

#[test]
fn faults_keep_the_invariants() {
    search(SHORT_SEEDS, None);
}

#[test]
#[ignore = ".ci/search"]
fn many_seeds_keep_the_invariants() {
    let first = first_long_seed(SHORT_SEEDS.end);
    search(first..first + LONG_SEEDS, None);
}

#[test]
#[should_panic = "two copies commit"]
fn a_cluster_that_forgets_a_claim_is_caught() {
    search(0..LONG_SEEDS, Some(Plant::ForgottenClaim));
}

#[test]
#[should_panic = "a copy runs without the lease"]
fn a_copy_that_overestimates_its_lease_is_caught() {
    search(0..LONG_SEEDS, Some(Plant::LongLease));
}

#[test]
#[should_panic = "the newest data is stopped"]
fn a_blocked_copy_that_hands_over_is_caught() {
    search(0..LONG_SEEDS, Some(Plant::HiddenBlock));
}

#[test]
#[should_panic = "no copy serves"]
fn a_holder_that_finds_no_successor_is_caught() {
    search(0..LONG_SEEDS, Some(Plant::DeafStandbys));
}
