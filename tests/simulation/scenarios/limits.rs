//! The losses that SECURITY.md lists as limits, as expected counterexamples. Where a setting prevents the loss, the
//! same scenario runs with it too, and the cluster has to stop instead.

use super::{passes, violates};
use crate::client::Client;
use crate::damage::{Damage, LogFile};
use crate::faults::power_cycle;
use crate::history::Property::{Agreement, Progress};
use crate::owner::{self, lacks_snapshot_witnesses, lacks_stale_vote};
use crate::replica::Input;
use crate::scheduler::sleep_ms;
use crate::workload::every;
use crate::world::{Config, World, world};
use synod_election::RollbackTolerance;
use synod_wire::Token;

/// Only two nodes have a write. One of them dies, and the other restarts from an older disk.
async fn one_stale_disk(world: &World) {
    let [leader, stale, behind] = world.by_role().try_into().unwrap();
    sleep_ms(1_000).await;
    let copy = world.copy_disk(stale);
    world.network.isolate(&[behind]);
    Client::at(leader).put("lost", 8, 0).await.unwrap();
    world.power_off(leader);
    world.power_off(stale);
    world.start(stale, copy);
    world.network.heal();
    world.verify().await;
}

#[test]
#[ignore = ".ci/search"]
fn one_stale_disk_loses_a_write_only_at_tolerance_0() {
    let tolerance = RollbackTolerance::Disks(0);
    violates(
        Agreement,
        Config {
            tolerance,
            ..Config::deployed()
        },
        one_stale_disk,
    );
    violates(Progress, Config::deployed(), one_stale_disk);
}

/// The owners run `synod recover` until it is accepted.
pub fn recover() {
    every(2_000, async || {
        world()
            .replicas()
            .iter()
            .for_each(|it| it.tell(Input::Recover))
    });
}

#[test]
fn a_recovery_discards_what_only_the_lost_disks_held() {
    violates(Agreement, Config::deployed(), async |world| {
        recover();
        one_stale_disk(world).await;
    });
}

async fn all_disks_stale(world: &World) {
    sleep_ms(5_000).await;
    let copies = Vec::from_iter(
        world
            .tokens()
            .into_iter()
            .map(|it| (it, world.copy_disk(it))),
    );
    world.write_through(world.leader()).await;
    sleep_ms(10_000).await;
    for (token, copy) in copies {
        world.power_off(token);
        world.start(token, copy);
    }
    world.verify().await;
}

#[test]
#[ignore = ".ci/search"]
fn a_rollback_of_all_disks_loses_only_writes_that_are_not_anchored() {
    let anchored = |anchor_interval_ms| Config {
        anchor_interval_ms,
        ..Config::deployed()
    };
    violates(Agreement, anchored(None), all_disks_stale);
    violates(Agreement, anchored(Some(3_600_000)), all_disks_stale);
    violates(Progress, anchored(Some(3_000)), all_disks_stale);
}

fn voters(nodes: u64) -> Config {
    Config {
        nodes,
        ..Config::deployed()
    }
}

/// A bare majority elects a successor and commits. The chain removes that election, one of these nodes restarts from
/// an older disk, and the others are away for a while.
async fn reorganisation_and_stale_disk(world: &World) {
    let tokens = world.by_role();
    let (old, majority) = tokens.split_at((tokens.len() - 1) / 2);
    let copies = Vec::from_iter(majority.iter().map(|it| (*it, world.copy_disk(*it))));
    world.network.isolate(old);
    let meanwhile = async {
        world.write_through(majority[0]).await;
        let (stale, copy) = copies
            .into_iter()
            .find(|it| it.0 != world.leader())
            .unwrap();
        let mut disks = Vec::from_iter(majority.iter().map(|it| (*it, world.power_off(*it))));
        disks.retain(|it| it.0 != stale);
        world.chain.reorganise();
        world.start(stale, copy);
        disks
    };
    let process = world.process(old[0]);
    let ((), disks) = tokio::join!(process.pause(30_000), meanwhile);
    world.network.heal();
    every(1_000, async || Client::anywhere().put("key", 8, 0).await);
    sleep_ms(20_000).await;
    for (token, disk) in disks {
        world.start(token, disk);
    }
    world.verify().await;
}

#[test]
#[ignore = ".ci/search"]
fn only_an_even_number_of_voters_survives_a_deep_reorganisation_and_one_stale_disk() {
    passes(voters(6), reorganisation_and_stale_disk);
    passes(voters(4), reorganisation_and_stale_disk);
    for nodes in [3, 5] {
        let config = Config {
            confirmations: 3,
            ..voters(nodes)
        };
        violates(Agreement, config, reorganisation_and_stale_disk);
    }
}

/// Two followers need a snapshot: one was cut off, and one has an old disk.
async fn strand_two_followers(world: &World) {
    let (leader, stale, behind) = (world.leader(), Token(1), Token(2));
    let copy = world.copy_disk(stale);
    world.network.isolate(&[behind]);
    for _ in 0..30 {
        Client::at(leader).put("key", 1_000, 0).await.unwrap();
        sleep_ms(100).await;
    }
    world.power_off(stale);
    world.start(stale, copy);
    sleep_ms(4_000).await;
    world.network.heal();
}

async fn stale_disk_and_snapshot(world: &World) {
    strand_two_followers(world).await;
    world.verify().await;
}

#[test]
#[ignore = ".ci/search"]
fn one_stale_disk_and_one_node_that_needs_a_snapshot_stop_only_three_voters() {
    let config = |nodes| Config {
        snapshot_after_bytes: 1 << 10,
        ..voters(nodes)
    };
    violates(Progress, config(3), stale_disk_and_snapshot);
    passes(config(4), stale_disk_and_snapshot);
    passes(config(5), stale_disk_and_snapshot);
}

/// Checks that the cluster needs its owners once, and then has every write.
async fn owners_recover(world: &World, is_stuck: impl Fn() -> bool) {
    let healing = async || world.until_repaired(Token(1)).await;
    owner::attend(world, Token(1), healing, is_stuck).await;
    world.verify().await;
    assert_eq!(world.owner_recoveries.get(), 1);
}

#[test]
#[ignore = ".ci/search"]
fn the_owners_recover_three_voters_that_cannot_confirm_a_snapshot() {
    for config in [Config::deployed(), Config::shipped()] {
        let config = Config {
            snapshot_after_bytes: 1 << 10,
            ..config
        };
        passes(config, async |world| {
            strand_two_followers(world).await;
            owners_recover(world, || lacks_snapshot_witnesses(world)).await;
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn the_owners_recover_three_voters_that_restart_with_two_damaged_disks() {
    passes(Config::deployed(), async |world| {
        for node in [1, 2] {
            assert!(world.damage(Token(node), LogFile::Manifest, Damage::Delete));
        }
        power_cycle(world, &world.tokens(), 0).await;
        owners_recover(world, || lacks_stale_vote(world, Token(1))).await;
    });
}
