//! At tolerance 1, one stale disk loses no acknowledged write, and each rule in `tolerance.rs` is needed for that.
//! Searches of five nodes, and the deepest of three, begin after a fixed prefix of steps.

use super::search::{NOTHING_LOST, ONE_LEADER, RECOVERS, Step};
use super::state::{Body, Budget, Disk, Id, Set, State, bit, ids};
use super::{
    Broken, CALM, Synod, four, search, search_within, three, three_and_a_joiner, two_and_a_joiner,
};
use stateright::Model;

const SAFE_AND_LIVE: [&str; 3] = [ONE_LEADER, NOTHING_LOST, RECOVERS];

/// A search that is too large to finish stops after this many steps.
const DEEP_STEPS: usize = 12_000_000;

/// One restart with a stale disk, and any number of ballots from muted nodes.
const STALE: Budget = Budget {
    restarts: 1,
    rollbacks: 1,
    cold_ballots: 16,
    ..CALM
};

/// After a prefix that contains the rollback: an election with muted signers, and a write.
const AFTER_ROLLBACK: Budget = Budget {
    restarts: 0,
    ..STALE
};

/// After a prefix that also contains the election.
const AFTER_ELECTION: Budget = Budget {
    elections: 0,
    writes: 0,
    ..AFTER_ROLLBACK
};

fn coarse(synod: Synod) -> Synod {
    Synod {
        coarse: true,
        ..synod
    }
}

fn five(budget: Budget) -> Synod {
    Synod {
        members: 0b1_1111,
        founders: 0b1_1111,
        ..coarse(three(budget))
    }
}

fn holds(synod: Synod) {
    assert_eq!(search(synod, &SAFE_AND_LIVE), None);
}

fn fails(synod: Synod, broken: Broken, property: &'static str) {
    let synod = Synod {
        broken: Some(broken),
        ..synod
    };
    let searched = search_within(synod, &[property], usize::MAX);
    assert!(searched.failure.is_some(), "{broken:?} goes unnoticed");
}

/// After the prefix, a write is lost without this rule, and none with it.
fn needs(synod: Synod, prefix: &[&[Step]], broken: Broken) {
    let synod = Synod {
        prefix: prefix.concat(),
        ..synod
    };
    fails(synod.clone(), broken, NOTHING_LOST);
    assert_eq!(
        search_within(synod, &SAFE_AND_LIVE, usize::MAX).failure,
        None
    );
}

fn look(nodes: Set) -> Vec<Step> {
    ids(nodes).map(Step::Look).collect()
}

/// The candidate wins the election and the Raft vote, and writes its TermStart.
fn elect(id: Id, voters: Set) -> Vec<Step> {
    let (candidate, signers) = (id, voters);
    let certify = [Step::Certify { candidate, signers }, Step::Mine(id)];
    [
        &certify,
        &look(voters | bit(id))[..],
        &[Step::Seek { id, voters }],
    ]
    .concat()
}

fn append(from: Id, followers: Set) -> Vec<Step> {
    ids(followers).map(|to| Step::Append { from, to }).collect()
}

fn commit(leader: Id, body: Body, followers: Set) -> Vec<Step> {
    let appends = append(leader, followers);
    [
        &[Step::Propose(leader, body)],
        &appends[..],
        &[Step::Commit(leader)],
    ]
    .concat()
}

fn roll_back(id: Id, entries: u8) -> Step {
    let disk = Disk::Stale { entries };
    Step::Restart { id, disk }
}

fn restart(id: Id) -> Step {
    let disk = Disk::Current;
    Step::Restart { id, disk }
}

fn after(prefix: &[&[Step]]) -> (Synod, State) {
    let synod = Synod {
        prefix: prefix.concat(),
        ..three(STALE)
    };
    let state = synod.init_states()[0];
    (synod, state)
}

#[test]
fn three_nodes_with_a_stale_disk_in_every_order_of_steps() {
    holds(three(STALE));
}

#[test]
#[ignore = ".ci/release models"]
fn all_three_nodes_restart() {
    holds(coarse(three(Budget {
        restarts: 3,
        ..STALE
    })));
}

#[test]
fn two_elections_without_a_cold_start() {
    holds(coarse(three(Budget {
        elections: 2,
        cold_ballots: 0,
        ..STALE
    })));
}

fn two_elections_with_cold_starts() {
    holds(coarse(three(Budget {
        elections: 2,
        ..STALE
    })));
}

#[test]
fn an_endpoint_lies() {
    holds(coarse(three(Budget { lies: 1, ..STALE })));
}

/// The search leaves out only the steps that `State::revives_replaced_leader` describes.
#[test]
fn a_reorganisation_loses_nothing_unless_the_stale_disk_revives_the_replaced_leader() {
    holds(coarse(three(Budget {
        reorganisations: 1,
        ..STALE
    })));
}

