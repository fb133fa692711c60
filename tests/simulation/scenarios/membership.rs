//! Members join, leave and are removed. A removed member votes until the log has removed it, so the rest keep a quorum.

use super::passes;
use crate::client::Client;
use crate::scheduler::{now_ms, sleep_ms};
use crate::workload::{every, operation};
use crate::world::{Config, World};
use synod_election::{Ended, RollbackTolerance, Stall};
use synod_replica::Warning;
use synod_wire::Token;

fn founders(nodes: u64) -> Config {
    Config {
        nodes,
        ..Config::deployed()
    }
}

/// With the default tolerance, a single restarted member would wait for its owner.
fn trusting_disks() -> Config {
    Config {
        tolerance: RollbackTolerance::Disks(0),
        ..founders(3)
    }
}

/// A follower, and the two other nodes.
fn follower_and_rest(world: &World) -> (Token, [Token; 2]) {
    let [leader, follower, other] = world.by_role().try_into().unwrap();
    (follower, [leader, other])
}

#[test]
#[ignore = ".ci/search"]
fn the_third_node_keeps_committing_after_two_are_removed_at_once() {
    for stays in [0, 1] {
        passes(founders(3), async move |world| {
            let mut removed = world.by_role();
            removed.remove(stays);
            let replicas = Vec::from_iter(removed.iter().filter_map(|it| world.replica(*it)));
            world.remove(&removed).await;
            for replica in replicas {
                let ended = world.until_ended(&replica).await;
                assert!(matches!(ended, Some(Ended::Fenced(_))), "{ended:?}");
            }
            world.verify().await;
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_that_is_unaware_of_its_removal_does_not_block_a_successor() {
    passes(founders(3), async |world| {
        let (stays, removed) = follower_and_rest(world);
        world.replica(removed[0]).unwrap().set_blind(true);
        every(500, move || async move {
            Client::at(removed[0]).put("key", 8, 0).await
        });
        world.remove(&removed).await;
        let successor = world.replica(stays).unwrap();
        let leads = async || successor.leads();
        world.until("the last member leads", leads).await;
        world.verify().await;
    });
}

#[test]
fn one_of_two_leaves_and_the_other_keeps_committing() {
    for leaves in [0, 1] {
        passes(founders(2), async move |world| {
            let replica = world.replica(world.by_role()[leaves]).unwrap();
            // A removed node that is not leaving would end as fenced.
            assert_eq!(world.leave(replica.peer.token).await, Some(Ended::Stopped));
            world.verify().await;
            let is_deposed = |it: &Warning| matches!(it, Warning::Deposed { .. });
            assert!(!replica.machine.state().warnings.iter().any(is_deposed));
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_follower_confirms_a_membership_that_it_missed_at_its_block() {
    passes(founders(2), async |world| {
        let follower = world.process(world.by_role()[1]);
        tokio::join!(follower.pause(5_800), async {
            world.join();
            sleep_ms(3_000).await;
            world.join();
        });
        world.until_members_vote().await;
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn fast_elections_resume_after_a_new_voter_and_after_a_removed_leader() {
    passes(Config::shipped(), async |world| {
        every(1_000, operation);
        world.until_window_opens().await;
        world.join();
        world.until_members_vote().await;
        world.until_window_opens().await;
        let removed = world.replica(world.leader()).unwrap();
        world.remove(&[removed.peer.token]).await;
        world.until_ended(&removed).await;
        world.until_members_vote().await;
        world.until_window_opens().await;
        world.chain.is_unreachable.set(true);
        world.power_off(world.leader());
        let began = now_ms();
        world.until_ready().await;
        assert!(now_ms() - began < 15_000);
    });
}

#[test]
#[ignore = ".ci/search"]
fn new_members_catch_up_from_a_snapshot_and_count_for_the_quorum() {
    let config = Config {
        snapshot_after_bytes: 1 << 10,
        ..founders(3)
    };
    passes(config, async |world| {
        let [leader, follower, _] = world.by_role().try_into().unwrap();
        world.compact_logs().await;
        world.join();
        world.join();
        world.until_members_vote().await;
        world.until_ready().await;
        world.power_off(leader);
        world.power_off(follower);
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn no_election_is_paid_for_without_a_raft_quorum() {
    passes(founders(4), async |world| {
        let [leader, dead, first, second] = world.by_role().try_into().unwrap();
        let (term, disk) = (world.chain.view().term, world.power_off(leader));
        world.power_off(dead);
        // Two of the contract's three voters could elect, but Raft still has four.
        world.remove(&[dead]).await;
        sleep_ms(15_000).await;
        for node in [first, second] {
            let stall = world.replica(node).unwrap().status().stall;
            let Some(Stall::NoLogQuorum { absent, .. }) = stall else {
                panic!("{stall:?}");
            };
            assert!(absent.contains(&leader) && absent.contains(&dead));
        }
        assert_eq!(world.chain.view().term, term);
        world.start(leader, disk);
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn the_last_member_gets_the_writes_that_only_removed_nodes_have() {
    for starts_first in [true, false] {
        passes(trusting_disks(), async move |world| {
            let (stays, removed) = follower_and_rest(world);
            let disk = world.power_off(stays);
            world.write_through(removed[0]).await;
            if starts_first {
                world.network.isolate(&[stays]);
                world.start(stays, disk);
                let is_registered = async || world.replica(stays).is_some();
                world.until("the node has registered", is_registered).await;
                world.remove(&removed).await;
                world.network.heal();
            } else {
                world.remove(&removed).await;
                world.start(stays, disk);
            }
            world.verify().await;
        });
    }
}

/// The boot takes longer than removed nodes would wait for a leader that does without them.
#[test]
#[ignore = ".ci/search"]
fn removed_nodes_wait_for_the_last_members_slow_boot() {
    passes(trusting_disks(), async |world| {
        let (stays, removed) = follower_and_rest(world);
        world.network.isolate(&[stays]);
        world.remove(&removed).await;
        sleep_ms(8_000).await;
        let disk = world.power_off(stays);
        world.network.heal();
        sleep_ms(11 * world.config.timing.fail_ms).await;
        world.start(stays, disk);
        world.verify().await;
    });
}
