//! The leader keeps the state within the memory of the smallest member.

use super::passes;
use crate::client::{Client, Result};
use crate::scheduler::sleep_ms;
use crate::world::{Config, World};
use futures_util::future::join_all;
use synod_etcd::{Retention, pb};
use synod_log::State;
use synod_wire::{Address, Token};
use tonic::Code;

const CAPACITY_BYTES: u64 = 32 << 10;
const KEYSPACES: [Option<Address>; 2] = [None, Some(Address([7; 20]))];

/// Restarts a follower with little memory.
async fn shrink_follower(world: &World, bytes: u64) -> Token {
    let small = world.by_role()[1];
    world
        .config
        .capacity_bytes
        .borrow_mut()
        .insert(small, bytes);
    world.start(small, world.power_off(small));
    let is_known = async || {
        world.has_caught_up(small)
            && world
                .replicas()
                .iter()
                .all(|it| it.etcd.metrics().capacity_bytes == bytes)
    };
    world.until("all know the capacity", is_known).await;
    small
}

fn is_refused<T>(result: &Result<T>) -> bool {
    result.as_ref().is_err_and(|why| {
        (why.code(), why.message())
            == (
                Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
            )
    })
}

/// Puts new keys through all nodes at once, and returns how many were refused.
async fn burst(count: usize, len: usize) -> usize {
    let put = async |at| Client::anywhere().put(&format!("k{at}"), len, 0).await;
    let results = join_all((0..count).map(put)).await;
    assert!(results.iter().all(|it| it.is_ok() || is_refused(it)));
    results.iter().filter(|it| is_refused(it)).count()
}

fn size_bytes(world: &World) -> u64 {
    world
        .replica(world.leader())
        .unwrap()
        .store
        .with_state(State::size_bytes)
}

async fn delete_all_in_a_transaction() -> i64 {
    let all = pb::DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };
    let success = vec![pb::RequestOp {
        request_delete_range: Some(all),
        ..Default::default()
    }];
    let txn = pb::TxnRequest {
        success,
        ..Default::default()
    };
    let response: pb::TxnResponse = Client::anywhere().call("KV/Txn", txn).await.unwrap();
    response.header.unwrap().revision
}

#[test]
#[ignore = ".ci/search"]
fn a_burst_stops_at_a_followers_capacity_and_puts_resume_after_deletes() {
    for (app, len) in KEYSPACES.into_iter().zip([8, 1_000]) {
        passes(
            Config {
                app,
                ..Config::local()
            },
            async move |world| {
                let small = shrink_follower(world, CAPACITY_BYTES).await;
                let (client, leader) = (Client::at(small), world.replica(world.leader()).unwrap());
                let lease = client.grant(0, 600).await.unwrap();
                assert!(burst(200, len).await > 0);
                assert!((CAPACITY_BYTES - 2_000..=CAPACITY_BYTES).contains(&size_bytes(world)));
                assert_eq!(leader.etcd.metrics().full_member, Some(small));

                sleep_ms(1_000).await;
                let appended = leader.store.status().appended;
                assert!(is_refused(&client.put("more", 2_000, 0).await));
                assert_eq!(leader.store.status().appended, appended);

                assert!(client.keep_alive(lease).await.unwrap());
                let revoke = pb::LeaseRevokeRequest { id: lease };
                client
                    .call::<pb::LeaseRevokeResponse>("Lease/LeaseRevoke", revoke)
                    .await
                    .unwrap();
                delete_all_in_a_transaction().await;
                client.put("more", 2_000, 0).await.unwrap();
                assert_eq!(leader.etcd.metrics().full_member, None);
                world.verify().await;
            },
        );
    }
}

#[test]
#[ignore = ".ci/search"]
fn overwrites_displace_history_and_are_never_refused() {
    for app in KEYSPACES {
        passes(
            Config {
                app,
                ..Config::local()
            },
            async |world| {
                shrink_follower(world, CAPACITY_BYTES).await;
                for _ in 0..20 {
                    assert_eq!(burst(5, 5_000).await, 0);
                    assert!(size_bytes(world) <= CAPACITY_BYTES);
                }
                world.verify().await;
            },
        );
    }
}

/// Even the tombstones of these keys exceed the capacity.
#[test]
fn a_node_opens_more_data_than_its_capacity_and_a_client_can_compact_it() {
    let retention = Some(Retention::Off);
    passes(
        Config {
            retention,
            ..Config::local()
        },
        async |world| {
            assert_eq!(burst(100, 8).await, 0);
            let client = Client::at(shrink_follower(world, 4_000).await);
            client.read_all(0).await.unwrap();
            assert!(is_refused(&client.grant(0, 600).await));
            let revision = delete_all_in_a_transaction().await;
            assert!(is_refused(&client.put("more", 8, 0).await));
            client.compact(revision).await.unwrap();
            let revision = client.put("more", 8, 0).await.unwrap();
            client.compact(revision).await.unwrap();
            world.verify().await;
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_put_that_keeps_its_value_costs_that_value() {
    passes(Config::local(), async |world| {
        let client = Client::at(shrink_follower(world, CAPACITY_BYTES).await);
        client.put("large", 20_000, 0).await.unwrap();
        let put = pb::PutRequest {
            key: "large".into(),
            ignore_value: true,
            ..Default::default()
        };
        assert!(is_refused(
            &client.call::<pb::PutResponse>("KV/Put", put).await
        ));
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_capacity_outlasts_the_leader_and_a_reboot_until_its_member_has_more_memory() {
    passes(Config::local(), async |world| {
        let small = shrink_follower(world, CAPACITY_BYTES).await;
        let old = world.leader();
        let disk = world.power_off(old);
        world.write_through(small).await;
        assert!(is_refused(&Client::at(small).put("large", 40_000, 0).await));
        world.start(old, disk);
        world.until_ready().await;
        sleep_ms(5_000).await;

        let disk = world.power_off(small);
        world.write_through(old).await;
        assert!(is_refused(&Client::at(old).put("large", 40_000, 0).await));
        sleep_ms(120_000).await;
        assert!(is_refused(&Client::at(old).put("large", 40_000, 0).await));

        world.config.capacity_bytes.borrow_mut().remove(&small);
        world.start(small, disk);
        let is_lifted = async || {
            world
                .replicas()
                .iter()
                .all(|it| it.etcd.metrics().capacity_bytes > CAPACITY_BYTES)
        };
        world.until("all know the new capacity", is_lifted).await;
        Client::at(old).put("large", 40_000, 0).await.unwrap();
    });
}
