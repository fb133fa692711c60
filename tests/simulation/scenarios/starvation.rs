//! Followers replace a leader that starves their writes, and keep one that is only slow or full.

use super::passes;
use crate::client::Client;
use crate::liar::Liar;
use crate::scheduler::{now_ms, sleep_ms};
use crate::workload::every;
use crate::world::{Config, World, world};
use std::cell::Cell;
use std::rc::Rc;
use synod_etcd::pb;
use synod_kv::{Command, PutRequest};
use synod_log::{Distrust, WAITING_LEN_MAX};

/// Writes through two followers. Returns the number of failures so far.
fn forward_writes(world: &World, len: usize) -> Rc<Cell<u64>> {
    let failures = Rc::new(Cell::new(0));
    for node in world.by_role().into_iter().skip(1).take(2) {
        let failures = failures.clone();
        every(2_000, move || {
            let failures = failures.clone();
            async move {
                let (key, value) = (
                    now_ms().to_string().into(),
                    self::world().history.new_value(len),
                );
                // `Client::put` would report a full store as a violation.
                let mut responses = Client::at(node).open(
                    "KV/Put",
                    &pb::PutRequest {
                        key,
                        value,
                        ..Default::default()
                    },
                );
                let result = responses.next::<pb::PutResponse>().await;
                failures.update(|it| it + u64::from(result.is_err()));
            }
        });
    }
    failures
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_that_starves_two_followers_is_replaced() {
    passes(
        Config {
            nodes: 4,
            fast_elections: true,
            ..Config::deployed()
        },
        async |world| {
            let (liar, began) = (Liar::compromise(world, world.leader()), now_ms());
            liar.starves.set(true);
            forward_writes(world, 8);
            world.write_through(liar.honest()[0]).await;
            assert!(now_ms() - began < 45_000);
            for node in liar.honest() {
                assert_eq!(
                    world.replica(node).unwrap().store.distrusted(),
                    [(liar.token, Distrust::Complaints)].into()
                );
            }
        },
    );
}

/// Returns the number of forwarded writes that have failed.
async fn keeps_its_leader(world: &World, len: usize) -> u64 {
    let (term, failures) = (world.chain.view().term, forward_writes(world, len));
    for _ in 0..40 {
        sleep_ms(1_000).await;
        assert!(
            world
                .replicas()
                .iter()
                .all(|it| it.store.distrusted().is_empty())
        );
    }
    assert_eq!(world.chain.view().term, term);
    failures.get()
}

#[test]
#[ignore = ".ci/search"]
fn packet_loss_and_a_full_quota_cause_no_election() {
    passes(
        Config {
            quota_bytes: 4 << 10,
            ..Config::deployed()
        },
        async |world| {
            world.network.loss_percent.set(20);
            assert!(keeps_its_leader(world, 2_000).await > 20);
        },
    );
}

/// Keeps the leader's queue full with writes that change nothing.
async fn flood() {
    let leader = world().replica(world().leader()).unwrap();
    for _ in 0..WAITING_LEN_MAX / 2 {
        let (store, mut put) = (leader.store.clone(), PutRequest::new("missing", ""));
        put.ignore_value = true;
        leader
            .process
            .run(async move { drop(store.submit(Command::Put(put)).await) });
    }
}

#[test]
#[ignore = ".ci/search"]
fn an_overloaded_leader_causes_no_election() {
    passes(Config::deployed(), async |world| {
        for node in world.tokens() {
            world.process(node).disk_latency_ms.set(500);
        }
        every(1_000, flood);
        assert!(keeps_its_leader(world, 8).await > 0);
    });
}
