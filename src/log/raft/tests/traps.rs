//! Pins openraft behaviour that Synod works around. `docs/design/openraft.md` lists what to check on an upgrade.

use crate::format::rpc::{Request, Response, Rpc, VoteRequest, decode, encode};
use crate::tests::vote;
use crate::tests::world::{TIMEOUT, World, eventually};
use crate::{Log, Mute, Outcome, Peer, Role};
use openraft::{ChangeMembers, EmptyNode, LinearizerOption, ReadPolicy};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use synod_wire::{Incarnation, Term, Token};
use tempfile::TempDir;

/// Without a pre-vote, a node that cannot win would raise its Raft term and depose the leader with its next response.
#[tokio::test(flavor = "multi_thread")]
async fn a_stale_node_that_the_contract_elects_wins_nothing_and_deposes_nobody() {
    let mut world = World::bootstrapped().await;
    world.links.cut.lock().unwrap().insert(3);
    world.count(5).await;
    let raft_terms = |world: &World| [1, 2, 3].map(|token| world.engine(token).status().raft_term);
    let before = raft_terms(&world);
    let refused = Arc::new(AtomicU64::new(0));
    let counting = Arc::clone(&refused);
    world.tap(move |from, _, _, answer| {
        let answer = answer.map(|answer| decode::<Response>(answer).unwrap());
        if matches!(answer, Some(Response::Vote(vote)) if from == 3 && !vote.vote_granted) {
            counting.fetch_add(1, Ordering::SeqCst);
        }
        true
    });
    world.name(3);
    world.links.cut.lock().unwrap().clear();
    let started = Instant::now();
    while refused.load(Ordering::SeqCst) < 20 {
        assert!(started.elapsed() < TIMEOUT, "{refused:?} refusals");
        world.engine(3).campaign().await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(raft_terms(&world), before);
    assert_ne!(world.engine(3).status().role, Role::Leader);
    // The old leader continues without a new vote.
    assert_eq!(world.engine(1).status().role, Role::Leader);
    world.name(1);
    assert_eq!(world.term_start().await, Outcome::TermStarted(true));
    world.agree(5).await;
    assert_eq!(raft_terms(&world), before);
    world.end().await;
}

/// Whether a member grants this vote or pre-vote.
async fn grants(engine: &Log, from: u64, term: u64, rpc: Rpc) -> bool {
    let request = Request {
        term: Term(term),
        block: 1,
        log_id: None,
        prev_hash: None,
        rpc,
    };
    let peer = Peer {
        token: Token(from),
        incarnation: Incarnation(1),
    };
    let answer = engine.serve(peer, &encode(&request)).await;
    match decode(&answer).unwrap() {
        Response::Vote(vote) => vote.vote_granted,
        Response::Refused { why, .. } => panic!("{why}"),
        _ => panic!("no answer to a vote request"),
    }
}

/// Votes are lost here and pre-votes return at once, so each round that does not wait raises the Raft term.
#[tokio::test(flavor = "multi_thread")]
async fn repeated_campaigns_wait_for_votes_in_flight() {
    let mut world = World::bootstrapped().await;
    world.agree(0).await;
    world.stop(1).await;
    world.tap(|_, _, request, _| !matches!(decode::<Request>(request).unwrap().rpc, Rpc::Vote(_)));
    world.name(2);
    let raft_term = || world.engine(2).status().raft_term;
    let (before, started) = (raft_term(), Instant::now());
    let mut first = started;
    while raft_term() < before + 4 {
        assert!(started.elapsed() < TIMEOUT, "no further round begins");
        if raft_term() == before {
            first = Instant::now();
        }
        world.engine(2).campaign().await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let (took, lease) = (first.elapsed(), world.engine(2).0.out.lease);
    assert!(took > 2 * lease, "three rounds were given up in {took:?}");
    world.tap(|_, _, _, _| true);
    world.win().await;
    assert_eq!(world.term_start().await, Outcome::TermStarted(true));
    world.end().await;
}

/// A late vote is lost, and the next round needs the voter's disk again. openraft alone allows a vote one lease.
#[tokio::test(flavor = "multi_thread")]
async fn a_vote_may_take_longer_than_a_lease() {
    let mut world = World::bootstrapped().await;
    world.agree(0).await;
    world.stop(1).await;
    *world.links.far.lock().unwrap() = world.engine(2).0.out.lease * 3 / 2;
    world.name(2);
    world.win().await;
    *world.links.far.lock().unwrap() = Duration::ZERO;
    assert_eq!(world.term_start().await, Outcome::TermStarted(true));
    world.end().await;
}

/// `elect(true)` returns before anything is decided. Here a candidate has died after one vote. The next one runs into
/// that Raft term, in which the voter cannot vote again, so it adopts the term and must campaign again.
#[tokio::test(flavor = "multi_thread")]
async fn one_campaign_may_only_raise_the_raft_term_and_a_later_one_wins() {
    let mut world = World::bootstrapped().await;
    world.count(3).await;
    world.agree(3).await;
    let before = world.engine(2).status().raft_term;
    world.stop(1).await;
    world.name(1);
    let last_log_id = world.engine(3).0.out.store.last();
    let vote = || VoteRequest {
        vote: vote(before + 1, 1, false),
        last_log_id,
        leadership_transfer: false,
    };
    // Both leases must expire. Node 2 gets only a pre-vote, which changes nothing.
    let started = Instant::now();
    while !grants(world.engine(2), 1, world.term, Rpc::PreVote(vote())).await
        || !grants(world.engine(3), 1, world.term, Rpc::Vote(vote())).await
    {
        assert!(started.elapsed() < TIMEOUT, "the lease never ended");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(world.engine(2).status().raft_term, before);
    world.name(2);
    world.engine(2).campaign().await.unwrap();
    eventually("it knows the term of the dead candidate", || {
        world.engine(2).status().raft_term == before + 1
    })
    .await;
    assert_ne!(world.engine(2).status().role, Role::Leader);
    world.win().await;
    assert!(world.engine(2).status().raft_term > before + 1);
    assert_eq!(world.term_start().await, Outcome::TermStarted(true));
    world.count(1).await;
    world.agree(4).await;
    world.end().await;
}

/// By default openraft hands over 150 ms later, without the contract. Synod itself never removes its leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_no_longer_votes_hands_over_to_nobody() {
    let mut world = World::bootstrapped().await;
    world.agree(0).await;
    world.seated.remove(&Token(1));
    world.announce();
    let leave: ChangeMembers<u64, EmptyNode> = ChangeMembers::RemoveVoters([1].into());
    let raft = &world.engine(1).0.raft;
    raft.change_membership(leave, false).await.unwrap();
    eventually("it is out", || world.voters(1) == [2, 3]).await;
    let started = Instant::now();
    let mut value = 0;
    while started.elapsed() < Duration::from_millis(600) {
        world.count(1).await;
        value += 1;
    }
    let roles = [1, 2, 3].map(|token| world.engine(token).status().role);
    assert_eq!(roles, [Role::Leader, Role::Follower, Role::Follower]);
    assert_eq!(world.engine(1).read_local(|s| s.value), value);
    world.end().await;
}

/// Raft examines a conflict only once, so one before the readmission is never repaired. Here readmission runs late.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_disk_that_responds_before_its_readmission_is_repaired() {
    let mut world = World::bootstrapped().await;
    world.count(5).await;
    world.agree(5).await;
    world.stop(3).await;
    let late = tokio::runtime::Builder::new_current_thread().build();
    let late = late.unwrap();
    {
        let _on_it = late.enter();
        world.register(3);
    }
    let answers = Arc::new(AtomicU64::new(0));
    let counting = Arc::clone(&answers);
    world.tap(move |_, to, _, answer| {
        counting.fetch_add(u64::from(to == 3 && answer.is_some()), Ordering::SeqCst);
        true
    });
    world.start(3, TempDir::new().unwrap(), Mute::Muted).await;
    eventually("it answers", || answers.load(Ordering::SeqCst) > 3).await;
    let (_until_the_end, end) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || late.block_on(end));
    world.agree(5).await;
    world.end().await;
}

