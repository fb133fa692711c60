//! The model bites: with one rule switched off, the search finds what that rule is for.

use super::search::{ELECTED_WINS, NOTHING_LOST, ONE_LEADER, RECOVERS};
use super::state::Budget;
use super::{Broken, CALM, Synod, search, three, three_and_a_joiner, two_and_a_joiner};

fn finds(broken: Broken, budget: Budget, property: &'static str) {
    finds_in(three(budget), broken, property);
}

/// By larger steps, too: what they leave out hides no rule.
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
fn without_muting_an_older_disk_loses_what_it_acknowledged() {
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

/// The chain takes an election back, and elects somebody else for the same term.
#[test]
#[ignore = ".ci/full soak"]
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

/// Node 0 is elected, does not lead yet, thinks that it failed, and signs for node 2. If it led after all, node 2, elected with this
/// ballot, would be behind it. That costs an election, and no more.
#[test]
fn a_winner_that_took_its_office_against_its_own_ballot_would_cost_an_election() {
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

/// The steps to a new voter, without an election among them: whether there is a way to one is asked in every state.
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

/// The leader of two has made a third one a voter, and is gone. The others hold the new voter set, and have not heard that it is committed: by the old one
/// both founders would have to vote.
#[test]
fn with_a_voter_set_that_is_forgotten_until_it_is_committed_two_of_three_elect_nobody() {
    // not by larger steps: there everybody hears at once what is committed
    let synod = Synod {
        broken: Some(Broken::VotersWaitForCommit),
        ..two_and_a_joiner(growing(0, 3))
    };
    let found = search(synod, &[RECOVERS]);
    assert!(found.is_some(), "a forgotten voter set goes unnoticed");
}

/// The leader restarts while it adds a voter, which is away: then three of four have to vote, and the muted one is among them.
#[test]
fn without_the_votes_of_disks_a_leader_that_restarts_while_it_adds_a_voter_leaves_nobody() {
    let synod = Synod {
        tolerance: 0,
        ..three_and_a_joiner(growing(1, 2))
    };
    finds_in(synod, Broken::EmptyOfficesChangeNothing, RECOVERS);
}
