//! Four nodes with one fault of each kind. The search is breadth-first with the steps of `coarse.rs`, and reports
//! whether it was exhaustive.

use super::search::{ELECTED_WINS, NOTHING_LOST, ONE_LEADER, RECOVERS, Step};
use super::state::{Body, Budget, State, bit};
use super::{Broken, CALM, Searched, Synod, four, search_within, three_and_a_joiner};
use stateright::Model;

/// The step limit of one search, including steps to known states. Each search finishes within it.
const STEPS: usize = 4_000_000;
/// The step limit of all searches in the last test. `.ci/release models` allows 60 times as many.
const FURTHER_STEPS: usize = 1_000_000;

const ALL: [&str; 4] = [ONE_LEADER, NOTHING_LOST, ELECTED_WINS, RECOVERS];

fn search_coarsely(synod: Synod, most: usize) -> Searched {
    let coarse = true;
    search_within(Synod { coarse, ..synod }, &ALL, most)
}

fn holds(synod: Synod) {
    let searched = search_coarsely(synod, STEPS);
    assert_eq!(searched.failure, None);
    let missed = searched.missed;
    assert!(missed.is_empty(), "never: {missed:?}");
    assert!(
        searched.ended,
        "{STEPS} steps are not enough: what makes so many states?"
    );
}

/// This includes a leader that restarts before any node notices.
#[test]
fn any_of_four_restarts_with_a_disk_of_any_age() {
    let (restarts, rollbacks) = (1, 1);
    holds(four(Budget {
        restarts,
        rollbacks,
        ..CALM
    }));
}

#[test]
#[ignore = ".ci/release models"]
fn a_reorganisation_undoes_an_election_of_four() {
    let (elections, writes, reorganisations) = (2, 0, 1);
    holds(four(Budget {
        elections,
        writes,
        reorganisations,
        ..CALM
    }));
}

#[test]
fn an_endpoint_lies_to_one_of_four() {
    holds(four(Budget { lies: 1, ..CALM }));
}

/// Covers both voter changes and the seat. The leader may restart while only the unseated node has its last entry.
#[test]
fn any_node_restarts_until_a_fourth_voter_has_its_seat() {
    let (writes, restarts, growth) = (0, 1, 3);
    holds(three_and_a_joiner(Budget {
        writes,
        restarts,
        growth,
        ..CALM
    }));
}

/// A fourth voter counts in the log before it has a seat. If only it had the leader's last entry, no candidate would
/// suit both the contract and the log.
#[test]
fn the_leader_can_die_at_any_step_of_adding_a_voter() {
    let (writes, growth) = (1, 3);
    let synod = three_and_a_joiner(Budget {
        elections: 0,
        writes,
        growth,
        ..CALM
    });
    let steps = [
        Step::Propose(0, Body::Joint),
        Step::Append { from: 0, to: 2 },
        Step::Append { from: 0, to: 3 },
        Step::Commit(0),
        Step::Propose(0, Body::Grown),
        Step::Append { from: 0, to: 3 },
    ];
    let take = |s: State, step| synod.next_state(&s, step).unwrap();
    let overtaken = steps.into_iter().fold(synod.init_states()[0], take);
    assert!(!synod.recovers_without(&overtaken, bit(0)));
    let delays_unseated = true;
    let searched = search_within(
        Synod {
            delays_unseated,
            ..synod
        },
        &[RECOVERS],
        STEPS,
    );
    assert!(searched.ended && searched.failure.is_none());
}

/// Shows that the searches in this file can find a failure.
#[test]
fn with_a_rule_disabled_four_nodes_elect_a_leader_that_raft_refuses() {
    for broken in [
        Broken::NoPromise,
        Broken::ElectionWithoutQuorum,
        Broken::NoTermComparison,
    ] {
        let synod = Synod {
            broken: Some(broken),
            coarse: true,
            ..four(CALM)
        };
        let searched = search_within(synod, &[ELECTED_WINS], STEPS);
        assert!(searched.failure.is_some(), "{broken:?} goes unnoticed");
    }
}

/// Two faults together, and a second election. `.ci/release models` sets the limit.
#[test]
#[ignore = ".ci/release models"]
fn further_searches_find_nothing_either() {
    let steps = std::env::var("SYNOD_MODEL_STEPS")
        .map_or(FURTHER_STEPS, |n| n.parse().expect("a number of steps"));
    let searches = [
        four(Budget {
            elections: 2,
            ..CALM
        }),
        four(Budget {
            elections: 2,
            restarts: 1,
            rollbacks: 1,
            ..CALM
        }),
        four(Budget {
            restarts: 1,
            reorganisations: 1,
            ..CALM
        }),
        four(Budget {
            restarts: 1,
            lies: 1,
            ..CALM
        }),
        four(Budget {
            restarts: 2,
            cold_ballots: 2,
            ..CALM
        }),
        three_and_a_joiner(Budget {
            elections: 2,
            writes: 0,
            restarts: 1,
            growth: 3,
            ..CALM
        }),
    ];
    let each = steps / searches.len();
    for synod in searches {
        let budget = synod.budget;
        let searched = search_coarsely(synod, each);
        assert_eq!(searched.failure, None, "{budget:?}");
    }
}
