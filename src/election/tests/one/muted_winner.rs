//! A candidate is killed after it has collected its ballots. It restarts with a stale disk and a new session, and only
//! then is its certificate mined. It must not lead: it would vote for itself in Raft with that disk, and acknowledged
//! writes would be lost.

use crate::{elected, identity};
use synod_election::{Cluster, Effect, Event, RaftStatus, Settings};
use synod_wire::{LogPosition, Token};

const ME: Token = Token(3);

/// Whether the node asks Raft for anything within a second of its election.
fn asked_of_the_engine(restarted: bool) -> bool {
    let me = identity(ME, 2, restarted);
    let mut cluster = Cluster::new(Settings::lan(), me, 0);
    let view = elected(ME, 2, 0, &[(1, 1), (2, 1), (3, 2)]);
    cluster.handle(0, Event::Chain(view));
    let facts = RaftStatus {
        position: LogPosition {
            raft_term: 1,
            index: 5,
        },
        bootstrapped: true,
        ..RaftStatus::default()
    };
    let mut asked = false;
    for now in (0..1_000).step_by(20) {
        cluster.handle(now, Event::Tick(facts.clone()));
        while let Some(effect) = cluster.poll() {
            asked |= matches!(
                effect,
                Effect::Seek | Effect::Bootstrap(_) | Effect::StartTerm { .. }
            );
        }
    }
    asked
}

#[test]
fn a_node_elected_while_recovering_does_not_lead() {
    assert!(asked_of_the_engine(false), "an unmuted winner does");
    assert!(!asked_of_the_engine(true));
}
