//! When anchors are sent, and what happens without them.

use super::passes;
use super::recovery::{needs_owners, restarts};
use crate::client::Client;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::{Config, World};
use synod_election::AnchorCheck;
use synod_wire::Address;

/// Only the first anchor, a recovery and a shutdown do not wait for the interval.
fn hourly(config: Config) -> Config {
    Config {
        anchor_interval_ms: Some(3_600_000),
        ..config
    }
}

async fn until_anchored(world: &World) {
    let is_anchored = async || world.chain.anchor.get().is_some();
    world.until("the first anchor", is_anchored).await;
}

#[test]
#[ignore = ".ci/search"]
fn disks_below_the_anchor_need_owners_and_the_recovery_is_anchored_at_once() {
    passes(hourly(Config::deployed()), async |world| {
        until_anchored(world).await;
        let nodes = world.tokens();
        let copies = Vec::from_iter(nodes.iter().map(|it| (*it, world.copy_disk(*it))));
        world.until_ready().await;
        world.shut_down_all().await;
        for (token, copy) in copies {
            world.start(token, copy);
        }
        let lost = world.chain.anchor.get().unwrap();
        let is_short = async || {
            let state = world
                .replica(nodes[0])
                .and_then(|it| it.machine.state().anchor.clone());
            state.is_some_and(|it| it.conflict && it.check == AnchorCheck::Short(lost.size))
        };
        world.until("the conflict is reported", is_short).await;
        world.history.accepts_loss.set(true);
        needs_owners(world, &nodes).await;
        assert_eq!(restarts(world, nodes[0]).1, 1);
        let is_anchored = async || world.chain.anchor.get().unwrap().recovery_term > lost.term;
        world.until("the recovery is anchored", is_anchored).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn dropped_anchors_pause_writes_until_one_is_mined() {
    let config = Config {
        anchor_interval_ms: Some(5_000),
        anchor_pause: true,
        ..Config::deployed()
    };
    passes(config, async |world| {
        until_anchored(world).await;
        world.chain.drops_anchors.set(true);
        world.write_through(world.leader()).await;
        sleep_ms(12_000).await;
        for replica in world.replicas() {
            assert!(
                Client::at(replica.peer.token)
                    .put("key", 8, 0)
                    .await
                    .is_err()
            );
            let state = replica.machine.state().anchor.clone().unwrap();
            assert!(state.overdue && state.writes_paused);
            assert_eq!(state.error.is_some(), replica.leads());
        }
        world.chain.drops_anchors.set(false);
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn requested_anchors_are_sent_at_once_within_their_limits() {
    passes(hourly(Config::deployed()), async |world| {
        until_anchored(world).await;
        world.until_ready().await;
        let leader = world.replica(world.leader()).unwrap();
        let [looping, other] = [1, 2].map(|it| Address([it; 20]));
        let is_granted = async |app| {
            world.write_through(leader.peer.token).await;
            let (index, began) = (leader.store.root().0, now_ms());
            leader.machine.state().anchor_requests.insert(app, index);
            let is_covered = || world.chain.anchor.get().unwrap().size >= index;
            while !is_covered() && now_ms() - began < 3 * world.config.block_ms + 3_000 {
                sleep_ms(100).await;
            }
            is_covered()
        };
        leader.machine.state().lacks_gas_for_requests = true;
        assert!(!is_granted(looping).await);
        assert!(
            leader
                .machine
                .state()
                .anchor
                .clone()
                .unwrap()
                .error
                .is_some()
        );
        leader.machine.state().anchor_requests = [(other, 0)].into();
        leader.machine.state().lacks_gas_for_requests = false;
        for (app, granted) in [(looping, 8), (other, 4)] {
            for _ in 0..granted {
                assert!(is_granted(app).await);
            }
            assert!(!is_granted(app).await);
        }
    });
}

#[test]
fn a_clean_shutdown_of_all_nodes_anchors_the_last_write() {
    for config in [Config::deployed(), Config::shipped()] {
        passes(hourly(config), async |world| {
            until_anchored(world).await;
            world.until_ready().await;
            let size = world.replica(world.leader()).unwrap().store.root().0;
            assert!(world.chain.anchor.get().unwrap().size < size);
            let began = now_ms();
            let disks = world.shut_down_all().await;
            assert!(now_ms() - began < 10_000);
            assert!(world.chain.anchor.get().unwrap().size >= size);
            for (token, disk) in disks {
                world.start(token, disk);
            }
            world.verify().await;
        });
    }
}
