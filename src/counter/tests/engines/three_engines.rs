//! A cluster of three: bootstrap, writes, crashes, restarts, and nodes that disagree with the contract.

use crate::virtual_time::in_virtual_time;
use crate::world::*;
use std::time::Duration;
use synod_counter::AlarmKind;
use synod_log::{Difference, LogError, Mute, Outcome, ProposeError, Role};
use synod_wire::{Term, Token};
use tokio::time::Instant;

#[test]
fn three_nodes_bootstrap_and_agree_on_a_hundred_increments() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        world.count(100).await;
        world.agree(100).await;
        let (log, state) = state_of(world.engine(2));
        assert_eq!(state.operations.len(), 100);
        assert!(
            state
                .operations
                .iter()
                .zip(1..)
                .all(|(o, value)| o.new_value == value)
        );
        assert!(state.alarms.is_empty());
        let read = world.engine(1).read_barrier(None, TIMEOUT).await.unwrap();
        assert_eq!(read, log.applied_index);
        let read = world.engine(2).read_barrier(None, TIMEOUT).await.unwrap();
        assert_eq!(read, log.applied_index, "a member asks the leader");
        assert!(matches!(
            world.propose(2, up(2)).await,
            Err(ProposeError::NotLeader { .. })
        ));
        // The followers may commit an entry before the leader's own disk has synced it.
        eventually("the leader's disk has all of it", || {
            world.engine(1).status().position.index == log.applied_index
        })
        .await;
        let status = world.engine(1).status();
        assert_eq!(status.applied, log.applied_index);
        assert!(status.bootstrapped && status.quorum_ack_age_ms.is_some_and(|age| age < 1_000));
        let members = [Token(1), Token(2), Token(3)];
        assert!(matches!(
            world.engine(1).bootstrap(&members).await,
            Err(LogError::AlreadyBootstrapped(_))
        ));
        world.end().await;
    });
}

#[test]
fn a_crashed_leader_replays_its_log_and_returns_as_a_follower() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.count(50).await;
        world.agree(50).await; // A node with a shorter log cannot win.
        let dir = world.stop(1).await;
        world.elect(3).await;
        world.count(50).await;
        world.agree(100).await;
        // It restarts with its own committed vote on disk.
        world.restart(1, dir).await;
        assert_ne!(world.engine(1).status().role, Role::Leader);
        assert!(
            world.engine(1).read_local(|s| s.value >= 40),
            "rebuilt from its own disk before anybody spoke to it"
        );
        world.agree(100).await;
        assert_eq!(world.engine(1).status().role, Role::Follower);
        world.end().await;
    });
}

#[test]
fn a_leader_that_restarts_at_once_leads_again_only_by_a_new_term() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.count(5).await;
        let dir = world.stop(1).await;
        world.restart(1, dir).await;
        let quiet = Instant::now() + Duration::from_millis(900); // Three leases, enough for an election.
        while Instant::now() < quiet {
            assert_ne!(world.engine(1).status().role, Role::Leader);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        world.nodes[&1].fence.update(|s| s.mute = Mute::Unmuted);
        world.elect(1).await;
        world.count(5).await;
        world.agree(10).await;
        world.end().await;
    });
}

#[test]
fn a_recovering_node_accepts_appends_and_does_not_vote() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        let dir = world.stop(2).await;
        world.count(10).await;
        world.restart(2, dir).await;
        world.agree(10).await; // it takes appends
        world.stop(1).await;
        world.name(3);
        let refused = || {
            world.nodes[&2]
                .fence
                .refusals()
                .get("muted")
                .copied()
                .unwrap_or(0)
        };
        let deadline = Instant::now() + TIMEOUT;
        while refused() < 5 {
            assert!(Instant::now() < deadline);
            world.engine(3).campaign().await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_ne!(world.engine(3).status().role, Role::Leader);
        world.nodes[&2].fence.update(|s| s.mute = Mute::ColdStart);
        world.win().await;
        assert_eq!(world.term_start().await, Outcome::TermStarted(true));
        world.agree(10).await;
        world.end().await;
    });
}

