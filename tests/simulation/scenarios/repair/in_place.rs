//! A node fetches its damaged entries or snapshot, and keeps everything else.

use super::*;
use crate::damage::EntryDamage::{self, Body, Header, Wipe};
use crate::damage::snapshot_hash;
use std::ops::Range;

/// Damages entries of a node's log, counted from the one after `base`.
fn damage_entries(world: &World, node: Token, base: u64, numbers: Range<u64>, damage: EntryDamage) {
    let (disk, mut entries) = (world.disk(node), world.disk(node).entries());
    entries.retain(|it| it.index > base && numbers.contains(&(it.index - base - 1)));
    assert_eq!(entries.len(), numbers.count());
    entries.iter().for_each(|it| disk.damage_entry(it, damage));
}

/// Writes 20 entries, and returns the index before them.
async fn write_and_rest(world: &World) -> u64 {
    let base = world
        .replica(world.leader())
        .unwrap()
        .store
        .status()
        .appended;
    write(world, 20).await;
    sleep_ms(500).await;
    base
}

async fn verify_in_place(world: &World, nodes: &[Token]) {
    world.verify().await;
    for node in nodes {
        assert!(
            world
                .replica(*node)
                .unwrap()
                .store
                .repaired_in_place()
                .is_some(),
            "{node}"
        );
        assert!(!world.disk(*node).has(KEPT_MANIFEST));
        assert_eq!(restarts(world, *node).1, 0);
    }
}

/// No peer has the whole of another's gap.
#[test]
fn three_logs_with_overlapping_gaps_repair_each_other_at_a_cold_start() {
    passes(Config::shipped(), async |world| {
        let base = write_and_rest(world).await;
        for (node, numbers, damage) in [
            (1, 19..20, Body(50)),
            (1, 4..10, Wipe),
            (2, 8..14, Wipe),
            (3, 12..16, Body(0)),
            (3, 2..6, Header(9)),
        ] {
            damage_entries(world, Token(node), base, numbers, damage);
        }
        power_cycle(world, &world.tokens(), 0).await;
        verify_in_place(world, &world.tokens()).await;
    });
}

/// Only replay reads the entry, because a start verifies just the newest segments.
#[test]
#[ignore = ".ci/search"]
fn damage_that_replay_finds_is_repaired_by_the_next_start() {
    passes(Config::shipped(), async |world| {
        let (base, node) = (write_and_rest(world).await, Token(1));
        for _ in 0..6 {
            drop(Client::at(world.leader()).put("large", 20_000, 0).await);
        }
        sleep_ms(500).await;
        damage_entries(world, node, base, 4..5, Body(50));
        let before = incarnation(world, node);
        power_cycle(world, &[node], 0).await;
        let has_started_twice = async || incarnation(world, node).0 == before.0 + 2;
        world
            .until("the node starts again", has_started_twice)
            .await;
        verify_in_place(world, &[node]).await;
    });
}

