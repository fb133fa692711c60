//! Leases run on the time in which their holders could renew them.

use super::passes;
use crate::client::Client;
use crate::faults::{CLOCK_STEPS_MS, power_cycle};
use crate::scheduler::{now_ms, sleep_ms};
use crate::workload::{every, lease_holder, operation};
use crate::world::{Config, World, world};
use std::time::Duration;
use synod_etcd::pb;
use synod_log::FeatureLevel;
use synod_wire::Address;

async fn left_s(world: &World, id: i64) -> i64 {
    Client::at(world.leader()).time_to_live(id).await.unwrap()
}

#[test]
#[ignore = ".ci/search"]
fn an_abandoned_lease_ends_although_the_leader_keeps_pausing() {
    for app in [None, Some(Address([7; 20]))] {
        passes(
            Config {
                app,
                ..Config::deployed()
            },
            async |_| {
                every(200, operation);
                every(4_600, async || {
                    sleep_ms(1_000).await;
                    world().process(world().leader()).pause(1_500).await
                });
                lease_holder(8, 0).await.unwrap();
            },
        );
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_clock_step_affects_neither_leases_nor_writes() {
    passes(Config::deployed(), async |world| {
        let (term, client) = (world.chain.view().term, Client::anywhere());
        let id = client.grant(0, 100).await.unwrap();
        for (step_ms, stepped) in CLOCK_STEPS_MS
            .into_iter()
            .flat_map(|it| [(it, 0..1), (it, 1..3)])
        {
            for (role, token) in world.by_role().into_iter().enumerate() {
                world
                    .process(token)
                    .clock_offset_ms
                    .set(if stepped.contains(&role) { step_ms } else { 0 });
            }
            sleep_ms(5_000).await;
            client.put("key", 8, id).await.unwrap();
        }
        assert!((59..=60).contains(&left_s(world, id).await));
        assert_eq!(world.chain.view().term, term);
    });
}

#[test]
#[ignore = ".ci/search"]
fn keep_alives_write_nothing() {
    passes(Config::deployed(), async |world| {
        let id = Client::anywhere().grant(0, 3).await.unwrap();
        sleep_ms(1_000).await;
        let syncs = || {
            Vec::from_iter(
                world
                    .replicas()
                    .iter()
                    .map(|it| (it.store.root(), it.store.flushes())),
            )
        };
        let before = syncs();
        for _ in 0..20 {
            assert!(Client::anywhere().keep_alive(id).await.unwrap());
            sleep_ms(1_000).await;
        }
        assert_eq!(syncs(), before);
        sleep_ms(2_500).await;
        assert!(!Client::anywhere().keep_alive(id).await.unwrap());
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_lease_keeps_its_age_through_a_rolling_restart_but_not_through_a_blackout() {
    passes(Config::deployed(), async |world| {
        let id = Client::anywhere().grant(0, 3_600).await.unwrap();
        let granted_ms = now_ms();
        sleep_ms(30_000).await;
        for token in world.by_role().into_iter().rev() {
            let before = left_s(world, id).await;
            power_cycle(world, &[token], 10_000).await;
            world.until_ready().await;
            let least = 3_599 - (now_ms() - granted_ms).cast_signed() / 1_000;
            assert!((least..=before).contains(&left_s(world, id).await));
            sleep_ms(1_000).await;
        }
        power_cycle(world, &world.tokens(), 100).await;
        world.until_ready().await;
        assert!(left_s(world, id).await >= 3_598);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_lease_keeps_its_age_if_each_restart_follows_the_last_as_soon_as_that_node_is_ready() {
    passes(Config::shipped(), async |world| {
        let id = Client::anywhere().grant(0, 3_600).await.unwrap();
        sleep_ms(30_000).await;
        for _ in 0..5 {
            for token in world.by_role().into_iter().rev() {
                world.restart(token).await;
                let has_deadlines = || !world.replica(token).unwrap().etcd.lacks_lease_deadlines();
                while !(world.has_caught_up(token) && has_deadlines()) {
                    sleep_ms(1).await;
                }
            }
            world.until_ready().await;
            assert!(left_s(world, id).await <= 3_570);
        }
    });
}

#[test]
fn a_keep_alive_follows_a_new_leader_at_once() {
    passes(Config::local(), async |world| {
        let (leader, follower) = (world.leader(), world.by_role()[1]);
        sleep_ms(3_000).await;
        let id = Client::at(follower).grant(0, 3).await.unwrap();
        world.network.isolate(&[leader]);
        let began = now_ms();
        assert!(Client::at(follower).keep_alive(id).await.unwrap());
        assert!(now_ms() - began < 2_200, "{}", now_ms() - began);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_keep_alive_does_not_wait_behind_bulk_writes() {
    passes(
        Config {
            delay_ms: 50,
            quota_bytes: 1 << 30,
            ..Config::deployed()
        },
        async |world| {
            let client = Client::at(world.by_role()[1]);
            let id = client.grant(0, 60).await.unwrap();
            let puts =
                futures_util::future::join_all((0..24).map(|_| client.put("bulk", 260 << 10, 0)));
            let renewal = async {
                sleep_ms(200).await;
                assert!(client.keep_alive(id).await.unwrap());
            };
            let (began, mut puts) = (now_ms(), std::pin::pin!(puts));
            futures_util::future::select(&mut puts, std::pin::pin!(renewal)).await;
            assert!(now_ms() - began < 800);
            assert!(futures_util::poll!(puts).is_pending());
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_reused_id_starts_a_new_lease() {
    passes(Config::deployed(), async |world| {
        let client = Client::anywhere();
        client.grant(7, 30).await.unwrap();
        sleep_ms(20_000).await;
        let _: pb::LeaseRevokeResponse = client
            .call("Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: 7 })
            .await
            .unwrap();
        client.grant(7, 30).await.unwrap();
        assert!(left_s(world, 7).await >= 29);
    });
}

#[test]
#[ignore = ".ci/search"]
fn leases_are_held_and_end_across_an_upgrade() {
    passes(
        Config {
            level: FeatureLevel::V5,
            ..Config::deployed()
        },
        async |world| {
            world.level.set(FeatureLevel::LATEST);
            for token in world.tokens() {
                world.restart(token).await;
                world.until_ready().await;
            }
            every(200, operation);
            let upgrade = async {
                sleep_ms(4_000).await;
                let log = &world.replica(world.leader()).unwrap().store;
                log.raise_level(FeatureLevel::LATEST, Duration::from_secs(5))
                    .await
            };
            let results = tokio::join!(lease_holder(3, 12_000), lease_holder(6, 0), upgrade);
            assert_eq!(results, (Some(()), Some(()), Ok(true)));
            world.verify().await;
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_keep_alive_that_waits_for_an_election_counts() {
    passes(Config::deployed(), async |world| {
        let client = Client::at(world.by_role()[1]);
        let id = client.grant(0, 60).await.unwrap();
        sleep_ms(5_000).await;
        world.power_off(world.leader());
        world
            .until("the lease is renewed", async || {
                client.keep_alive(id).await.is_ok()
            })
            .await;
        assert!(left_s(world, id).await >= 59);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_lease_keeps_its_age_over_a_fast_election() {
    passes(Config::shipped(), async |world| {
        world.until_window_opens().await;
        let id = Client::anywhere().grant(0, 60).await.unwrap();
        sleep_ms(10_000).await;
        // Only a fast election can succeed now.
        world.chain.is_halted.set(true);
        world.power_off(world.leader());
        world.until_ready().await;
        let left = left_s(world, id).await;
        assert!((45..=50).contains(&left), "{left}");
    });
}

/// Checks that a lease has neither gained nor lost time after `change`. One voter has missed its last renewal.
async fn keeps_its_age(world: &World, change: impl Future<Output = ()>) {
    let client = Client::at(world.leader());
    let id = client.grant(0, 600).await.unwrap();
    sleep_ms(10_000).await;
    world.network.isolate(&world.by_role()[2..3]);
    let renewed_ms = now_ms();
    assert!(client.keep_alive(id).await.unwrap());
    world.network.heal();
    sleep_ms(10_000).await;
    change.await;
    world.until_ready().await;
    let left = left_s(world, id).await;
    let least = 599 - (now_ms() - renewed_ms).cast_signed() / 1_000;
    assert!((least..=590).contains(&left), "{least} {left}");
}

#[test]
#[ignore = ".ci/search"]
fn a_lease_keeps_its_age_when_the_leader_leaves() {
    passes(Config::local(), async |world| {
        let change = async {
            world.leave(world.leader()).await;
            world.until_members_vote().await;
        };
        keeps_its_age(world, change).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_lease_keeps_its_age_at_the_first_election_after_a_change_of_voters() {
    passes(Config::deployed(), async |world| {
        let change = async {
            let [leader, removed, successor] = world.by_role().try_into().unwrap();
            world.remove(&[removed]).await;
            world.until_members_vote().await;
            sleep_ms(1_000).await;
            // A quorum of the two remaining voters needs the old leader's report.
            world.replica(leader).unwrap().move_leader(successor);
            let has_moved = async || world.replica(successor).unwrap().leads();
            world.until("the successor leads", has_moved).await;
        };
        keeps_its_age(world, change).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_without_a_quorum_renews_nothing_and_the_outage_does_not_count() {
    passes(Config::deployed(), async |world| {
        let client = Client::at(world.leader());
        let (renewed, idle) = (
            client.grant(0, 20).await.unwrap(),
            client.grant(0, 20).await.unwrap(),
        );
        sleep_ms(10_000).await;
        world
            .tokens()
            .into_iter()
            .for_each(|it| world.network.isolate(&[it]));
        client.keep_alive(renewed).await.unwrap_err();
        sleep_ms(60_000).await;
        world.network.heal();
        world.until_ready().await;
        assert!((7..=10).contains(&left_s(world, idle).await));
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_successor_that_missed_a_renewal_honours_it() {
    for restarts_witness in [false, true] {
        passes(Config::deployed(), async move |world| {
            // The higher token wins the election.
            let [leader, witness, successor] = world.by_role().try_into().unwrap();
            let id = Client::anywhere().grant(0, 60).await.unwrap();
            sleep_ms(30_000).await;
            world.network.isolate(&[successor]);
            assert!(Client::at(leader).keep_alive(id).await.unwrap());
            world.network.heal();
            if restarts_witness {
                power_cycle(world, &[witness], 0).await;
                world.until_ready().await;
            }
            sleep_ms(5_000).await;
            world.power_off(leader);
            world.until_ready().await;
            assert_eq!(world.leader(), successor);
            assert!((48..=55).contains(&left_s(world, id).await));
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_lease_keeps_its_age_although_a_voter_applies_its_grant_late() {
    passes(Config::local(), async |world| {
        let (leader, late) = (world.leader(), world.by_role()[1]);
        world.write_through(late).await;
        let disk = world.shut_down(late).await;
        // More entries than one append carries, so the voter needs several round trips to reach the grant.
        for _ in 0..300 {
            world.write_through(leader).await;
        }
        let id = Client::at(leader).grant(0, 3_600).await.unwrap();
        sleep_ms(10_000).await;
        world.network.delay_ms.set(100);
        world.start(late, disk);
        world.write_through(late).await;
        sleep_ms(2_000).await;
        let before = left_s(world, id).await;
        world.power_off(leader);
        world.until_ready().await;
        let after = left_s(world, id).await;
        assert!((before - 10..=before).contains(&after), "{before} {after}");
    });
}
