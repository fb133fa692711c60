//! The cold-start rule for the anchor, at the highest of three nodes whose logs have the same length.

use crate::{elected, identity, key, reported};
use synod_election::{
    AnchorCheck, Cluster, Effect, Event, RaftStatus, RollbackTolerance, Settings,
};
use synod_wire::message::{Cold, Heartbeat, Role, Voice};
use synod_wire::{Anchor, Ballot, Incarnation, LogPosition, Message, Term, Token};

const ME: Token = Token(3);
const ALL: [(u64, u64); 3] = [(1, 1), (2, 1), (3, 1)];
const POSITION: LogPosition = LogPosition {
    raft_term: 1,
    index: 5,
};
const FAILED: [AnchorCheck; 3] = [
    AnchorCheck::Short(9),
    AnchorCheck::Forked(5),
    AnchorCheck::Unproven(5),
];

struct Node {
    cluster: Cluster,
    now: u64,
    /// How both peers sign. One that votes by its disk signs only in an ordinary cold start.
    peers: Voice,
    peer_position: LogPosition,
    /// Takes effect when this node requests ballots.
    next_check: Option<AnchorCheck>,
}

impl Node {
    fn new(restarted: bool, peers: Voice, check: AnchorCheck) -> Self {
        let mut cluster = Cluster::new(Settings::lan(), identity(ME, 1, restarted), 0);
        cluster.set_rollback_tolerance(RollbackTolerance::Disks(0));
        cluster.set_anchor_check(check);
        let mut vacant = elected(ME, 1, 0, &ALL);
        vacant.leader = None;
        cluster.handle(0, Event::Chain(vacant));
        Self {
            cluster,
            now: 0,
            peers,
            peer_position: POSITION,
            next_check: None,
        }
    }

    fn hear(&mut self, from: Token, message: &Message) {
        self.cluster
            .handle(self.now, Event::Frame(reported(from, message)));
    }

    /// Runs for up to ten seconds, and returns the time of the first wanted effect.
    fn run_until(&mut self, wanted: impl Fn(&Effect) -> bool) -> Option<u64> {
        for _ in 0..100 {
            self.now += 100;
            let beat = Message::Heartbeat(Heartbeat {
                role: Role::Follower,
                muted: self.peers != Voice::Full,
                term: self.cluster.highest_term(),
                position: self.peer_position,
                committed: 0,
                applied: Anchor::default(),
                http: String::new(),
                unheard: Vec::new(),
            });
            (1..=2).for_each(|peer| self.hear(Token(peer), &beat));
            let facts = RaftStatus {
                position: POSITION,
                bootstrapped: true,
                voters: vec![(1..=3).map(Token).collect()],
                ..RaftStatus::default()
            };
            self.cluster.handle(self.now, Event::Tick(facts));
            while let Some(effect) = self.cluster.poll() {
                if wanted(&effect) {
                    return Some(self.now);
                }
                self.answer(effect);
            }
        }
        None
    }

    fn answer(&mut self, effect: Effect) {
        let Effect::Send {
            to: Some(signer),
            message: Message::BallotRequest {
                ballot, cold_start, ..
            },
        } = effect
        else {
            return;
        };
        if let Some(check) = self.next_check.take() {
            self.cluster.set_anchor_check(check);
        }
        let voice = self.peers;
        if voice == Voice::Full
            || cold_start == Cold::Yes
            || (voice, cold_start) == (Voice::Owner, Cold::ByOwner)
        {
            let signature = identity(signer, 1, true)
                .domain
                .sign(&key(), signer, &ballot)
                .signature;
            self.hear(
                signer,
                &Message::Ballot {
                    ballot,
                    signature,
                    voice,
                },
            );
        }
    }

    fn elects(&mut self) -> Option<u64> {
        self.run_until(|effect| matches!(effect, Effect::Elect(_)))
    }

    /// Whether it requests Raft votes once its election is mined.
    fn starts_term(&mut self) -> bool {
        self.cluster
            .handle(self.now, Event::Chain(elected(ME, 2, 1, &ALL)));
        self.run_until(|effect| *effect == Effect::Seek).is_some()
    }
}

