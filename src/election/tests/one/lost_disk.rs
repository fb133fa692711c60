//! A cold start where one of three nodes has lost its disk. Its owner is asked only if the other two cannot elect.

use crate::{elected, identity, reported};
use synod_election::{Cluster, Effect, Event, Loss, Notice, RaftStatus, Settings};
use synod_wire::message::{Heartbeat, Role};
use synod_wire::{Anchor, LogPosition, Message, Term, Token};

const ME: Token = Token(3);
const WINNER: Token = Token(1);
const ALL: [(u64, u64); 3] = [(1, 1), (2, 1), (3, 1)];
const ELECTED_MS: u64 = 2_900;
const LONG_MS: u64 = 10_000;

/// When this node's owner is asked to recover, if the winner never starts its term.
fn called() -> Option<u64> {
    let mut me = identity(ME, 1, true);
    me.lost = true;
    let mut cluster = Cluster::new(Settings::lan(), me, 0);
    let mut vacant = elected(WINNER, 1, 0, &ALL);
    vacant.leader = None;
    cluster.handle(0, Event::Chain(vacant));
    let beat = Message::Heartbeat(Heartbeat {
        role: Role::Follower,
        muted: true,
        term: Term(1),
        position: LogPosition {
            raft_term: 1,
            index: 5,
        },
        committed: 5,
        applied: Anchor::default(),
        http: String::new(),
        unheard: Vec::new(),
    });
    (0..LONG_MS).step_by(20).find(|now| {
        if now.is_multiple_of(100) {
            for other in [WINNER, Token(2)] {
                cluster.handle(*now, Event::Frame(reported(other, &beat)));
            }
        }
        if *now == ELECTED_MS {
            cluster.handle(*now, Event::Chain(elected(WINNER, 2, 1, &ALL)));
        }
        cluster.handle(*now, Event::Tick(RaftStatus::default()));
        let lost = Effect::Notice(Notice::Lost(Loss::NoLog));
        std::iter::from_fn(|| cluster.poll()).any(|effect| effect == lost)
    })
}

#[test]
fn no_owner_is_asked_to_recover_while_a_winner_may_still_start_its_term() {
    let grace_ms = Settings::lan().leadership_grace_ms;
    assert_eq!(called(), Some(ELECTED_MS + grace_ms));
}
