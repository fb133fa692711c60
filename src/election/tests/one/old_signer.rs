//! A recovery with a node of release 0.1.0, which signs as an owner only when the request says so.

use crate::{elected, identity, key, reported};
use synod_election::{Cluster, Effect, Event, RaftStatus, Settings};
use synod_wire::message::{Cold, Heartbeat, Role, Voice};
use synod_wire::{Anchor, LogPosition, Message, Term, Token};

const OLD: Token = Token(1);
const ME: Token = Token(2);
const POSITION: LogPosition = LogPosition {
    raft_term: 1,
    index: 5,
};

/// Whether this node submits an election within ten seconds, with node 3 gone and its own owner's approval.
fn elects(old_owner_approves: bool) -> bool {
    let me = identity(ME, 1, true);
    let domain = me.domain;
    let mut cluster = Cluster::new(Settings::lan(), me, 0);
    let mut vacant = elected(ME, 1, 0, &[(1, 1), (2, 1), (3, 1)]);
    vacant.leader = None;
    cluster.handle(0, Event::Chain(vacant));
    let beat = Message::Heartbeat(Heartbeat {
        role: Role::Follower,
        muted: true,
        term: Term(1),
        position: POSITION,
        committed: 5,
        applied: Anchor::default(),
        http: String::new(),
        unheard: Vec::new(),
    });
    let facts = RaftStatus {
        position: POSITION,
        bootstrapped: true,
        voters: vec![(1..=3).map(Token).collect()],
        ..RaftStatus::default()
    };
    for now in (0..10_000).step_by(100) {
        cluster.handle(now, Event::Frame(reported(OLD, &beat)));
        cluster.handle(now, Event::Tick(facts.clone()));
        cluster.accept_loss();
        while let Some(effect) = cluster.poll() {
            let (ballot, cold) = match effect {
                Effect::Elect(_) => return true,
                Effect::Send {
                    to: Some(OLD),
                    message:
                        Message::BallotRequest {
                            ballot, cold_start, ..
                        },
                } => (ballot, cold_start),
                _ => continue,
            };
            let voice = match cold {
                Cold::Yes => Voice::Disk,
                Cold::ByOwner if old_owner_approves => Voice::Owner,
                Cold::ByOwner | Cold::No => continue,
            };
            let signature = domain.sign(&key(), OLD, &ballot).signature;
            let signed = Message::Ballot {
                ballot,
                signature,
                voice,
            };
            cluster.handle(now, Event::Frame(reported(OLD, &signed)));
        }
    }
    false
}

#[test]
fn an_owners_ballot_replaces_the_same_nodes_disk_ballot() {
    assert!(elects(true));
    assert!(!elects(false));
}
