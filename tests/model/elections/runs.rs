//! The properties hold in every state that these budgets reach.

use super::search::{ELECTED_WINS, NOTHING_LOST, ONE_LEADER, RECOVERS};
use super::state::Budget;
use super::{CALM, Synod, four, search, three, three_and_a_joiner, two_and_a_joiner};

fn holds(mut synod: Synod) {
    let deeper = std::env::var("SYNOD_MODEL_DEPTH").map_or(0, |n| n.parse().unwrap());
    synod.budget.elections += deeper;
    synod.budget.writes += deeper;
    let all = [ONE_LEADER, NOTHING_LOST, ELECTED_WINS, RECOVERS];
    assert_eq!(search(synod, &all), None);
}

#[test]
fn elections_of_three_nodes_one_after_the_other() {
    let elections = 2;
    holds(three(Budget { elections, ..CALM }));
}

#[test]
fn an_election_of_four_nodes() {
    holds(four(CALM));
}

/// This includes a leader that restarts before any node notices.
#[test]
fn any_node_restarts_with_a_disk_of_any_age() {
    let (restarts, rollbacks) = (1, 1);
    holds(three(Budget {
        restarts,
        rollbacks,
        ..CALM
    }));
}

#[test]
fn nodes_restart_and_start_cold_with_the_disks_they_had() {
    let (restarts, cold_ballots) = (2, 2);
    let synod = three(Budget {
        restarts,
        cold_ballots,
        ..CALM
    });
    holds(Synod {
        tolerance: 0,
        coarse: true,
        ..synod
    });
}

#[test]
#[ignore = ".ci/release models"]
fn a_reorganisation_undoes_an_election() {
    let (elections, writes, reorganisations) = (2, 0, 1);
    holds(three(Budget {
        elections,
        writes,
        reorganisations,
        ..CALM
    }));
}

#[test]
fn a_reorganisation_undoes_an_election_and_a_node_restarts() {
    let (restarts, reorganisations) = (1, 1);
    holds(three(Budget {
        restarts,
        reorganisations,
        ..CALM
    }));
}

#[test]
#[ignore = ".ci/release models"]
fn an_endpoint_lies_to_one_node_and_another_restarts() {
    let (restarts, lies) = (1, 1);
    holds(three(Budget {
        restarts,
        lies,
        ..CALM
    }));
}

#[test]
#[ignore = ".ci/release models"]
fn a_fourth_voter_is_added_and_seated() {
    let (writes, growth) = (0, 3);
    holds(three_and_a_joiner(Budget {
        writes,
        growth,
        ..CALM
    }));
}

/// The first change of the voters only. With the second and the seat, three million states more showed nothing new.
#[test]
#[ignore = ".ci/release models"]
fn any_node_restarts_while_a_fourth_voter_is_added() {
    let (writes, restarts, growth) = (0, 1, 1);
    holds(three_and_a_joiner(Budget {
        writes,
        restarts,
        growth,
        ..CALM
    }));
}

/// Both changes and the seat.
#[test]
fn any_of_two_restarts_until_a_third_voter_has_its_seat() {
    let (writes, restarts, growth) = (0, 1, 3);
    holds(two_and_a_joiner(Budget {
        writes,
        restarts,
        growth,
        ..CALM
    }));
}
