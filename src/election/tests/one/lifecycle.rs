//! The end of an incarnation, resting, and the leader's membership rules.

use crate::{elected, heartbeat, identity};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_election::{
    Cluster, Ended, Event, Lifecycle, Settings, affords_restart, leader_confirmations,
    member_list_change, seats_due,
};
use synod_wire::message::Role;
use synod_wire::{ChainView, Hash, Term, Token};

const ME: Token = Token(2);
const LEADER: Token = Token(3);
const ALL: [(u64, u64); 3] = [(1, 1), (2, 1), (3, 1)];

fn node(view: &ChainView) -> Cluster {
    let mut cluster = Cluster::new(Settings::lan(), identity(ME, 1, false), 0);
    cluster.handle(0, Event::Chain(view.clone()));
    cluster
}

fn without_me(term: u64) -> ChainView {
    elected(LEADER, term, 1, &[(1, 1), (3, 1)])
}

fn tokens(tokens: &[u64]) -> BTreeSet<Token> {
    tokens.iter().copied().map(Token).collect()
}

#[test]
fn a_newer_incarnation_ends_this_one_even_after_a_reorganisation() {
    let view = elected(LEADER, 1, 0, &[(2, 2), (3, 1)]);
    let mut life = Lifecycle::default();
    life.reorganised(0);
    let ended = life.observe(1, &node(&view), &view);
    assert!(matches!(ended, Err(Ended::Superseded(_))), "{ended:?}");
}

#[test]
fn a_reverted_registration_has_ninety_seconds_to_return() {
    let older = elected(LEADER, 1, 0, &[(2, 0), (3, 1)]);
    let (cluster, mut life) = (node(&older), Lifecycle::default());
    life.reorganised(1_000);
    assert_eq!(life.observe(90_999, &cluster, &older), Ok(()));
    assert_eq!(life.observe(90_999, &cluster, &without_me(1)), Ok(()));
    assert!(!life.is_outgoing());
    let ended = life.observe(91_000, &cluster, &older);
    assert!(matches!(ended, Err(Ended::Fenced(_))), "{ended:?}");
}

#[test]
fn a_member_without_a_seat_ends_only_if_the_cluster_bootstraps_again() {
    let mut view = elected(LEADER, 1, 0, &ALL);
    view.members[1].seated = false;
    let (cluster, mut life) = (node(&view), Lifecycle::default());
    assert_eq!(life.observe(0, &cluster, &view), Ok(()));
    view.founding = true;
    assert!(life.observe(0, &cluster, &view).is_err());
}

#[test]
fn an_outgoing_node_stays_while_its_vote_is_needed_and_no_longer_than_the_timeout() {
    let (cluster, mut life) = (node(&without_me(4)), Lifecycle::default());
    assert_eq!(life.removal(0, &cluster, &tokens(&[]), None, 0), None);
    life.observe(1_000, &cluster, &without_me(4)).unwrap();
    assert_eq!(life.claimed_term(1_000, &cluster), Some(Term(3)));
    let ends = |now, needed: &[u64]| life.removal(now, &cluster, &tokens(needed), None, 2);
    assert!(ends(630_999, &[1, 2, 3]).is_none());
    assert!(ends(631_000, &[1, 2, 3]).is_some());
    assert!(ends(1_000, &[1, 3]).is_some(), "the log has removed it");
    assert!(ends(1_000, &[2]).is_some(), "no member needs it");
    let back = elected(LEADER, 4, 2, &ALL);
    life.observe(2_000, &cluster, &back).unwrap();
    assert_eq!(life.claimed_term(2_000, &cluster), None);
}

