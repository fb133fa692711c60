//! Members that join after the bootstrap, and members that leave. Raft's voters follow the log's membership, and each
//! step relies only on a quorum's own view of the chain.

use crate::virtual_time::in_virtual_time;
use crate::world::*;
use futures_util::FutureExt;
use std::time::Duration;
use synod_log::MembersStep::{Learning, Promoted, Removed, Steady, Waiting};
use synod_log::{LogError, Mute, Outcome};
use synod_wire::{Term, Token};
use tempfile::TempDir;
use tokio::time::Instant;

/// Longer than the lease and two round trips, so that an earlier response no longer counts as recent. On a busy machine
/// the measured round trip reaches its limit of 2 s.
const BEYOND_THE_LEASE: Duration = Duration::from_millis(4_450);

/// Token 4 has registered, is a voter of the log, and then gets its seat.
async fn four() -> World {
    let mut world = World::bootstrapped().await;
    world.join(4).await;
    world.adopt(&[1, 2, 3, 4]).await;
    world.follow(Promoted(Token(4))).await;
    world.seated.insert(Token(4));
    world.announce();
    world
}

async fn has_voters(world: &World, at: u64, expected: &[u64]) {
    eventually(&format!("node {at} knows the voters {expected:?}"), || {
        world.voters(at) == expected
    })
    .await;
}

/// A node that lacks entries of a majority cannot win, however often the contract elects it.
async fn holds_the_log(world: &World, token: u64) {
    let leader = world.engine(world.leader);
    eventually(&format!("node {token} holds the log"), || {
        world.engine(token).status().position == leader.status().position
    })
    .await;
}

#[test]
fn a_late_member_catches_up_becomes_a_voter_and_counts_in_the_quorum() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.grow(1_000).await;
        assert_eq!(world.step().await, Steady, "all that are listed vote");
        world.join(4).await;
        assert_eq!(
            world.step().await,
            Steady,
            "whom the log does not list gets nothing"
        );
        world.adopt(&[1, 2, 3, 4]).await;
        let steps = world.follow(Promoted(Token(4))).await;
        assert_eq!(steps, [Learning(Token(4)), Promoted(Token(4))]);
        assert_eq!(world.voters(1), [1, 2, 3, 4]);
        assert!(world.engine(1).status().learners.is_empty());
        assert_eq!(world.step().await, Steady);
        world.agree(1_000).await;
        has_voters(&world, 4, &[1, 2, 3, 4]).await;
        // The quorum is three of four, so nothing commits without the new member.
        world.stop(3).await;
        world.count(5).await;
        world.agree(1_005).await;
        world.links.cut.lock().unwrap().insert(4);
        let lost = world
            .engine(1)
            .propose(up(1), Duration::from_millis(700))
            .await;
        assert!(lost.is_err(), "1 and 2 are no quorum of four: {lost:?}");
        world.end().await;
    });
}

/// Node 4 is a learner, and the leader knows its feature level. Otherwise [`half_a_step`] could stop at that request.
async fn with_learner() -> World {
    let mut world = World::bootstrapped().await;
    world.join(4).await;
    world.adopt(&[1, 2, 3, 4]).await;
    world.follow(Learning(Token(4))).await;
    let reports = world.engine(1).support([Token(4)].into(), TIMEOUT).await;
    assert!(reports[&Token(4)].is_some());
    world
}

/// Polls the leader's loop once and drops it, so that Raft gets only the joint configuration. Returns `false` if there
/// was nothing to propose yet.
async fn half_a_step(world: &World, before: u64) -> bool {
    let leader = world.engine(world.leader);
    match leader.follow_members(TIMEOUT).now_or_never() {
        Some(step) => {
            assert_eq!(step, Ok(Waiting(Token(4))));
            false
        }
        None => {
            eventually("the joint set is on the leader's disk", || {
                leader.status().position.index > before
            })
            .await;
            true
        }
    }
}