#[test]
fn requests_from_an_unelected_node_are_refused_and_counted() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        world.count(3).await;
        world.agree(3).await;
        let raft_term = world.engine(2).status().raft_term;
        // Node 3 believes, or pretends, that it is elected.
        world.nodes[&3].fence.update(|s| s.leader = Some(Token(3)));
        world.engine(3).claim(Some((Term(1), 1)));
        let refused = |token| {
            world.nodes[&token]
                .fence
                .refusals()
                .get("not_elected")
                .copied()
                .unwrap_or(0)
        };
        let deadline = Instant::now() + TIMEOUT;
        while refused(1) < 3 || refused(2) < 3 {
            assert!(Instant::now() < deadline, "{} {}", refused(1), refused(2));
            world.engine(3).campaign().await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(world.engine(2).status().raft_term, raft_term);
        world.count(3).await;
        assert_eq!(world.engine(1).read_local(|s| s.value), 6);
        // Unless its own fence names it as leader, it does not even campaign.
        world.nodes[&3].fence.update(|s| s.leader = Some(Token(1)));
        assert_eq!(world.engine(3).campaign().await, Err(LogError::NotLeading));
        world.end().await;
    });
}

#[test]
fn a_deposed_leader_that_cannot_see_the_chain_loses_its_lease() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.count(3).await;
        world.agree(3).await; // with a shorter log nobody wins
        let behind = world.nodes[&1].fence.behind();
        // Nodes 2 and 3 know that node 3 leads term 2. Node 1 cannot see the chain.
        world.term = 2;
        for token in [2, 3] {
            world.nodes[&token]
                .fence
                .update(|s| (s.term, s.leader, s.block) = (Term(2), Some(Token(3)), 2));
        }
        world.engine(3).claim(Some((Term(2), 2)));
        tokio::time::timeout(TIMEOUT, behind.notified())
            .await
            .expect("n1 is told that a later term began");
        eventually("the lease of n1 ran out", || {
            world
                .engine(1)
                .status()
                .quorum_ack_age_ms
                .is_none_or(|age| age > 500)
        })
        .await;
        assert!(world.nodes[&2].fence.refusals().contains_key("deposed"));
        let late = world
            .engine(1)
            .propose(up(1), Duration::from_millis(300))
            .await;
        assert!(
            matches!(
                late,
                Err(ProposeError::Unavailable { .. } | ProposeError::Unknown { .. })
            ),
            "{late:?}"
        );
        world.leader = 3;
        world.win().await;
        assert_eq!(world.term_start().await, Outcome::TermStarted(true));
        world.count(3).await;
        assert_eq!(world.engine(3).read_local(|s| s.value), 6);
        world.announce(); // Node 1 learns of the new term.
        world.agree(6).await;
        world.end().await;
    });
}

#[test]
fn an_older_disk_is_repaired_after_readmission() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.count(40).await;
        world.agree(40).await;
        let dir = world.stop(2).await;
        let older = copy(dir.path());
        world.start(2, dir, Mute::Unmuted).await;
        world.count(20).await;
        world.agree(60).await;
        world.stop(2).await;
        world.restart(2, older).await;
        world.count(5).await;
        world.agree(65).await;
        assert_eq!(world.engine(1).status().fault, None);
        world.end().await;
    });
}