#[test]
fn a_cold_start_without_the_anchor_needs_the_owner_of_every_recovering_signer() {
    for check in FAILED {
        let mut node = Node::new(true, Voice::Disk, check);
        assert_eq!(node.elects(), None);
        assert_eq!(node.cluster.missing_anchor(), Some(check));
        assert!(node.cluster.accept_loss());
        assert_eq!(node.elects(), None);
        node.peers = Voice::Owner;
        assert!(node.elects().is_some() && node.starts_term());
    }
    let mut node = Node::new(true, Voice::Owner, FAILED[0]);
    assert_eq!(node.elects(), None, "its own owner has not decided");
}

#[test]
fn a_cold_start_waits_for_a_pending_check_and_asks_for_no_recovery() {
    for restarted in [true, false] {
        let mut node = Node::new(restarted, Voice::Disk, AnchorCheck::Pending);
        assert_eq!(node.elects(), None);
        assert!(node.cluster.needs_anchor_check());
        assert_eq!(node.cluster.missing_anchor(), None);
        node.cluster.set_anchor_check(AnchorCheck::Passed);
        assert!(node.elects().is_some() && node.starts_term());
    }
}

#[test]
fn no_recovery_is_suggested_while_a_longer_log_may_have_the_anchor() {
    let mut node = Node::new(true, Voice::Disk, AnchorCheck::Short(9));
    for (index, expected) in [(8, Some(AnchorCheck::Short(9))), (9, None)] {
        node.peer_position.index = index;
        assert_eq!(node.elects(), None);
        assert_eq!(node.cluster.missing_anchor(), expected);
    }
}

/// The host cuts this node off, lets the others anchor, and rolls their disks back.
#[test]
fn a_node_that_never_restarted_cannot_lead_rolled_back_voters_past_the_anchor() {
    let mut node = Node::new(false, Voice::Disk, AnchorCheck::Short(9));
    assert_eq!(node.elects(), None);
    node.peers = Voice::Owner;
    assert!(node.elects().is_some() && node.starts_term());
}

#[test]
fn an_anchor_that_appears_during_a_cold_start_stops_it() {
    for restarted in [true, false] {
        let mut node = Node::new(restarted, Voice::Disk, AnchorCheck::Passed);
        node.next_check = Some(AnchorCheck::Short(9));
        assert_eq!(node.elects(), None);

        let mut node = Node::new(restarted, Voice::Disk, AnchorCheck::Passed);
        assert!(node.elects().is_some());
        node.cluster.set_anchor_check(AnchorCheck::Short(9));
        assert!(!node.starts_term());
        assert_eq!(node.elects(), None, "it pays for no further election");
    }
}

#[test]
fn a_warm_failover_does_not_wait_for_the_check() {
    let usual = Node::new(false, Voice::Full, AnchorCheck::Passed).elects();
    let mut node = Node::new(false, Voice::Full, AnchorCheck::Pending);
    assert!(usual.is_some() && node.elects() == usual);
    assert!(!node.cluster.needs_anchor_check() && node.starts_term());
}

#[test]
fn a_node_that_has_not_read_the_anchor_neither_stands_nor_signs_nor_leads() {
    let mut node = Node::new(false, Voice::Full, AnchorCheck::Unread);
    assert_eq!(node.elects(), None);
    let request = Message::BallotRequest {
        ballot: Ballot {
            term: Term(2),
            candidate: Token(1),
            incarnation: Incarnation(1),
            anchor: Anchor::default(),
            deadline: 1_010,
        },
        position: POSITION,
        cold_start: Cold::No,
    };
    for (check, expected) in [(AnchorCheck::Unread, false), (AnchorCheck::Short(9), true)] {
        node.cluster.set_anchor_check(check);
        node.hear(Token(1), &request);
        let effects = Vec::from_iter(std::iter::from_fn(|| node.cluster.poll()));
        let is_ballot = |it: &Effect| {
            matches!(
                it,
                Effect::Send {
                    message: Message::Ballot { .. },
                    ..
                }
            )
        };
        assert_eq!(effects.iter().any(is_ballot), expected);
    }
    node.cluster.set_anchor_check(AnchorCheck::Unread);
    assert!(!node.starts_term());
}