/// Node 2 leads term 2 with a bare majority. The chain removes that election, and node 1 forgets the term.
fn after_a_forgotten_term(synod: Synod, followers: Set) -> Option<String> {
    let forget = [Step::Commit(2), Step::Reorganise, roll_back(1, 1)];
    let prefix = [&elect(2, followers)[..], &append(2, followers), &forget].concat();
    let synod = Synod {
        prefix,
        strict: true,
        ..synod
    };
    search_within(synod, &[ONE_LEADER, NOTHING_LOST], usize::MAX).failure
}

/// Two majorities of four voters share two nodes, and those of five only one.
#[test]
fn four_voters_survive_a_reorganisation_and_a_stale_disk_and_five_do_not() {
    let budget = Budget {
        reorganisations: 1,
        ..AFTER_ROLLBACK
    };
    let followers = bit(1) | bit(3);
    assert_eq!(
        after_a_forgotten_term(coarse(four(budget)), followers),
        None
    );
    let failure = after_a_forgotten_term(five(budget), followers);
    assert!(failure.is_some_and(|it| it.contains(NOTHING_LOST)));
}

fn a_reorganisation_and_two_elections() {
    let budget = Budget {
        elections: 2,
        writes: 0,
        reorganisations: 1,
        ..STALE
    };
    let searched = search_within(coarse(three(budget)), &SAFE_AND_LIVE, DEEP_STEPS);
    assert_eq!(searched.failure, None);
}

fn two_of_four_nodes_restart() {
    holds(coarse(four(Budget {
        restarts: 2,
        ..STALE
    })));
}

#[test]
fn a_fourth_voter_is_in_a_joint_voter_set() {
    holds(coarse(three_and_a_joiner(Budget {
        writes: 0,
        growth: 1,
        ..STALE
    })));
}

fn a_fourth_voter_has_no_seat_yet() {
    holds(coarse(three_and_a_joiner(Budget {
        writes: 0,
        growth: 2,
        ..STALE
    })));
}

fn a_third_voter_has_no_seat_yet() {
    holds(coarse(two_and_a_joiner(Budget { growth: 3, ..STALE })));
}

#[test]
fn after_a_full_restart_with_a_stale_disk_all_three_nodes_recover_and_no_two_do() {
    let restarts = [restart(0), roll_back(1, 1), restart(2)];
    let (synod, s) = after(&[&commit(0, Body::Write, bit(1)), &restarts]);
    assert!(synod.recovers_without(&s, 0));
    for away in ids(synod.members) {
        assert!(!synod.recovers_without(&s, bit(away)), "without {away}");
    }
}

#[test]
fn a_live_leader_continues_with_one_restarted_follower() {
    let (synod, mut s) = after(&[&commit(0, Body::Write, bit(1)), &[roll_back(1, 1)]]);
    assert!(synod.recovers_without(&s, bit(2)), "without an election");
    s.nodes[0].step_down(1);
    assert!(synod.recovers_without(&s, bit(2)), "by resuming");
    assert!(
        !synod.recovers_without(&s, bit(0)),
        "the followers must wait"
    );
}

#[test]
fn a_restarted_leader_must_not_resume() {
    fails(
        coarse(three(STALE)),
        Broken::ResumeAfterRestart,
        NOTHING_LOST,
    );
}

/// Node 2 leads term 2, and node 1 forgets it.
fn second_term_is_forgotten() -> Vec<Step> {
    let start = [
        Step::Append { from: 2, to: 1 },
        Step::Commit(2),
        roll_back(1, 1),
    ];
    [&elect(2, bit(1))[..], &start].concat()
}

#[test]
fn a_replaced_leader_must_not_resume() {
    let prefix = second_term_is_forgotten();
    needs(
        coarse(three(AFTER_ROLLBACK)),
        &[&prefix],
        Broken::ResumeAfterLaterTerm,
    );
}

/// Node 0's endpoint tells it that it won term 2.
#[test]
fn a_leader_must_not_resume_on_its_endpoints_response_alone() {
    let synod = coarse(three(Budget {
        lies: 1,
        writes: 0,
        ..AFTER_ROLLBACK
    }));
    needs(
        synod,
        &[&second_term_is_forgotten()],
        Broken::ResumeWithoutTermStart,
    );
}

