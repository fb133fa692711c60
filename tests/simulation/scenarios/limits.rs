//! The losses that SECURITY.md lists as limits, as expected counterexamples. Where a setting prevents the loss, the
//! same scenario runs with it too, and the cluster has to stop instead.

use super::violates;
use crate::client::Client;
use crate::faults::lacks_snapshot_witnesses;
use crate::history::Property::{Agreement, Linearizability, Progress};
use crate::replica::Input;
use crate::scheduler::sleep_ms;
use crate::workload::every;
use crate::world::{Config, World, world};
use synod_cluster::RollbackTolerance;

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
#[ignore = ".ci/full soak"]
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
    violates(Linearizability, Config::deployed(), async |world| {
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
#[ignore = ".ci/full soak"]
fn a_rollback_of_all_disks_loses_only_writes_that_are_not_anchored() {
    let anchored = |anchor_interval_ms| Config {
        anchor_interval_ms,
        ..Config::deployed()
    };
    violates(Agreement, anchored(None), all_disks_stale);
    violates(Agreement, anchored(Some(3_600_000)), all_disks_stale);
    violates(Progress, anchored(Some(3_000)), all_disks_stale);
}

#[test]
fn a_reorganisation_and_one_stale_disk_lose_a_write() {
    violates(Agreement, Config::deployed(), async |world| {
        let [old, first, second] = world.by_role().try_into().unwrap();
        let copies = [first, second].map(|it| (it, world.copy_disk(it)));
        let process = world.process(old);
        world.network.isolate(&[old]);
        let meanwhile = async {
            world.write_through(first).await;
            let (stale, copy) = copies
                .into_iter()
                .find(|it| it.0 != world.leader())
                .unwrap();
            world.power_off(first);
            world.power_off(second);
            world.chain.reorganise();
            world.start(stale, copy);
        };
        tokio::join!(process.pause(30_000), meanwhile);
        world.network.heal();
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/full soak"]
fn one_stale_disk_and_one_node_that_needs_a_snapshot_stop_writes() {
    violates(
        Progress,
        Config {
            snapshot_after_bytes: 1 << 10,
            ..Config::deployed()
        },
        async |world| {
            let [leader, stale, behind] = world.by_role().try_into().unwrap();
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
            assert!(lacks_snapshot_witnesses(world));
            world.verify().await;
        },
    );
}