#[test]
fn a_membership_commits_only_once_a_follower_sees_it_on_the_chain() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        world.agree(0).await; // Or the true membership is refused with the false one.
        let (body, lie) = member_list(66);
        let refused = world.engine(1).propose(body, Duration::from_secs(1)).await;
        assert!(
            matches!(refused, Err(ProposeError::Unknown { .. })),
            "{refused:?}"
        );
        assert!(world.nodes[&2].fence.refusals().contains_key("unconfirmed"));
        for node in world.nodes.values() {
            assert_eq!(
                node.engine
                    .read_local(|s| s.log.members.as_ref().map(|m| m.member_list_hash)),
                Some(member_list(1).1)
            );
        }
        world.nodes[&2]
            .fence
            .update(|s| s.member_lists.see(lie, synod_wire::Hash::ZERO, 0)); // one honest view makes a quorum
        eventually("the roster is in force", || {
            world
                .engine(1)
                .read_local(|s| s.log.members.as_ref().map(|m| m.member_list_hash) == Some(lie))
        })
        .await;
        world.end().await;
    });
}

#[test]
fn a_second_term_start_of_a_term_is_a_no_op_on_every_node() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        assert_eq!(
            world.propose(1, start_of(1, 2)).await.unwrap().outcome,
            Outcome::TermStarted(false)
        );
        world.count(1).await;
        world.agree(1).await;
        for node in world.nodes.values() {
            assert_eq!(
                node.engine
                    .read_local(|s| s.log.term.as_ref().map(|t| t.leader)),
                Some(Token(1))
            );
            assert_eq!(
                node.engine.read_local(|s| s.alarms.back().map(|a| a.kind)),
                Some(AlarmKind::SecondLeader)
            );
        }
        world.end().await;
    });
}

/// Its disk, memory or program is faulty, so nothing that it sends can be trusted.
#[test]
fn a_node_whose_root_differs_from_the_majority_stops() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.count(3).await;
        world.agree(3).await;
        let engine = world.engine(1);
        let (index, root) = engine.root();
        let other = synod_wire::Hash([9; 32]);
        assert_eq!(engine.compare(Token(2), index, root), None);
        let named = engine.compare(Token(3), index, other);
        assert_eq!(named, Some(Difference::Theirs(Token(3), index)));
        assert_eq!(engine.status().role, Role::Leader, "one against two");
        let wrong = engine.compare(Token(2), index, other);
        assert_eq!(wrong, Some(Difference::Ours(index)));
        let status = engine.status();
        assert_eq!(status.role, Role::Stopped);
        assert!(status.fault.is_some_and(|why| why.contains("log differs")));
        let refused = world.propose(1, up(1)).await;
        assert!(
            matches!(refused, Err(ProposeError::NotLeader { .. })),
            "{refused:?}"
        );
        world.elect(3).await;
        world.count(3).await;
        eventually("the others go on", || {
            world.engine(2).read_local(|s| s.value) == 6
        })
        .await;
        assert_eq!(world.engine(1).read_local(|s| s.value), 3);
        world.end().await;
    });
}

#[test]
fn a_partitioned_leader_never_acknowledges_a_write() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.count(3).await;
        world.agree(3).await; // with a shorter log nobody wins
        world.links.cut.lock().unwrap().insert(1);
        let lost = world
            .engine(1)
            .propose(up(1), Duration::from_millis(700))
            .await;
        assert!(
            matches!(
                lost,
                Err(ProposeError::Unknown { .. } | ProposeError::Unavailable { .. })
            ),
            "{lost:?}"
        );
        assert!(matches!(
            world
                .engine(1)
                .read_barrier(None, Duration::from_millis(300))
                .await,
            Err(ProposeError::Unavailable { .. })
        ));
        world.elect(2).await;
        world.count(3).await;
        world.links.cut.lock().unwrap().clear();
        world.agree(6).await; // what the old leader wrote alone is gone, on its own disk too
        world.end().await;
    });
}

#[test]
fn entries_that_take_longer_than_a_heartbeat_still_reach_a_follower() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        let dir = world.stop(3).await;
        world.grow(100).await;
        // A heartbeat arrives well within its 37 ms, but the missed entries do not.
        let narrow = (3, Duration::from_micros(50));
        world.links.narrow.lock().unwrap().extend([narrow]);
        world.restart(3, dir).await;
        world.agree(100).await;
        world.end().await;
    });
}