/// The power fails before the manifests list the entry, and the only good copy starts last.
#[test]
#[ignore = ".ci/search"]
fn a_wrong_bit_in_the_last_write_of_two_disks_is_repaired() {
    passes(Config::shipped(), async |world| {
        let base = write_and_rest(world).await + 20;
        // A longer value ends in zeros, which pass for a torn write.
        drop(Client::at(world.leader()).put("key", 8, 0).await);
        sleep_ms(20).await;
        let [holder, first, second] = world.by_role().try_into().unwrap();
        for node in [first, second] {
            damage_entries(world, node, base, 0..1, Body(50));
        }
        let disk = world.power_off(holder);
        power_cycle(world, &[first, second], 0).await;
        sleep_ms(10_000).await;
        world.start(holder, disk);
        verify_in_place(world, &[first, second]).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_of_five_with_two_dead_fetches_the_entry_that_a_follower_needs() {
    passes(
        Config {
            nodes: 5,
            confirmations: 12,
            ..Config::shipped()
        },
        async |world| {
            let [leader, away, first, second, _] = world.by_role().try_into().unwrap();
            let disk = world.power_off(away);
            let base = write_and_rest(world).await;
            world.power_off(first);
            sleep_ms(4_000).await;
            world.power_off(second);
            world.replica(leader).unwrap().store.evict_tail();
            damage_entries(world, leader, base, 5..6, Body(50));
            world.start(away, disk);
            verify_in_place(world, &[leader]).await;
            assert_eq!(incarnation(world, leader), Incarnation(1));
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_start_waits_for_the_only_voter_that_has_its_entry() {
    passes(Config::deployed(), async |world| {
        let [holder, damaged, lagging] = world.by_role().try_into().unwrap();
        let behind = world.power_off(lagging);
        let base = write_and_rest(world).await;
        damage_entries(world, damaged, base, 5..6, Body(50));
        let disk = world.power_off(holder);
        power_cycle(world, &[damaged], 0).await;
        world.start(lagging, behind);
        sleep_ms(60_000).await;
        let (_, repair) = world.repairing.borrow()[&(damaged, Incarnation(2))].clone();
        assert!(repair.obstacle().is_some() && !world.has_caught_up(lagging));
        world.start(holder, disk);
        verify_in_place(world, &[damaged]).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_lost_disk_supplies_the_entries_that_it_has_set_aside() {
    passes(Config::deployed(), async |world| {
        let [lost, damaged, lagging] = world.by_role().try_into().unwrap();
        let behind = world.power_off(lagging);
        let base = write_and_rest(world).await;
        damage_entries(world, lost, base, 5..6, Body(50));
        assert!(world.damage(lost, Manifest, Delete));
        damage_entries(world, damaged, base, 10..11, Wipe);
        power_cycle(world, &[lost, damaged], 0).await;
        world.start(lagging, behind);
        world.verify().await;
        assert_eq!(restarts(world, lost), (1, 0));
    });
}

#[test]
#[ignore = ".ci/search"]
fn running_nodes_with_the_same_damage_each_save_their_state_from_memory() {
    for is_snapshot in [false, true] {
        let config = if is_snapshot {
            compacting(Config::shipped())
        } else {
            Config::shipped()
        };
        passes(config, async move |world| {
            let base = write_and_rest(world).await;
            for replica in world.replicas() {
                replica.store.evict_tail();
                match is_snapshot {
                    true => assert!(world.damage(replica.peer.token, Snapshot, Flip(50))),
                    false => damage_entries(world, replica.peer.token, base, 5..6, Wipe),
                }
            }
            for node in world.tokens() {
                world.until_repaired(node).await;
            }
            verify_in_place(world, &world.tokens()).await;
            power_cycle(world, &world.tokens(), 0).await;
            world.verify().await;
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_cold_start_fetches_snapshots_and_purges_an_entry_that_only_they_cover() {
    passes(compacting(Config::shipped()), async |world| {
        world.compact_logs().await;
        sleep_ms(1_500).await;
        for replica in world.replicas() {
            damage_entries(
                world,
                replica.peer.token,
                replica.store.status().begins - 1,
                0..1,
                Wipe,
            );
        }
        assert!(
            world.damage(Token(1), Snapshot, Flip(0)) && world.damage(Token(2), Snapshot, Cut(40))
        );
        power_cycle(world, &world.tokens(), 0).await;
        verify_in_place(world, &world.tokens()).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_among_older_peers_purges_a_covered_gap_that_a_follower_waits_at() {
    passes(compacting(Config::shipped()), async |world| {
        run_older_release(world);
        world.compact_logs().await;
        sleep_ms(1_500).await;
        let [leader, away, _] = world.by_role().try_into().unwrap();
        let disk = world.power_off(away);
        let base = write_and_rest(world).await;
        let older = snapshot_hash(world, leader);
        while snapshot_hash(world, leader) == older {
            write(world, 1).await;
        }
        let log = world.replica(leader).unwrap().store.clone();
        assert!(log.status().begins <= base);
        log.evict_tail();
        damage_entries(world, leader, base, 2..3, Body(50));
        world.start(away, disk);
        world.write_through(away).await;
        world.until_repaired(leader).await;
        verify_in_place(world, &[leader]).await;
    });
}

/// Each entry follows a wiped header on the only disk that has it.
#[test]
#[ignore = ".ci/search"]
fn two_logs_with_alternating_damage_repair_each_other() {
    passes(Config::deployed(), async |world| {
        let [first, second, lagging] = world.by_role().try_into().unwrap();
        let behind = world.power_off(lagging);
        let base = write_and_rest(world).await;
        for (node, number) in [(first, 7), (second, 6), (first, 5)] {
            damage_entries(world, node, base, number..number + 1, Wipe);
        }
        power_cycle(world, &[first, second], 0).await;
        world.start(lagging, behind);
        verify_in_place(world, &[first, second]).await;
    });
}

/// The values end in zeros, which must not pass for a wiped end.
#[test]
#[ignore = ".ci/search"]
fn only_a_wiped_last_entry_makes_a_lost_disk() {
    for (number, damage, is_lost) in [(18, Wipe, false), (19, Body(0), false), (19, Wipe, true)] {
        passes(Config::deployed(), async move |world| {
            // The leader's own first entries must not come last.
            sleep_ms(5_000).await;
            let (node, base) = (world.by_role()[1], write_and_rest(world).await);
            assert_eq!(world.disk(node).entries().last().unwrap().index, base + 20);
            damage_entries(world, node, base, number..number + 1, damage);
            power_cycle(world, &[node], 0).await;
            world.verify().await;
            let log = &world.replica(node).unwrap().store;
            assert_eq!(log.repaired_damage().is_some(), is_lost, "{number}");
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_deposed_leader_fills_a_gap_before_an_entry_that_the_others_have_replaced() {
    passes(Config::shipped(), async |world| {
        let [deposed, other, _] = world.by_role().try_into().unwrap();
        write_and_rest(world).await;
        let shared = world.replica(deposed).unwrap().store.status().appended;
        world.network.isolate(&[deposed]);
        spawn(async move { drop(Client::at(deposed).put("ahead", 200, 0).await) });
        world.write_through(other).await;
        damage_entries(world, deposed, shared - 1, 0..1, Wipe);
        power_cycle(world, &[deposed], 0).await;
        world.network.heal();
        verify_in_place(world, &[deposed]).await;
    });
}
