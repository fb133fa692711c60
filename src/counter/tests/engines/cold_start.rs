//! What the log does so that a stale disk's forgotten Raft vote does no harm.

use crate::virtual_time::in_virtual_time;
use crate::world::*;
use std::time::Duration;
use synod_log::{Outcome, Role};
use synod_wire::{Term, Token};

/// Lets node 1 win the next term of the contract, with node 3 cut off and its vote required.
fn win_without_a_required_voter(world: &mut World) {
    world.links.cut.lock().unwrap().insert(3);
    let required = [2, 3].map(Token).into();
    let next = Term(world.term + 1);
    world.engine(1).require_votes(next, required);
    world.name(1);
}

#[test]
fn a_majority_does_not_elect_while_a_required_vote_is_missing() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        let led = world.engine(1).status().raft_term;
        world.engine(1).resign().await.unwrap();
        let follows = || world.engine(1).status().role == Role::Follower;
        eventually("the leader resigns", follows).await;

        win_without_a_required_voter(&mut world);
        // Node 2 grants two rounds of votes, so the first one has not been enough.
        while world.engine(2).status().raft_term < led + 3 {
            assert_ne!(world.engine(1).status().role, Role::Leader);
            world.engine(1).campaign().await.unwrap();
            tokio::time::sleep(Duration::from_millis(25)).await;
        }

        world.links.cut.lock().unwrap().clear();
        world.win().await;
        assert_eq!(world.term_start().await, Outcome::TermStarted(true));
        world.end().await;
    });
}

#[test]
fn a_sitting_raft_leader_commits_nothing_while_a_required_voter_is_missing() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        let committed = world.engine(1).status().committed;
        win_without_a_required_voter(&mut world);
        let start = start_of(world.term, 1);
        let proposed = world.engine(1).propose(start, Duration::from_secs(1));
        assert!(proposed.await.is_err());
        assert_eq!(world.engine(1).status().committed, committed);

        world.links.cut.lock().unwrap().clear();
        world.term_start().await;
        assert!(world.engine(1).status().committed > committed);
        world.end().await;
    });
}
