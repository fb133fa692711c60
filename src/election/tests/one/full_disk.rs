//! The leader's disk is full, so its Raft has stopped. Electing it again would waste gas, and its ballot would imply a
//! Raft vote that it cannot give.

use crate::{elected, identity};
use synod_election::{Cluster, Effect, Event, Notice, RaftStatus, Settings};
use synod_wire::message::Role;
use synod_wire::{LogPosition, Message, Token};

const ME: Token = Token(3);

/// Whether an elected node that does not lead Raft does each of these within ten seconds: campaigns in Raft, stands for
/// the next term, and reports that it may vote.
fn does(stopped: bool) -> [bool; 3] {
    let mut cluster = Cluster::new(Settings::lan(), identity(ME, 1, false), 0);
    let view = elected(ME, 2, 0, &[(1, 1), (2, 1), (3, 1)]);
    cluster.handle(0, Event::Chain(view));
    let facts = RaftStatus {
        position: LogPosition {
            raft_term: 1,
            index: 5,
        },
        bootstrapped: true,
        stopped,
        ..RaftStatus::default()
    };
    let [mut asks, mut stands, mut votes] = [false; 3];
    for now in (0..10_000).step_by(20) {
        cluster.handle(now, Event::Tick(facts.clone()));
        while let Some(effect) = cluster.poll() {
            match effect {
                Effect::Seek | Effect::StartTerm { .. } => asks = true,
                Effect::Notice(Notice::Candidate(_)) => stands = true,
                Effect::Send {
                    message: Message::Heartbeat(beat),
                    ..
                } => {
                    assert_ne!(beat.role, Role::Leader);
                    votes |= !beat.muted;
                }
                _ => {}
            }
        }
    }
    [asks, stands, votes]
}

#[test]
fn a_node_with_a_full_disk_neither_leads_nor_stands() {
    assert_eq!(does(false), [true; 3], "one with room does");
    assert_eq!(does(true), [false; 3]);
}
