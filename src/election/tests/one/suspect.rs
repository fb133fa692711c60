//! After a peer was reported as suspected, its return is reported too.

use crate::{elected, identity, reported};
use synod_election::{Cluster, Effect, Event, Notice, RaftStatus, Settings};
use synod_wire::message::{Heartbeat, Role};
use synod_wire::{Anchor, Authentic, LogPosition, Message, Term, Token};

const ME: Token = Token(1);
const PEER: Token = Token(2);

fn heartbeat() -> Authentic<Message> {
    let beat = Heartbeat {
        role: Role::Follower,
        muted: false,
        term: Term(1),
        position: LogPosition::default(),
        committed: 0,
        applied: Anchor::default(),
        http: "127.0.0.1:8082".to_owned(),
        unheard: Vec::new(),
    };
    reported(PEER, &Message::Heartbeat(beat))
}

/// The notices about the peer's health.
fn told(cluster: &mut Cluster) -> Vec<Notice> {
    let effects = std::iter::from_fn(|| cluster.poll());
    let notices = effects.filter_map(|effect| match effect {
        Effect::Notice(notice) => Some(notice),
        _ => None,
    });
    let of_health = [
        Notice::Suspected(PEER),
        Notice::Failed(PEER),
        Notice::Alive(PEER),
    ];
    notices.filter(|n| of_health.contains(n)).collect()
}

#[test]
fn a_suspect_that_is_heard_again_is_announced_as_alive_once() {
    let mut cluster = Cluster::new(Settings::lan(), identity(ME, 1, false), 0);
    cluster.handle(0, Event::Chain(elected(PEER, 1, 0, &[(1, 1), (2, 1)])));
    cluster.handle(10, Event::Frame(heartbeat()));
    assert_eq!(told(&mut cluster), [Notice::Alive(PEER)], "the first word");
    for now in (20..=500).step_by(20) {
        cluster.handle(now, Event::Tick(RaftStatus::default()));
    }
    assert_eq!(told(&mut cluster), [Notice::Suspected(PEER)]);
    cluster.handle(510, Event::Frame(heartbeat()));
    assert_eq!(told(&mut cluster), [Notice::Alive(PEER)], "it refutes");
    cluster.handle(520, Event::Frame(heartbeat()));
    assert_eq!(told(&mut cluster), [], "told already");
}

/// An attacker on the path delays the leader's other messages, and delivers them after the leader has died.
#[test]
fn delayed_messages_do_not_keep_a_dead_leader_alive() {
    let mut cluster = Cluster::new(Settings::lan(), identity(ME, 1, false), 0);
    cluster.handle(0, Event::Chain(elected(PEER, 1, 0, &[(1, 1), (2, 1)])));
    cluster.handle(10, Event::Frame(heartbeat()));
    assert_eq!(told(&mut cluster), [Notice::Alive(PEER)]);
    let (term, block) = (Term(1), 9);
    for now in (20..=1_000).step_by(20) {
        let kept_back = reported(PEER, &Message::Coordinator { term, block });
        cluster.handle(now, Event::Undated(kept_back));
        cluster.handle(now, Event::Tick(RaftStatus::default()));
    }
    let death = [Notice::Suspected(PEER), Notice::Failed(PEER)];
    assert_eq!(told(&mut cluster), death);
}
