//! A node's files are damaged. Here no peer supplies the bytes, or the node has lost their hash.

mod cold_start;
mod in_place;

use super::passes;
use super::recovery::{needs_owners, restarts};
use crate::client::Client;
use crate::damage::Damage::{Cut, Delete, Flip};
use crate::damage::EntryDamage;
use crate::damage::LogFile::{Checksums, Leaves, Manifest, NewestSegment, Segment, Snapshot};
use crate::faults::power_cycle;
use crate::scheduler::{now_ms, sleep_ms, spawn};
use crate::world::{Config, World};
use synod_election::RepairStep;
use synod_wire::{Incarnation, Token};

const KEPT_MANIFEST: &str = "damaged.1.log.redb";

fn compacting(config: Config) -> Config {
    Config {
        snapshot_after_bytes: 4 << 10,
        ..config
    }
}

async fn write(world: &World, count: usize) {
    let client = Client::at(world.leader());
    for _ in 0..count {
        drop(client.put("key", 200, 0).await);
    }
}

fn incarnation(world: &World, node: Token) -> Incarnation {
    world.chain.view().member(node).unwrap().incarnation
}

fn set_nearly_full(world: &World, node: Token, is_full: bool) {
    world.disk(node).marks.lock().unwrap().is_nearly_full = is_full;
}

async fn until_step(world: &World, node: Token, step: RepairStep) {
    let replica = world.replica(node).unwrap();
    replica.store.scrub();
    let has_reached = async || replica.status().repair == Some(step);
    world.until(&format!("{step:?}"), has_reached).await;
}

fn run_older_release(world: &World) {
    world
        .network
        .older_releases
        .borrow_mut()
        .extend(world.tokens());
}

