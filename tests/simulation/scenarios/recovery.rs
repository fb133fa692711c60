//! Disks are lost or rolled back. One such disk needs no owner. With more, no leader is elected until owners consent.

use super::passes;
use crate::client::Client;
use crate::contract::Contract;
use crate::faults::power_cycle;
use crate::replica::Input;
use crate::scheduler::sleep_ms;
use crate::world::{Config, World};
use std::sync::Arc;
use synod_election::{Loss, Notice, RollbackTolerance, Stall};
use synod_wire::Token;

/// Longer than a cold start takes.
const STALL_MS: u64 = 20_000;

fn compacting() -> Config {
    Config {
        snapshot_after_bytes: 1 << 10,
        // With the default, a cold start would wait for the third node.
        tolerance: RollbackTolerance::Disks(0),
        ..Config::deployed()
    }
}

pub fn has_noticed(world: &World, node: Token, is_it: impl Fn(&Notice) -> bool) -> bool {
    let replica = world.replica(node).unwrap();
    replica.machine.state().notices.iter().any(is_it)
}

/// The cold starts and the recoveries in a node's log.
pub fn restarts(world: &World, node: Token) -> (u64, u64) {
    let log = &world.replica(node).unwrap().store;
    log.with_state(|state| (state.log.cold_starts, state.log.recoveries))
}

/// Checks that nothing commits by itself. Then these nodes' owners run `synod recover` until a write commits.
pub async fn needs_owners(world: &World, nodes: &[Token]) {
    sleep_ms(STALL_MS).await;
    for node in nodes {
        assert!(!world.has_caught_up(*node));
        assert!(Client::at(*node).put("key", 8, 0).await.is_err());
    }
    let commits = async || {
        for node in nodes {
            world.replica(*node).unwrap().tell(Input::Recover);
        }
        Client::at(nodes[0]).put("key", 8, 0).await.is_ok()
    };
    world.until("the cluster has recovered", commits).await;
}

/// Checks that one cold start is recorded if the chain changes while all nodes are down.
async fn records_a_cold_start(world: &World, reorganise: impl FnOnce()) {
    world.until_ready().await;
    // With equal logs, the same node wins again.
    sleep_ms(2_000).await;
    let (cold_starts, _) = restarts(world, world.leader());
    let disks = Vec::from_iter(world.tokens().iter().map(|it| (*it, world.power_off(*it))));
    reorganise();
    for (token, disk) in disks {
        world.start(token, disk);
    }
    world.verify().await;
    assert_eq!(restarts(world, world.leader()), (cold_starts + 1, 0));
}

