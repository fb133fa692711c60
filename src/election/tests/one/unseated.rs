//! A cold start in which the log has a voter without a seat. Its disk may be stale, and its host may hide the other
//! nodes from it, so it never votes on the basis of its own view alone.

use crate::{elected, identity, reported};
use synod_election::{Cluster, Effect, Event, Lifecycle, Mute, RaftStatus, Settings};
use synod_wire::ballot::Ballot;
use synod_wire::message::{Cold, Heartbeat, Role};
use synod_wire::{Anchor, ChainView, Incarnation, LogPosition, Message, Term, Token};

const WINNER: Token = Token(1);
const SEATED: Token = Token(2);
const UNSEATED: Token = Token(4);
const TERM: Term = Term(3);
/// Until then the leader is gone, and the cold start has lasted long enough.
const COLD_MS: u64 = 6_000;

const MUTED: Mute = Mute::Muted { target: None };

/// The log counts four voters, the contract seats for the first three.
fn view(term: Term, second: u64) -> ChainView {
    let all = [(1, 1), (2, 1), (3, 1), (4, 1)];
    let mut view = elected(WINNER, term.0, second, &all);
    for member in &mut view.members {
        member.seated = member.token != UNSEATED;
    }
    view.seated_count = 3;
    view
}

fn at(index: u64) -> LogPosition {
    LogPosition {
        raft_term: 1,
        index,
    }
}

fn facts() -> RaftStatus {
    RaftStatus {
        position: at(5),
        bootstrapped: true,
        voters: vec![(1..=4).map(Token).collect()],
        ..RaftStatus::default()
    }
}

fn beat(muted: bool, index: u64) -> Message {
    Message::Heartbeat(Heartbeat {
        role: Role::Follower,
        muted,
        term: TERM,
        position: at(index),
        committed: 5,
        applied: Anchor::default(),
        http: String::new(),
        unheard: Vec::new(),
    })
}

/// Runs until a cold start begins, with node 3 absent and these peers sending heartbeats. Returns how often the
/// unseated node was asked for its vote.
fn wait(cluster: &mut Cluster, others: &[(Token, Message)]) -> usize {
    cluster.handle(0, Event::Chain(view(TERM, 0)));
    let mut asked = 0;
    for now in (0..COLD_MS).step_by(20) {
        for (token, beat) in others {
            if now.is_multiple_of(100) {
                cluster.handle(now, Event::Frame(reported(*token, beat)));
            }
        }
        cluster.handle(now, Event::Tick(facts()));
        while let Some(effect) = cluster.poll() {
            if let Effect::Send { to, message } = effect {
                let asks = matches!(message, Message::BallotRequest { .. });
                asked += usize::from(asks && to == Some(UNSEATED));
            }
        }
    }
    asked
}

/// An unseated node that registered in this term, after the contract's leader has asked for its vote.
fn asked(registered: Term, cold_start: Cold) -> Cluster {
    let mut me = identity(UNSEATED, 1, true);
    me.registered_term = registered;
    let mut cluster = Cluster::new(Settings::lan(), me, 0);
    cluster.set_rollback_tolerance(synod_election::RollbackTolerance::Disks(0));
    let others = [(WINNER, beat(false, 5)), (SEATED, beat(false, 5))];
    wait(&mut cluster, &others);
    assert_eq!(cluster.mute(), MUTED, "nobody has asked");
    let ballot = Ballot {
        term: TERM,
        candidate: WINNER,
        incarnation: Incarnation(1),
        anchor: Anchor::default(),
        deadline: 1_000,
    };
    let request = Message::BallotRequest {
        ballot,
        position: at(5),
        cold_start,
    };
    cluster.handle(COLD_MS, Event::Undated(reported(WINNER, &request)));
    cluster
}

#[test]
fn an_unseated_voter_votes_for_one_term_if_both_sides_see_a_cold_start() {
    let before = Term(TERM.0 - 1);
    let mut cluster = asked(before, Cold::Yes);
    assert_eq!(cluster.mute(), Mute::ColdStart { term: TERM });
    cluster.handle(COLD_MS, Event::Chain(view(Term(TERM.0 + 1), 1)));
    cluster.handle(COLD_MS + 20, Event::Tick(facts()));
    assert_eq!(cluster.mute(), MUTED, "the next winner has to ask");

    let alone = asked(before, Cold::No);
    assert_eq!(alone.mute(), MUTED, "the winner sees no cold start");
    let late = asked(TERM, Cold::Yes);
    assert_eq!(late.mute(), MUTED, "an office that it may have forgotten");
}

/// Whether the winner asks the unseated node for its vote, and whom its TermStart lists.
fn asks(unseated: Message) -> (bool, Vec<Token>) {
    let mut cluster = Cluster::new(Settings::lan(), identity(WINNER, 1, false), 0);
    cluster.set_rollback_tolerance(synod_election::RollbackTolerance::Disks(0));
    let others = [(SEATED, beat(false, 5)), (UNSEATED, unseated)];
    let asked = wait(&mut cluster, &others) > 0;
    let leading = RaftStatus {
        leading: true,
        ..facts()
    };
    cluster.handle(COLD_MS, Event::Tick(leading));
    let listed = std::iter::from_fn(|| cluster.poll()).find_map(|effect| match effect {
        Effect::StartTerm { voted_muted, .. } => Some(voted_muted),
        _ => None,
    });
    (asked, listed.expect("it takes its office"))
}

#[test]
fn a_winner_asks_unseated_voters_only_if_it_lacks_votes_and_has_the_longest_log() {
    assert_eq!(asks(beat(true, 5)), (true, vec![UNSEATED]));
    assert_eq!(asks(beat(false, 5)), (false, vec![]), "it may speak");
    assert_eq!(asks(beat(true, 6)), (false, vec![]), "it has more");
}

/// Most voters were sold at once. The sold leader's entries are not needed if the rest suffice, or one of them leads.
#[test]
fn the_next_leader_needs_entries_of_removed_voters_if_too_few_others_remain() {
    let before = Term(TERM.0 - 1);
    let needs = |leader: Option<Token>, log_term: Term, members: &[(u64, u64)]| {
        let mut cluster = Cluster::new(Settings::lan(), identity(WINNER, 1, false), 0);
        let mut view = elected(WINNER, TERM.0, 0, members);
        view.leader = leader;
        cluster.handle(0, Event::Chain(view));
        for (token, _) in members.iter().filter(|(token, _)| *token != WINNER.0) {
            let beat = reported(Token(*token), &beat(false, 5));
            cluster.handle(0, Event::Frame(beat));
        }
        let facts = RaftStatus {
            log_term: Some((log_term, WINNER)),
            ..facts()
        };
        cluster.handle(20, Event::Tick(facts));
        Lifecycle::default().inherits(&cluster)
    };
    let (one, two, three) = ([(1, 1)], [(1, 1), (2, 1)], [(1, 1), (2, 1), (3, 1)]);
    assert!(needs(None, before, &one));
    assert!(needs(Some(WINNER), before, &two));
    assert!(!needs(Some(WINNER), TERM, &two), "its office has begun");
    assert!(!needs(Some(SEATED), before, &two), "another one leads");
    assert!(!needs(None, before, &three), "three of four are left");
}