/// Stops a follower, and damages an entry that it lacks on the leader's disk. Returns the three nodes by role.
async fn damage_what_a_follower_needs(world: &World) -> [Token; 3] {
    let nodes @ [leader, away, _] = world.by_role().try_into().unwrap();
    world.shut_down(away).await;
    write(world, 30).await;
    world.replica(leader).unwrap().store.evict_tail();
    // A damaged header would be repaired without a peer.
    let (disk, entries) = (world.disk(leader), world.disk(leader).entries());
    disk.damage_entry(&entries[entries.len() - 23], EntryDamage::Body(50));
    nodes
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_that_cannot_read_an_entry_for_a_restarted_follower_hands_over_and_then_repairs_itself()
{
    passes(Config::shipped(), async |world| {
        run_older_release(world);
        let [leader, away, other] = damage_what_a_follower_needs(world).await;
        let (damaged, began) = (world.replica(leader).unwrap(), now_ms());
        world.start(away, world.copy_disk(away));
        world.write_through(away).await;
        assert!(now_ms() - began < 10_000);
        assert!(damaged.store.damage().is_some() && world.leader() == other);
        world.until_ended(&damaged).await;
        assert!(world.has_caught_up(away));
        world.verify().await;
        assert!(world.disk(leader).has(KEPT_MANIFEST));
        assert_eq!(incarnation(world, leader), Incarnation(2));
        assert_eq!(restarts(world, away), (0, 0));
    });
}

/// A new leader searches its log for the end of each follower's, and the search meets the damage.
#[test]
#[ignore = ".ci/search"]
fn a_damaged_new_leader_commits_with_one_follower_of_either_release() {
    let cases = [(Segment(1), Cut(u64::MAX)), (NewestSegment, Cut(40))];
    for (is_older, (file, damage)) in [false, true]
        .into_iter()
        .flat_map(|it| cases.map(|case| (it, case)))
    {
        passes(Config::shipped(), async move |world| {
            let [leader, away, other] = world.by_role().try_into().unwrap();
            if is_older {
                run_older_release(world);
            }
            write(world, 160).await;
            let damaged = world.replica(other).unwrap();
            world.shut_down(away).await;
            sleep_ms(1_500).await;
            damaged.store.evict_tail();
            assert!(world.damage(other, file, damage));
            world.replica(leader).unwrap().move_leader(other);
            world
                .until("the hand-over", async || {
                    damaged.store.status().role == synod_log::Role::Leader
                })
                .await;
            let began = now_ms();
            world.write_through(other).await;
            assert!(is_older || now_ms() - began < 2_000, "{damage:?}");
            world.start(away, world.copy_disk(away));
            world.until_repaired(other).await;
            world.verify().await;
            assert_eq!(restarts(world, leader), (0, 0));
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_damaged_leader_that_is_an_entry_ahead_needs_no_owner() {
    passes(Config::shipped(), async |world| {
        let [leader, away, other] = damage_what_a_follower_needs(world).await;
        world.network.isolate(&[other]);
        spawn(async move { drop(Client::at(leader).put("ahead", 8, 0).await) });
        world.start(away, world.copy_disk(away));
        let log = |node| world.replica(node).unwrap().store.clone();
        let has_noticed = async || log(leader).damage().is_some();
        world
            .until("the leader finds the damage", has_noticed)
            .await;
        assert!(log(leader).status().position > log(other).status().position);
        world.network.heal();
        world.until_repaired(leader).await;
        world.verify().await;
        assert_eq!(restarts(world, away).1, 0);
    });
}

/// The damage spares the acknowledged writes that only this disk has.
#[test]
#[ignore = ".ci/search"]
fn a_repaired_log_votes_only_in_an_owners_recovery_which_uses_what_is_readable() {
    passes(Config::deployed(), async |world| {
        let [leader, emptied, lagging] = world.by_role().try_into().unwrap();
        let behind = world.power_off(lagging);
        write(world, 10).await;
        world.power_off(emptied);
        assert!(world.damage(leader, Manifest, Delete));
        power_cycle(world, &[leader], 0).await;
        world.start(emptied, Default::default());
        world.start(lagging, behind);
        needs_owners(world, &[leader, lagging]).await;
        world.verify().await;
        assert_eq!(restarts(world, leader).1, 1);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_follower_repairs_each_kind_of_damage_that_its_start_or_its_scrub_finds() {
    let cases = [
        (NewestSegment, Delete),
        (NewestSegment, Flip(99)),
        (NewestSegment, Cut(40)),
        (Manifest, Flip(0)),
        (Manifest, Delete),
        (Snapshot, Flip(50)),
        (Snapshot, Delete),
    ];
    for (is_running, (file, damage)) in [false, true]
        .into_iter()
        .flat_map(|it| cases.map(|case| (it, case)))
    {
        passes(compacting(Config::shipped()), async move |world| {
            let [_, node, _] = world.by_role().try_into().unwrap();
            world.compact_logs().await;
            sleep_ms(1_500).await;
            if is_running {
                assert!(world.damage(node, file, damage));
            } else {
                let disk = world.power_off(node);
                assert!(disk.damage(file, damage));
                world.start(node, disk);
            }
            world.until_repaired(node).await;
            world.verify().await;
            let log = &world.replica(node).unwrap().store;
            // A start cannot do without its manifest or the end of its log.
            let is_lost =
                !is_running && !matches!((file, damage), (NewestSegment, Flip(_)) | (Snapshot, _));
            assert_eq!(
                (
                    log.repaired_damage().is_some(),
                    log.repaired_in_place().is_some()
                ),
                (is_lost, !is_lost),
                "{file:?} {damage:?} {is_running}"
            );
            assert_eq!(incarnation(world, node).0, 2 - u64::from(is_running));
            world.restart(node).await;
            world.verify().await;
            let log = &world.replica(node).unwrap().store;
            assert_eq!(
                (log.repaired_damage(), log.repaired_in_place()),
                (None, None)
            );
            assert_eq!(restarts(world, node), (0, 0));
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_with_a_damaged_snapshot_fetches_it_to_refill_an_empty_node() {
    passes(compacting(Config::shipped()), async |world| {
        let [leader, emptied, _] = world.by_role().try_into().unwrap();
        world.compact_logs().await;
        sleep_ms(1_500).await;
        assert!(world.damage(leader, Snapshot, Flip(50)));
        world.power_off(emptied);
        world.start(emptied, Default::default());
        world.verify().await;
        assert!(
            world
                .replica(leader)
                .unwrap()
                .store
                .repaired_in_place()
                .is_some()
        );
        assert_eq!(incarnation(world, leader), Incarnation(1));
    });
}

#[test]
#[ignore = ".ci/search"]
fn the_scrub_runs_unasked_and_fetches_bad_leaves_without_a_restart() {
    passes(compacting(Config::deployed()), async |world| {
        let node = world.by_role()[1];
        world.compact_logs().await;
        let first_byte = || {
            let (mut byte, file) = ([0], world.disk(node).file("leaves"));
            synod_log::storage::folder::Page::get(&file, 0, &mut byte).unwrap();
            byte
        };
        let intact = first_byte();
        assert!(world.damage(node, Leaves, Flip(0)));
        let is_restored = async || first_byte() == intact;
        world.until("the leaves are restored", is_restored).await;
        assert_eq!(incarnation(world, node), Incarnation(1));
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_damaged_node_keeps_voting_until_the_others_have_a_quorum_and_it_can_register() {
    // A hand-over that waits long for its block makes the node save its state, and then purge the damage.
    let config = Config {
        block_ms: 250,
        ..Config::shipped()
    };
    passes(config, async |world| {
        run_older_release(world);
        let [damaged, away, other] = damage_what_a_follower_needs(world).await;
        let replica = world.replica(damaged).unwrap();
        until_step(world, damaged, RepairStep::HandingOver).await;
        sleep_ms(15_000).await;
        assert_eq!(replica.status().repair, Some(RepairStep::WaitingForPeers));
        assert_eq!(world.leader(), other);
        world.write_through(damaged).await;
        replica.machine.state().lacks_gas_to_restart = true;
        world.start(away, world.copy_disk(away));
        until_step(world, damaged, RepairStep::WaitingForGas).await;
        set_nearly_full(world, damaged, true);
        replica.machine.state().lacks_gas_to_restart = false;
        until_step(world, damaged, RepairStep::WaitingForSpace).await;
        sleep_ms(10_000).await;
        assert_eq!(incarnation(world, damaged), Incarnation(1));
        replica.machine.state().lacks_gas_to_restart = true;
        set_nearly_full(world, damaged, false);
        replica.set_blind(true);
        until_step(world, damaged, RepairStep::WaitingForChain).await;
        replica.set_blind(false);
        replica.machine.state().lacks_gas_to_restart = false;
        world.until_repaired(damaged).await;
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_single_voter_saves_its_state_from_memory() {
    let config = Config {
        nodes: 1,
        ..Config::deployed()
    };
    passes(config, async |world| {
        let node = world.leader();
        write(world, 10).await;
        world.replica(node).unwrap().store.evict_tail();
        assert!(world.damage(node, NewestSegment, Cut(40)));
        // The first attempt fails.
        set_nearly_full(world, node, true);
        until_step(world, node, RepairStep::WaitingForPeers).await;
        sleep_ms(5_000).await;
        set_nearly_full(world, node, false);
        world.until_repaired(node).await;
        assert_eq!(incarnation(world, node), Incarnation(1));
        power_cycle(world, &[node], 0).await;
        world.verify().await;
        assert_eq!(restarts(world, node).1, 0);
    });
}

/// Only the restarted follower has the last commit, and the entries after it are unreadable.
#[test]
#[ignore = ".ci/search"]
fn a_leader_whose_damaged_entries_block_every_commit_makes_way_for_a_recovery() {
    passes(Config::shipped(), async |world| {
        run_older_release(world);
        let [leader, away, behind] = world.by_role().try_into().unwrap();
        world.network.isolate(&[behind]);
        write(world, 3).await;
        sleep_ms(1_500).await;
        let disk = world.power_off(away);
        spawn(async move { drop(Client::at(leader).put("ahead", 200, 0).await) });
        sleep_ms(100).await;
        let damaged = world.replica(leader).unwrap();
        damaged.store.evict_tail();
        assert!(world.damage(leader, NewestSegment, Cut(40)));
        world.start(away, disk);
        world.network.heal();
        world.until_ended(&damaged).await;
        needs_owners(world, &[away]).await;
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn two_damaged_voters_that_get_gas_together_restart_one_after_the_other() {
    passes(Config::shipped(), async |world| {
        run_older_release(world);
        let mut nodes = world.by_role().split_off(1);
        nodes.sort();
        let [first, second] = [0, 1].map(|at| world.replica(nodes[at]).unwrap());
        write(world, 10).await;
        for replica in [&first, &second] {
            replica.machine.state().lacks_gas_to_restart = true;
            sleep_ms(100).await;
            replica.store.evict_tail();
            assert!(world.damage(replica.peer.token, NewestSegment, Cut(40)));
            until_step(world, replica.peer.token, RepairStep::WaitingForGas).await;
        }
        sleep_ms(10_000).await;
        for replica in [&first, &second] {
            replica.machine.state().lacks_gas_to_restart = false;
        }
        world.until_ended(&second).await;
        assert!(incarnation(world, nodes[0]) == Incarnation(2) && world.has_caught_up(nodes[0]));
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_repair_before_the_first_election_leaves_no_mark() {
    let config = Config {
        starts_damaged: Some(Token(2)),
        ..Config::shipped()
    };
    passes(config, async |world| {
        let log = world.replica(Token(2)).unwrap().store.clone();
        assert!(log.repaired_damage().is_some());
        assert!(!world.disk(Token(2)).has(synod_log::RESTORED_MARKER));
    });
}

#[test]
#[ignore = ".ci/search"]
fn the_scrub_deletes_damaged_files_after_a_second_repair_except_those_from_before_a_recovery() {
    for recovers in [false, true] {
        passes(Config::deployed(), async move |world| {
            let [node, emptied, other] = world.by_role().try_into().unwrap();
            let restart_damaged = || {
                let disk = world.power_off(node);
                assert!(disk.damage(Manifest, Flip(0)));
                world.start(node, disk);
            };
            restart_damaged();
            if recovers {
                world.power_off(emptied);
                power_cycle(world, &[other], 0).await;
                world.start(emptied, Default::default());
                needs_owners(world, &[node, other]).await;
            }
            world.until_repaired(node).await;
            world.verify().await;
            for _ in 0..1 + usize::from(recovers) {
                // This pass begins after the node has caught up.
                world.until_repaired(node).await;
                assert!(world.disk(node).has(KEPT_MANIFEST));
                restart_damaged();
                world.until_repaired(node).await;
            }
            world.until_repaired(node).await;
            assert_eq!(world.disk(node).has(KEPT_MANIFEST), recovers);
            assert!(!world.disk(node).has("damaged.2.log.redb"));
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_cold_start_of_four_or_five_does_without_the_damaged_disk() {
    // Without its manifest, the damaged log is still the longest.
    for (nodes, file, damage) in [
        (4, NewestSegment, Delete),
        (5, NewestSegment, Delete),
        (4, Manifest, Delete),
    ] {
        let config = Config {
            nodes,
            ..Config::shipped()
        };
        passes(config, async move |world| {
            write(world, 5).await;
            let damaged = world.leader();
            world.network.isolate(&[damaged]);
            spawn(async move { drop(Client::at(damaged).put("ahead", 8, 0).await) });
            sleep_ms(100).await;
            assert!(world.damage(damaged, file, damage));
            power_cycle(world, &world.tokens(), 0).await;
            world.network.heal();
            world.verify().await;
            assert!(
                world
                    .replica(damaged)
                    .unwrap()
                    .store
                    .repaired_damage()
                    .is_some()
            );
            assert_eq!(restarts(world, damaged), (1, 0));
        });
    }
}

/// The anchor lies before the snapshot, and only the node with the bad leaves has the longest log.
#[test]
#[ignore = ".ci/search"]
fn bad_leaves_on_the_longest_log_do_not_block_a_cold_start() {
    let config = Config {
        anchor_interval_ms: Some(3_600_000),
        ..compacting(Config::deployed())
    };
    passes(config, async |world| {
        let is_anchored = async || world.chain.anchor.get().is_some();
        world.until("the first anchor", is_anchored).await;
        world.compact_logs().await;
        sleep_ms(500).await;
        let [leader, first, second] = world.by_role().try_into().unwrap();
        // The followers stop before they record that the last write is committed.
        world.write_through(leader).await;
        let mut disks = Vec::from([first, second].map(|it| (it, world.power_off(it))));
        spawn(async move { drop(Client::at(leader).put("ahead", 8, 0).await) });
        sleep_ms(500).await;
        assert!(world.damage(leader, Leaves, Flip(0)));
        disks.push((leader, world.power_off(leader)));
        (disks.into_iter()).for_each(|(node, disk)| world.start(node, disk));
        world.verify().await;
        assert_eq!(restarts(world, leader), (1, 0));
    });
}
