//! Checks the model itself: with one rule disabled, the search must find the failure that the rule prevents.

use super::search::{ELECTED_WINS, NOTHING_LOST, ONE_LEADER, RECOVERS};
use super::state::Budget;
use super::{Broken, CALM, Synod, search, three, three_and_a_joiner, two_and_a_joiner};

fn finds(broken: Broken, budget: Budget, property: &'static str) {
    finds_in(three(budget), broken, property);
}

/// The coarse search must find it too, which shows that its larger steps hide no rule.
fn finds_in(synod: Synod, broken: Broken, property: &'static str) {
    for coarse in [false, true] {
        let synod = Synod {
            broken: Some(broken),
            coarse,
            ..synod.clone()
        };
        let found = search(synod, &[property]);
        assert!(
            found.is_some(),
            "{broken:?} goes unnoticed; coarse: {coarse}"
        );
    }
}

#[test]
fn without_the_promise_a_late_entry_of_the_old_leader_beats_the_elected_one() {
    finds(Broken::NoPromise, CALM, ELECTED_WINS);
}

#[test]
fn without_a_quorum_the_contract_elects_whom_the_log_refuses() {
    finds(Broken::ElectionWithoutQuorum, CALM, ELECTED_WINS);
}

#[test]
fn without_recovery_a_stale_disk_loses_acknowledged_writes() {
    let (restarts, rollbacks) = (1, 1);
    finds(
        Broken::NoMuting,
        Budget {
            restarts,
            rollbacks,
            ..CALM
        },
        NOTHING_LOST,
    );
}

#[test]
fn without_the_comparison_of_terms_a_deposed_leader_keeps_the_elected_one_out() {
    finds(Broken::NoTermComparison, CALM, ELECTED_WINS);
}

/// A reorganisation undoes an election, and another node is elected for the same term.
#[test]
#[ignore = ".ci/release models"]
fn without_the_first_term_start_a_reorganisation_makes_two_leaders_of_one_term() {
    let (elections, writes, reorganisations) = (2, 0, 1);
    let budget = Budget {
        elections,
        writes,
        reorganisations,
        ..CALM
    };
    finds(Broken::LastTermStartCounts, budget, ONE_LEADER);
}

/// Node 0 is elected but does not lead yet, assumes that it has failed, and signs for node 2. If it led after all, it
/// would get ahead of node 2. That costs only an election.
#[test]
fn a_winner_that_ignores_its_own_promise_costs_an_election() {
    let budget = Budget {
        elections: 2,
        ..CALM
    };
    finds(Broken::WinnerIgnoresItsPromise, budget, ELECTED_WINS);
    let synod = Synod {
        broken: Some(Broken::WinnerIgnoresItsPromise),
        ..three(budget)
    };
    let rest = [ONE_LEADER, NOTHING_LOST, RECOVERS];
    assert_eq!(search(synod, &rest), None, "it costs no more than that");
}

/// A budget for adding a voter without an election. Every state is still checked for a possible election.
fn growing(restarts: u8, growth: u8) -> Budget {
    let (elections, writes) = (0, 0);
    Budget {
        elections,
        writes,
        restarts,
        growth,
        ..CALM
    }
}

/// The leader of two nodes adds a third voter and fails. The others have the new voter set but do not know that it is
/// committed. Under the old set, both founders would have to vote.
#[test]
fn if_voter_sets_wait_for_their_commit_two_of_three_cannot_elect() {
    // Not in the coarse search, where every node learns of a commit at once.
    let synod = Synod {
        broken: Some(Broken::VotersWaitForCommit),
        ..two_and_a_joiner(growing(0, 3))
    };
    let found = search(synod, &[RECOVERS]);
    assert!(found.is_some(), "a forgotten voter set goes unnoticed");
}

/// The leader restarts while it adds an absent voter. Three of four must then vote, including the recovering one.
#[test]
fn without_a_cold_start_a_leader_restart_during_a_voter_change_blocks_elections() {
    let synod = Synod {
        tolerance: 0,
        ..three_and_a_joiner(growing(1, 2))
    };
    finds_in(synod, Broken::EmptyOfficesChangeNothing, RECOVERS);
}
