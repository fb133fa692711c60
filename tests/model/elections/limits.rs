//! Known limits that the model has found, each with a failing execution. If you fix one in the code, fix the model too
//! and move the test to `runs.rs`.

use super::search::{ELECTED_WINS, NOTHING_LOST, Step};
use super::state::{Body, Budget, Disk, State, bit};
use super::{CALM, Synod, search, three, three_and_a_joiner};
use stateright::Model;

fn fails(synod: Synod, property: &'static str) {
    for coarse in [false, true] {
        let synod = Synod {
            coarse,
            ..synod.clone()
        };
        let found = search(synod, &[property]);
        assert!(
            found.is_some(),
            "repaired? then say so in the code; coarse: {coarse}"
        );
    }
}

/// Nodes 0 and 2 are elected for one term, on different sides of a fork. Node 0 had signed for node 2, but its promise
/// ended when it saw itself win. So it leads, and gets ahead of the node that stays elected. That costs an election.
#[test]
fn a_promise_does_not_survive_a_reorganisation() {
    let (elections, reorganisations, strict) = (2, 1, true);
    let synod = three(Budget {
        elections,
        reorganisations,
        ..CALM
    });
    fails(Synod { strict, ..synod }, ELECTED_WINS);
}

/// Node 2 is elected and wins the Raft vote with node 1. The chain removes that election, and a rollback erases the
/// vote from node 1's disk. The contract names node 0 again, so node 1 acknowledges its writes. Nodes 0 and 1 cannot
/// tell this from a dead node 2 and an ordinary restart. `stale.rs` shows that a reorganisation loses nothing otherwise.
#[test]
fn a_leader_restored_by_a_reorganisation_loses_writes_with_a_disk_that_forgot_its_successor() {
    let (restarts, rollbacks, reorganisations, strict) = (1, 1, 1, true);
    let synod = three(Budget {
        restarts,
        rollbacks,
        reorganisations,
        ..CALM
    });
    fails(Synod { strict, ..synod }, NOTHING_LOST);
}

/// The leader is unreachable and a follower restarts with a stale disk, so the two followers start cold.
#[test]
fn at_tolerance_0_a_cold_start_of_two_loses_what_one_stale_disk_had_acknowledged() {
    let (restarts, rollbacks, cold_ballots, tolerance) = (1, 1, 1, 0);
    let synod = three(Budget {
        restarts,
        rollbacks,
        cold_ballots,
        ..CALM
    });
    fails(Synod { tolerance, ..synod }, NOTHING_LOST);
}

/// A fourth voter counts in the log before it has a seat. If only that node has the leader's last entry when the leader
/// dies, no candidate suits both the contract and the log: the fourth has no seat, and the others are behind it. That
/// lasts until the leader returns. After some failed terms it then leads in a cold start (`has_begun` in
/// `cold_start.rs`, and the transcript `voter_without_seat.txt`).
#[test]
fn a_leader_crash_during_a_voter_change_can_block_elections_until_it_returns() {
    let synod = three_and_a_joiner(Budget {
        restarts: 1,
        growth: 2,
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
    let s = steps.into_iter().fold(synod.init_states()[0], take);
    assert!(synod.recovers_without(&s, 0), "while it lives");
    assert!(
        !synod.recovers_without(&s, bit(0)),
        "repaired? then say so in the code"
    );
    let s = take(
        s,
        Step::Restart {
            id: 0,
            disk: Disk::Current,
        },
    );
    assert!(synod.recovers_without(&s, 0), "by its disk");
}