/// Node 2's reply commits an entry, so openraft makes a request for the new commit index. Node 3's later reply is to the
/// entry, and must not count for that request.
#[tokio::test(flavor = "multi_thread")]
async fn a_reply_to_an_append_that_left_before_a_read_does_not_confirm_it() {
    let world = World::bootstrapped().await;
    world.agree(0).await;
    let delays = [(2, 300), (3, 600)].map(|(to, us)| (to, Duration::from_micros(us)));
    *world.links.narrow.lock().unwrap() = delays.into();
    let sent_to = Arc::new(AtomicU64::new(0));
    let seen = Arc::clone(&sent_to);
    // Each follower gets no request after the one with the entry.
    world.tap(move |_, to, request, answer| {
        let has_entry = !decode::<Request>(request).unwrap().entries().is_empty();
        let before = seen.fetch_or(
            u64::from(has_entry && answer.is_none()) << to,
            Ordering::SeqCst,
        );
        answer.is_some() || before >> to & 1 == 0
    });
    let read = async {
        eventually("both have left", || {
            sent_to.load(Ordering::SeqCst) == 0b1100
        })
        .await;
        let option = LinearizerOption::from(ReadPolicy::ReadIndex);
        let option = option.with_wait_timeout(Duration::from_millis(500));
        world.engine(1).0.raft.ensure_linearizable(option).await
    };
    let (_, read) = tokio::join!(world.count(1), read);
    assert!(read.is_err());
    world.end().await;
}
