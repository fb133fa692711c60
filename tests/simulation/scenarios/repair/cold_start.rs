//! All nodes lose power, and their snapshots or the ends of their logs are damaged.

use super::*;
use crate::damage::Damage::Zeros;
use crate::damage::snapshot_hash;
use synod_log::{RESTORED_MARKER, RepairObstacle};

/// Checks that no owner was needed, and that no node has set its files aside.
async fn verify_unaided(world: &World) {
    world.verify().await;
    assert_eq!(restarts(world, world.leader()), (1, 0));
    assert!(
        world
            .tokens()
            .iter()
            .all(|it| !world.disk(*it).has(KEPT_MANIFEST))
    );
}

async fn write_until_next_snapshot(world: &World) {
    let older = snapshot_hash(world, world.leader());
    while snapshot_hash(world, world.leader()) == older {
        write(world, 1).await;
    }
    sleep_ms(500).await;
}

#[test]
fn three_equal_snapshots_with_a_wrong_bit_each_repair_each_other() {
    passes(compacting(Config::shipped()), async |world| {
        world.compact_logs().await;
        sleep_ms(500).await;
        for node in 1..=3 {
            assert!(world.damage(Token(node), Snapshot, Flip(25 * node)));
        }
        power_cycle(world, &world.tokens(), 0).await;
        verify_unaided(world).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_node_without_the_hash_of_its_snapshot_fetches_it() {
    for (damage, keeps_checksums) in [(Zeros(0, 100), true), (Delete, true), (Delete, false)] {
        passes(compacting(Config::shipped()), async move |world| {
            world.compact_logs().await;
            sleep_ms(500).await;
            assert!(world.damage(Token(1), Snapshot, damage));
            assert!(keeps_checksums || world.damage(Token(1), Checksums, Delete));
            power_cycle(world, &world.tokens(), 0).await;
            verify_unaided(world).await;
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_node_whose_snapshot_nobody_has_takes_a_newer_one() {
    passes(compacting(Config::shipped()), async |world| {
        world.compact_logs().await;
        let disk = world.power_off(Token(1));
        world.compact_logs().await;
        sleep_ms(500).await;
        assert!(disk.damage(Snapshot, Flip(50)));
        power_cycle(world, &[Token(2), Token(3)], 0).await;
        world.start(Token(1), disk);
        verify_unaided(world).await;
    });
}

/// Only the leader has the last writes, and only the lagging node has an intact snapshot.
#[test]
#[ignore = ".ci/search"]
fn a_snapshot_that_one_peer_alone_has_saves_the_entries_in_a_recorded_recovery() {
    passes(compacting(Config::shipped()), async |world| {
        let [leader, emptied, lagging] = world.by_role().try_into().unwrap();
        world.compact_logs().await;
        write_until_next_snapshot(world).await;
        let behind = world.power_off(lagging);
        write_until_next_snapshot(world).await;
        world.power_off(emptied);
        assert!(world.damage(leader, Snapshot, Flip(50)));
        power_cycle(world, &[leader], 0).await;
        world.start(emptied, Default::default());
        world.start(lagging, behind);
        sleep_ms(20_000).await;
        let (_, repair) = world.repairing.borrow()[&(leader, Incarnation(2))].clone();
        assert!(repair.obstacle() == Some(RepairObstacle::UnconfirmedSnapshot));
        assert!(repair.abandon());
        sleep_ms(40_000).await;
        assert!(world.disk(leader).has("damaged.1.checksums"));
        assert!(world.tokens().iter().all(|it| !world.has_caught_up(*it)));
        crate::owner::recover(world, leader).await;
        world.verify().await;
        assert_eq!(restarts(world, leader).1, 1);
    });
}

#[test]
#[ignore = ".ci/search"]
fn one_disk_that_has_lost_its_end_or_its_manifest_votes() {
    for (file, damage) in [(NewestSegment, Cut(1_000)), (Manifest, Delete)] {
        passes(Config::shipped(), async move |world| {
            write(world, 30).await;
            sleep_ms(500).await;
            assert!(world.damage(Token(1), file, damage));
            power_cycle(world, &world.tokens(), 0).await;
            world.verify().await;
            let log = &world.replica(Token(1)).unwrap().store;
            assert!(log.repaired_damage().is_some());
            assert_eq!(restarts(world, Token(1)), (1, 0));
        });
    }
}

/// One node had the last writes before the damage, one is rolled back, and one never had them.
#[test]
#[ignore = ".ci/search"]
fn a_damaged_disk_supports_no_log_without_the_entries_that_it_knew_to_be_committed() {
    passes(Config::shipped(), async |world| {
        let [damaged, stale, lagging] = world.by_role().try_into().unwrap();
        sleep_ms(1_000).await;
        let (behind, copy) = (world.power_off(lagging), world.copy_disk(stale));
        write(world, 20).await;
        let (disk, entries) = (world.power_off(damaged), world.disk(damaged).entries());
        (entries.iter().rev().skip(5).take(15))
            .for_each(|it| disk.damage_entry(it, EntryDamage::Wipe));
        world.power_off(stale);
        for (node, disk) in [(damaged, disk), (stale, copy), (lagging, behind)] {
            world.start(node, disk);
        }
        sleep_ms(40_000).await;
        assert!(world.disk(damaged).has(RESTORED_MARKER));
        assert!(world.tokens().iter().all(|it| !world.has_caught_up(*it)));
    });
}
