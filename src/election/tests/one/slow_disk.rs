//! Followers commit without a slow leader, so one that returns may have acknowledged more than the leader has synced.

use crate::{elected, identity, reported};
use synod_election::{Cluster, Effect, Event, RaftStatus, Settings};
use synod_wire::message::Join;
use synod_wire::{LogPosition, Message, Term, Token};

#[test]
fn the_catch_up_target_includes_the_leaders_unsynced_entries() {
    let (me, raft_term, index) = (Token(3), 1, 100);
    let mut cluster = Cluster::new(Settings::lan(), identity(me, 1, false), 0);
    let view = elected(me, 2, 0, &[(1, 1), (2, 1), (3, 1)]);
    cluster.handle(0, Event::Chain(view));
    let facts = RaftStatus {
        position: LogPosition { raft_term, index },
        appended: 110,
        bootstrapped: true,
        leading: true,
        log_term: Some((Term(2), me)),
        ..RaftStatus::default()
    };
    cluster.handle(0, Event::Tick(facts));
    let join = Message::Join(Join {
        nonce: [1; 16],
        http: String::new(),
        held: LogPosition::default(),
    });
    cluster.handle(1, Event::Frame(reported(Token(2), &join)));
    let target = std::iter::from_fn(|| cluster.poll()).find_map(|effect| match effect {
        Effect::Send {
            message: Message::JoinResponse(answer),
            ..
        } => Some(answer.position.index),
        _ => None,
    });
    assert_eq!(target, Some(110));
}