#[test]
fn next_leader_finishes_an_interrupted_promotion() {
    in_virtual_time(async {
        let mut world = with_learner().await;
        eventually("the leader's own disk has what is committed", || {
            let status = world.engine(1).status();
            status.position.index >= status.committed
        })
        .await;
        // The leader proposes the joint configuration, and dies before it proposes the final one.
        let before = world.engine(1).status().position.index;
        let deadline = Instant::now() + TIMEOUT;
        while !half_a_step(&world, before).await {
            assert!(Instant::now() < deadline, "never proposed");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        for token in [2, 3, 4] {
            eventually(&format!("node {token} holds the joint set"), || {
                world.engine(token).status().position.index > before
            })
            .await;
        }
        world.stop(1).await;
        world.nodes[&4].fence.update(|s| s.mute = Mute::Unmuted); // half of the joint set needs its vote
        world.elect(2).await;
        assert_ne!(world.voters(2), [1, 2, 3, 4]);
        let steps = world.follow(Promoted(Token(4))).await;
        assert!(!steps.contains(&Learning(Token(4))), "{steps:?}");
        assert_eq!(world.voters(2), [1, 2, 3, 4]);
        assert_eq!(world.step().await, Steady);
        world.count(3).await;
        world.agree(3).await;
        world.end().await;
    });
}

#[test]
fn next_leader_restarts_an_unreplicated_promotion() {
    in_virtual_time(async {
        let mut world = with_learner().await;
        for token in [2, 3, 4] {
            holds_the_log(&world, token).await;
        }
        let before = world.engine(1).status().position.index;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            world.links.cut.lock().unwrap().insert(1);
            if half_a_step(&world, before).await {
                break; // the joint set is on its disk alone
            }
            // The new member's last response was too old when the link was cut. Try again.
            assert!(Instant::now() < deadline, "never proposed");
            world.links.cut.lock().unwrap().clear();
            eventually("the leader is heard again", || {
                let age = world.engine(1).status().quorum_ack_age_ms;
                age.is_some_and(|age| age < 100)
            })
            .await;
        }
        world.elect(2).await;
        world.follow(Promoted(Token(4))).await;
        world.links.cut.lock().unwrap().clear();
        world.count(3).await;
        world.agree(3).await;
        has_voters(&world, 1, &[1, 2, 3, 4]).await;
        assert_eq!(world.engine(1).status().fault, None);
        world.end().await;
    });
}

#[test]
fn an_unlisted_member_is_removed_and_leaves_the_quorum() {
    in_virtual_time(async {
        let mut world = four().await;
        world.count(3).await;
        world.join(5).await;
        world.adopt(&[1, 2, 3, 4, 5]).await;
        world.follow(Learning(Token(5))).await;
        let five = world.stop(5).await;
        drop(five);
        // The voter is dead, and the contract has removed both nodes.
        world.stop(3).await;
        world.leave(3);
        world.leave(5);
        world.adopt(&[1, 2, 4]).await;
        let steps = world.follow(Steady).await;
        assert_eq!(steps, [Removed(Token(3)), Steady]);
        assert_eq!(world.voters(1), [1, 2, 4]);
        assert!(world.engine(1).status().learners.is_empty());
        // The quorum is now two of three, so one more node may stop.
        world.stop(4).await;
        world.count(3).await;
        world.agree(6).await;
        world.end().await;
    });
}

/// In joint consensus the remaining voter still needs the departing ones, and all of them must know that.
#[test]
fn a_departing_voter_is_needed_until_joint_consensus_ends() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.leave(2);
        world.leave(3);
        world.adopt(&[1]).await;
        assert!(half_a_step(&world, world.engine(1).status().applied).await);
        let is_needed =
            |world: &World, token| world.engine(token).status().needed.contains(&Token(token));
        for token in [2, 3] {
            has_voters(&world, token, &[1]).await;
            assert!(is_needed(&world, token));
        }
        let dir = world.stop(1).await;
        world.restart(1, dir).await;
        world.nodes[&1].fence.update(|s| s.mute = Mute::ColdStart);
        world.elect(1).await;
        assert_eq!(world.engine(1).status().replicas(), [1, 2, 3].map(Token));
        world.follow(Removed(Token(2))).await;
        for token in [2, 3] {
            eventually("it may go", || !is_needed(&world, token)).await;
            world.stop(token).await;
        }
        world.follow(Steady).await;
        assert_eq!(world.engine(1).status().replicas(), [Token(1)]);
        world.count(1).await;
        world.end().await;
    });
}