#[test]
#[ignore = ".ci/search"]
fn a_cold_start_is_recorded_although_the_chain_repeats_the_last_election() {
    passes(Config::deployed(), async |world| {
        power_cycle(world, &world.tokens(), 0).await;
        records_a_cold_start(world, || world.chain.reorganise()).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_cold_start_is_recorded_although_the_chain_repeats_the_winners_incarnation() {
    passes(Config::deployed(), async |world| {
        let before = world.chain.view();
        power_cycle(world, &world.tokens(), 0).await;
        records_a_cold_start(world, || world.chain.reorganise_to(before)).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_cold_start_is_recorded_although_the_chain_has_lost_the_first_election() {
    for (keeps_registrations, cycles) in [(true, 0), (false, 0), (true, 2)] {
        passes(Config::deployed(), async move |world| {
            for _ in 0..cycles {
                power_cycle(world, &world.tokens(), 0).await;
                world.until_ready().await;
            }
            let before = match keeps_registrations {
                true => world.chain.last_view_before_any_election(),
                false => Contract::new(world.chain.view().founders).view,
            };
            records_a_cold_start(world, || world.chain.reorganise_to(before)).await;
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_stays_on_a_chain_whose_contracts_see_higher_block_numbers() {
    passes(Config::deployed(), async |world| {
        world.chain.mine_now().parent_blocks_ahead = 1_000_000;
        records_a_cold_start(world, || ()).await;
        let term = world.chain.view().term;
        sleep_ms(STALL_MS).await;
        assert_eq!(world.chain.view().term, term);
    });
}

#[test]
fn a_rolled_back_disk_is_noticed_and_catches_up_before_it_serves() {
    passes(Config::deployed(), async |world| {
        for role in [0, 1] {
            let stale = world.by_role()[role];
            let (witness, copy) = (world.by_role()[2], world.copy_disk(stale));
            world.until_ready().await;
            // The next heartbeat tells the others how long its log is.
            sleep_ms(1_500).await;
            let revision = world.history.revision();
            world.power_off(stale);
            world.start(stale, copy);
            let serves = async || world.has_caught_up(stale);
            world.until("the node serves", serves).await;
            assert!(world.keyspace(&world.replica(stale).unwrap()).revision() >= revision);
            let is_it =
                |it: &Notice| matches!(it, Notice::OlderDisk { token, .. } if *token == stale);
            let is_noticed = async || has_noticed(world, witness, is_it);
            world.until("the old disk is noticed", is_noticed).await;
        }
        world.verify().await;
        assert_eq!(restarts(world, world.leader()), (0, 0));
    });
}

#[test]
fn a_dead_members_signature_lets_a_returning_node_install_a_snapshot() {
    passes(compacting(), async |world| {
        let [leader, away, dead] = world.by_role().try_into().unwrap();
        let (disk, log) = (world.power_off(away), &world.replica(leader).unwrap().store);
        world.compact_logs().await;
        let is_signed = async || log.checkpoint_stats().snapshot_index + 1 >= log.status().begins;
        world.until("the snapshot is signed", is_signed).await;
        world.power_off(dead);
        world.start(away, disk);
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_sole_voter_with_a_slow_disk_needs_one_election_after_a_restart() {
    for latency_ms in [50, 400] {
        let config = Config {
            nodes: 1,
            ..Config::local()
        };
        passes(config, async move |world| {
            let (node, before) = (world.leader(), world.chain.view().term);
            world.restart(node).await;
            world.process(node).disk_latency_ms.set(latency_ms);
            world.verify().await;
            // The contract counts the vacancy as a term too.
            assert_eq!(world.chain.view().term.0, before.0 + 2);
        });
    }
}

/// Its disk is complete, so nothing is given up. The consent only lets it accept the snapshot.
#[test]
#[ignore = ".ci/search"]
fn an_owners_consent_lets_a_lagging_node_install_a_snapshot_in_a_cold_start() {
    passes(compacting(), async |world| {
        let [leader, away, dead] = world.by_role().try_into().unwrap();
        let disk = world.power_off(away);
        world.compact_logs().await;
        world.power_off(dead);
        power_cycle(world, &[leader], 0).await;
        world.start(away, disk);
        needs_owners(world, &[away]).await;
        world.verify().await;
        assert!(matches!(restarts(world, away), (1.., 0)));
    });
}

#[test]
fn a_stale_disk_and_a_lagging_node_wait_for_the_node_that_has_the_writes() {
    passes(Config::deployed(), async |world| {
        let [leader, stale, lagging] = world.by_role().try_into().unwrap();
        // The lagging node is cut off before the copy, so it cannot know later that the disk is stale.
        world.network.isolate(&[lagging]);
        let (copy, term) = (world.copy_disk(stale), world.chain.view().term);
        world.write_through(leader).await;
        world.power_off(stale);
        world.network.heal();
        world.network.isolate(&[leader]);
        world.start(stale, copy);
        sleep_ms(STALL_MS).await;
        for node in [stale, lagging] {
            let stall = world.replica(node).unwrap().status().stall;
            let waits =
                matches!(&stall, Some(Stall::ColdStart { absent, .. }) if *absent == [leader]);
            assert!(waits, "{stall:?}");
        }
        assert_eq!(world.chain.view().term, term);
        world.network.heal();
        world.verify().await;
        assert_eq!(restarts(world, leader).1, 0);
    });
}

#[test]
#[ignore = ".ci/search"]
fn an_owners_recovery_installs_a_snapshot_from_the_last_remaining_disk() {
    passes(compacting(), async |world| {
        let [leader, first, second] = world.by_role().try_into().unwrap();
        world.compact_logs().await;
        for node in [first, second] {
            world.power_off(node);
            world.start(node, Arc::default());
        }
        power_cycle(world, &[leader], 0).await;
        needs_owners(world, &[first]).await;
        world.verify().await;
        assert!(has_noticed(world, first, |it| *it == Notice::Lost(Loss::NoLog)));
        assert_eq!(restarts(world, second).1, 1);
        // The disks count as complete again.
        power_cycle(world, &world.tokens(), 0).await;
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn disks_from_before_the_term_mark_need_a_majority_of_owners() {
    passes(Config::deployed(), async |world| {
        let nodes = world.tokens();
        let copies = Vec::from_iter(nodes.iter().map(|it| world.copy_disk(*it)));
        // The second election records where the term before it began.
        for _ in 0..2 {
            // A candidate proposes that mark only once the heartbeats show that the voters have it.
            sleep_ms(1_500).await;
            world.restart(world.leader()).await;
            world.until_ready().await;
        }
        for (node, copy) in nodes.iter().zip(copies) {
            world.power_off(*node);
            world.start(*node, copy);
        }
        world.history.accepts_loss.set(true);
        needs_owners(world, &nodes[..2]).await;
        world.until_ready().await;
        let is_short = |it: &Notice| matches!(it, Notice::Lost(Loss::Short { .. }));
        assert!(has_noticed(world, nodes[0], is_short));
        assert_eq!(restarts(world, nodes[0]).1, 1);
    });
}
