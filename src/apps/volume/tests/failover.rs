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
use crate::{SEEDS_MAX, long_seeds, run_seeds};
use std::ops::Range;
use world::{Plant, World};

fn search(seeds: Range<u64>, plant: Option<Plant>) {
    let expected = [
        "takeover",
        "refused takeover",
        "superseded",
        "confirmed",
        "blocked",
        "hand-over",
        "no room",
    ];
    run_seeds(seeds, &expected, |seed, events| {
        World::new(seed, plant).run(events);
    });
}

#[test]
fn faults_keep_the_invariants() {
    search(0..4, None);
}

#[test]
fn a_blocked_copy_exits_once_a_later_run_has_its_writes() {
    let mut events = Events::new();
    World::new(473_604_319, None).run(&mut events);
    assert!(events.contains_key("superseded while blocked"));
}

#[test]
#[ignore = ".ci/search"]
fn many_seeds_keep_the_invariants() {
    search(long_seeds(), None);
}

#[test]
#[should_panic = "two copies commit"]
fn a_cluster_that_forgets_a_claim_is_caught() {
    search(0..SEEDS_MAX, Some(Plant::ForgottenClaim));
}

#[test]
#[should_panic = "a copy runs without the lease"]
fn a_copy_that_overestimates_its_lease_is_caught() {
    search(0..SEEDS_MAX, Some(Plant::LongLease));
}

#[test]
#[should_panic = "the newest data is stopped"]
fn a_blocked_copy_that_hands_over_is_caught() {
    search(0..SEEDS_MAX, Some(Plant::HiddenBlock));
}

#[test]
#[should_panic = "no copy serves"]
fn a_holder_that_finds_no_successor_is_caught() {
    search(0..SEEDS_MAX, Some(Plant::DeafStandbys));
}