#[test]
fn the_leader_never_removes_itself() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.adopt(&[2, 3]).await;
        assert_eq!(world.step().await, Steady);
        assert_eq!(world.voters(1), [1, 2, 3]);
        world.count(1).await;
        holds_the_log(&world, 2).await;
        world.elect(2).await;
        assert_eq!(world.follow(Steady).await, [Removed(Token(1)), Steady]);
        assert_eq!(world.voters(2), [2, 3]);
        world.count(1).await;
        world.end().await;
    });
}

#[test]
fn a_learner_that_died_is_not_promoted_and_one_that_came_back_is() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(Learning(Token(4))).await;
        holds_the_log(&world, 4).await;
        let dir = world.stop(4).await;
        tokio::time::sleep(BEYOND_THE_LEASE).await;
        world.count(5).await; // it lacks little, but it does not answer
        for _ in 0..20 {
            assert_eq!(world.step().await, Waiting(Token(4)));
        }
        world.restart(4, dir).await;
        world.follow(Promoted(Token(4))).await;
        world.agree(5).await;
        world.end().await;
    });
}

#[test]
fn learners_and_voters_that_lost_their_disk_are_repaired_after_readmission() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.grow(300).await;
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(Learning(Token(4))).await;
        holds_the_log(&world, 4).await;
        world.stop(4).await;
        world.restart(4, TempDir::new().unwrap()).await;
        world.count(2).await;
        world.follow(Promoted(Token(4))).await;
        world.agree(302).await;
        // The same for a voter.
        world.stop(4).await;
        world.restart(4, TempDir::new().unwrap()).await;
        world.count(2).await;
        world.agree(304).await;
        has_voters(&world, 4, &[1, 2, 3, 4]).await;
        assert_eq!(world.engine(1).status().fault, None);
        world.end().await;
    });
}

#[test]
fn a_voter_set_waits_for_a_chain_that_shows_its_members() {
    in_virtual_time(async {
        let mut world = World::new().await;
        world.name(1);
        for token in [2, 3] {
            // Their RPC endpoints lag, so they see only the leader as a member.
            let fence = &world.nodes[&token].fence;
            fence.update(|s| s.incarnations.retain(|t, _| *t == Token(1)));
        }
        let behind = world.nodes[&2].fence.behind();
        let members = [Token(1), Token(2), Token(3)];
        world.engine(1).bootstrap(&members).await.unwrap();
        world.win().await;
        tokio::time::timeout(TIMEOUT, behind.notified())
            .await
            .expect("node 2 is told to look at the chain");
        eventually("both refuse the set", || {
            [2, 3]
                .iter()
                .all(|t| world.refused(*t, "unconfirmed_voters") > 0)
        })
        .await;
        assert!(!world.engine(2).status().bootstrapped && !world.engine(3).status().bootstrapped);
        let fence = &world.nodes[&2].fence;
        fence.update(|s| {
            let seen = members.iter().map(|t| (*t, synod_wire::Incarnation(1)));
            s.incarnations.extend(seen);
        });
        // One follower with a current view makes a quorum.
        eventually("node 2 holds the log and it is committed", || {
            world.engine(1).status().committed > 0 && world.engine(2).status().bootstrapped
        })
        .await;
        assert!(!world.engine(3).status().bootstrapped);
        world.announce();
        eventually("node 3 follows", || world.engine(3).status().bootstrapped).await;
        world.end().await;
    });
}

#[test]
fn only_a_leader_whose_term_has_started_changes_the_voters() {
    in_virtual_time(async {
        let mut world = four().await;
        let not_leading = Err(LogError::NotLeading);
        let deadline = Duration::from_millis(200);
        assert_eq!(world.engine(2).follow_members(deadline).await, not_leading);
        world.join(5).await;
        world.adopt(&[1, 2, 3, 4, 5]).await;
        holds_the_log(&world, 2).await;
        world.name(2);
        assert_eq!(world.engine(1).follow_members(deadline).await, not_leading);
        world.win().await;
        assert_eq!(
            world.step().await,
            Waiting(Token(2)),
            "its TermStart is not applied: a newer roster may be on its way"
        );
        assert_eq!(world.term_start().await, Outcome::TermStarted(true));
        assert_eq!(world.step().await, Learning(Token(5)));
        assert_eq!(
            world
                .engine(2)
                .read_local(|s| s.log.term.as_ref().map(|t| t.term)),
            Some(Term(2))
        );
        world.end().await;
    });
}
