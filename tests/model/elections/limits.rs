//! Known limits that the model has found, each with a failing execution. If you fix one in the code, fix the model too
//! and move the test to `runs.rs`.

use super::search::{ELECTED_WINS, NOTHING_LOST};
use super::state::Budget;
use super::{CALM, Synod, search, three};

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