/// A lie ends node 1's promise to node 2, so it acknowledges a write that the winner lacks.
#[test]
fn a_muted_signer_must_not_vote_for_the_winner_of_another_election() {
    let (candidate, signers) = (2, bit(1));
    let (to, term, leader) = (1, 2, bit(0));
    let broken_promise = [
        Step::Certify { candidate, signers },
        Step::Lie { to, term, leader },
        Step::Look(1),
    ];
    let won = [Step::Mine(2), roll_back(1, 1)];
    let prefix = [&broken_promise, &commit(0, Body::Write, bit(1))[..], &won];
    needs(
        coarse(three(AFTER_ROLLBACK)),
        &prefix,
        Broken::VoteAfterSigning,
    );
}

/// Node 1's stale disk has the TermStart of the removed term 2, but not the write after it.
#[test]
fn a_term_start_on_the_stale_disk_must_not_unmute_it() {
    let start = [Step::Append { from: 2, to: 1 }, Step::Commit(2)];
    let faults = [roll_back(1, 2), Step::Reorganise];
    let prefix = [
        &elect(2, bit(1))[..],
        &start,
        &commit(2, Body::Write, bit(1)),
        &faults,
    ];
    let budget = Budget {
        elections: 2,
        writes: 0,
        reorganisations: 1,
        ..AFTER_ROLLBACK
    };
    needs(coarse(three(budget)), &prefix, Broken::UnmuteAtTermStart);
}

/// Node 4 wins Raft term 2 with nodes 2 and 3, and node 2 forgets its vote. Nodes 0 to 2 have never seen that term.
#[test]
fn the_winner_of_a_cold_start_needs_the_raft_votes_of_all_its_signers() {
    let (candidate, signers) = (0, 0b0_1110);
    let cold_start = [Step::Certify { candidate, signers }, Step::Mine(0)];
    let prefix = [
        &elect(4, 0b0_1100)[..],
        &[roll_back(2, 1)],
        &look(0b1_1011),
        &cold_start,
    ];
    needs(five(AFTER_ELECTION), &prefix, Broken::AnyRaftMajority);
}

/// Node 0 is elected again after another node's term, and the only voter of that term forgets it. No muted node signs.
#[test]
fn a_winner_needs_a_new_raft_vote_if_another_node_has_led_since() {
    let budget = Budget {
        elections: 2,
        cold_ballots: 0,
        ..STALE
    };
    fails(
        coarse(three(budget)),
        Broken::KeepsRaftLeadership,
        NOTHING_LOST,
    );
}

fn four_and_a_joiner(budget: Budget) -> Synod {
    Synod {
        founders: 0b0_1111,
        ..five(budget)
    }
}

/// Node 4 signs, restarts without its promise, and completes a quorum with node 2's forgotten acknowledgement.
#[test]
fn the_ballot_of_an_unseated_voter_does_not_replace_its_raft_vote() {
    let (joint, grown) = (
        commit(0, Body::Joint, 0b1_1110),
        commit(0, Body::Grown, 0b1_1110),
    );
    let forgotten = [
        Step::Propose(0, Body::Write),
        Step::Append { from: 0, to: 2 },
        roll_back(2, 3),
    ];
    let (candidate, signers) = (1, 0b1_1100);
    let signed = [
        Step::Certify { candidate, signers },
        restart(4),
        Step::Mine(1),
    ];
    let prefix = [&joint[..], &grown, &forgotten, &look(0b1_1011), &signed];
    needs(
        four_and_a_joiner(AFTER_ELECTION),
        &prefix,
        Broken::AnyRaftMajority,
    );
}

/// Nodes 0, 2 and 4 commit the new voter set, and node 2 forgets it. Nodes 1 to 3 would be enough for four voters.
#[test]
fn the_tolerance_must_hold_for_both_halves_of_a_joint_voter_set() {
    let (joint, grown) = (
        commit(0, Body::Joint, 0b1_1110),
        commit(0, Body::Grown, 0b1_0100),
    );
    let synod = four_and_a_joiner(Budget {
        writes: 0,
        ..AFTER_ROLLBACK
    });
    needs(
        synod,
        &[&joint, &grown, &[roll_back(2, 2)]],
        Broken::OnlySeatsCount,
    );
}

#[test]
fn without_the_ballots_of_unseated_voters_three_of_four_elect_nobody() {
    let synod = three_and_a_joiner(Budget {
        elections: 0,
        writes: 0,
        restarts: 1,
        growth: 2,
        ..CALM
    });
    fails(coarse(synod), Broken::UnseatedNotAsked, RECOVERS);
}

/// All but the first take minutes, so only `.ci/release models` runs them.
#[test]
#[ignore = ".ci/release models"]
fn deep_searches() {
    a_third_voter_has_no_seat_yet();
    if std::env::var_os("SYNOD_MODEL_DEEP").is_none() {
        return;
    }
    two_elections_with_cold_starts();
    a_reorganisation_and_two_elections();
    two_of_four_nodes_restart();
    a_fourth_voter_has_no_seat_yet();
}