#[test]
fn an_outgoing_node_ends_when_a_working_leader_stops_asking_it() {
    let (mut cluster, mut life) = (node(&without_me(1)), Lifecycle::default());
    cluster.handle(0, Event::Frame(heartbeat(LEADER, Role::Leader)));
    let all = tokens(&[1, 2, 3]);
    life.observe(0, &cluster, &without_me(1)).unwrap();
    assert!(
        life.removal(9_000, &cluster, &all, Some(7_999), 0)
            .is_none()
    );
    assert!(
        life.removal(9_000, &cluster, &all, Some(8_000), 0)
            .is_some()
    );
    // A new term starts the wait again.
    life.observe(9_000, &cluster, &without_me(2)).unwrap();
    assert!(life.removal(16_999, &cluster, &all, None, 0).is_none());
    assert!(life.removal(17_000, &cluster, &all, None, 0).is_some());
}

#[test]
fn a_disputed_leader_rests_for_ten_seconds() {
    let (cluster, mut life) = (node(&elected(ME, 5, 0, &ALL)), Lifecycle::default());
    assert!(!life.rest_if_disputed(0, &cluster, |_| false));
    assert_eq!(life.claimed_term(0, &cluster), Some(Term(5)));
    assert!(life.rest_if_disputed(100, &cluster, |time| time == Duration::from_millis(2_400)));
    assert!(!life.rest_if_disputed(5_000, &cluster, |_| true));
    assert!(life.pauses_writes(10_099, &cluster) && life.restores_seats(10_099, &cluster));
    assert_eq!(life.claimed_term(10_099, &cluster), None);
    assert!(!life.pauses_writes(10_100, &cluster));
    assert_eq!(life.claimed_term(10_100, &cluster), Some(Term(5)));
}

#[test]
fn closed_sessions_restart_in_turn_beside_a_quorum_and_with_gas() {
    let (mut cluster, life) = (node(&elected(LEADER, 1, 0, &ALL)), Lifecycle::default());
    cluster.handle(0, Event::Frame(heartbeat(LEADER, Role::Leader)));
    assert!(!life.should_restart(30_000, &cluster, &[ME]), "no quorum");
    cluster.handle(0, Event::Frame(heartbeat(Token(1), Role::Follower)));
    assert!(life.should_restart(30_000, &cluster, &[ME, LEADER]));
    assert!(!life.should_restart(29_999, &cluster, &[ME]));
    assert!(!life.should_restart(30_000, &cluster, &[Token(1), ME]));
    assert!(affords_restart(2, 50, None) && affords_restart(2, 50, Some(50)));
    assert!(!affords_restart(2, 49, None) && !affords_restart(2, 50, Some(49)));
}

#[test]
fn the_log_adopts_only_a_different_membership_from_a_block_that_is_not_older() {
    let view = elected(LEADER, 1, 0, &ALL);
    let change = |hash, block, listed: &[u64]| {
        let logged = Some((hash, block, tokens(listed).into_iter()));
        member_list_change(&view, logged).map(|change| change.tokens)
    };
    assert_eq!(change(view.member_list_hash(), 1, &[1, 2, 3]), None);
    assert_eq!(change(Hash::ZERO, 11, &[1, 2]), None);
    assert_eq!(change(Hash::ZERO, 10, &[1, 2, 3]), Some(None));
    let joined = change(Hash::ZERO, 10, &[1, 2]);
    assert_eq!(joined, Some(Some(view.tokens_hash())));
    assert_eq!([0, 3].map(leader_confirmations), [0, 5]);
}

#[test]
fn a_seat_is_paid_for_once_and_only_for_a_registered_voter() {
    let mut view = elected(LEADER, 1, 0, &[(3, 1), (4, 1), (5, 1), (6, 1)]);
    view.members[1..].iter_mut().for_each(|m| m.seated = false);
    view.members[2].expires_at = view.block.time;
    let due = |last| seats_due(&view, |token| token != Token(6), last);
    assert_eq!(due(None), [Token(4)]);
    assert_eq!(due(Some((11, 14_999))), []);
    assert_eq!(due(Some((11, 15_000))), [Token(4)]);
    assert_eq!(due(Some((10, 0))), [Token(4)]);
}
