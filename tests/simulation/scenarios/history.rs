//! History goes when its space is needed, and revisions never repeat.

use super::limits::recover;
use super::passes;
use super::recovery::restarts;
use crate::client::Client;
use crate::faults::power_cycle;
use crate::scheduler::sleep_ms;
use crate::workload::churn;
use crate::world::Config;
use futures_util::future::try_join_all;
use synod_etcd::pb;
use synod_wire::Address;

const KEYSPACES: [Option<Address>; 2] = [None, Some(Address([7; 20]))];

/// At feature level 2 only the leader's compaction keeps the store from filling.
#[test]
#[ignore = ".ci/search"]
fn expiring_leases_do_not_starve_compaction() {
    passes(
        Config {
            delay_ms: 25,
            ..Config::deployed()
        },
        async |world| {
            churn(10_000).await;
            assert!(world.history.compacted.get() > 50);
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn history_stays_until_writes_need_its_space() {
    for app in KEYSPACES {
        passes(
            Config {
                app,
                ..Config::deployed()
            },
            async |world| {
                let client = Client::anywhere();
                sleep_ms(if world.config.app.is_none() {
                    330_000
                } else {
                    1_000
                })
                .await;
                client.read_all(2).await.unwrap();
                // Together they are four times the quota, and they arrive between two of the leader's checks.
                try_join_all((0..64).map(|_| client.put("key", 16 << 10, 0)))
                    .await
                    .unwrap();
                client.read_all(2).await.unwrap_err();
                world.verify().await;
            },
        );
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_defragmentation_purges_the_log_of_every_running_node() {
    passes(Config::deployed(), async |world| {
        let [leader, follower, dead] = world.by_role().try_into().unwrap();
        let defragment = async || {
            let _: pb::DefragmentResponse = Client::at(follower)
                .call("Maintenance/Defragment", pb::DefragmentRequest {})
                .await
                .unwrap();
            sleep_ms(5_000).await;
            for status in world.replicas().iter().map(|it| it.store.status()) {
                assert!(status.begins > status.applied, "{status:?}");
            }
        };
        // A new cluster writes a few entries of its own.
        sleep_ms(6_000).await;
        defragment().await;
        let disk = world.power_off(dead);
        world.write_through(leader).await;
        defragment().await;
        world.start(dead, disk);
        world.verify().await;
        power_cycle(world, &world.tokens(), 100).await;
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn each_recovery_from_the_same_disk_gets_new_revisions() {
    for app in KEYSPACES {
        passes(
            Config {
                app,
                ..Config::deployed()
            },
            async |world| {
                let [first, second, lost] = world.by_role().try_into().unwrap();
                sleep_ms(1_000).await;
                let copies = [first, second].map(|it| (it, world.copy_disk(it)));
                world.power_off(lost);
                // Both remaining disks go back, so each recovery discards an acknowledged write.
                world.history.accepts_loss.set(true);
                recover();
                for _ in 0..2 {
                    let before = Client::at(first).put("lost", 8, 0).await.unwrap();
                    for (token, copy) in &copies {
                        world.power_off(*token);
                        world.start(*token, copy.image());
                    }
                    // The client checks that these writes get higher revisions.
                    world.until_ready().await;
                    assert_eq!(restarts(world, first).1, 1);
                    let mut watch = Client::anywhere().watch_all(before + 1);
                    assert!(watch.next::<pb::WatchResponse>().await.unwrap().created);
                    assert!(
                        watch
                            .next::<pb::WatchResponse>()
                            .await
                            .unwrap()
                            .compact_revision
                            > before + 1
                    );
                }
            },
        );
    }
}

#[test]
fn an_erasure_keeps_the_entries_until_a_majority_has_signed_its_snapshot() {
    passes(Config::deployed(), async |world| {
        let [leader, witness, behind] = world.by_role().try_into().unwrap();
        world.network.isolate(&[behind]);
        world.process(witness).disk_latency_ms.set(200);
        let log = &world.replica(leader).unwrap().store;
        log.submit(synod_kv::Command::Defragment)
            .await
            .unwrap()
            .unwrap();
        world.power_off(witness);
        sleep_ms(5_000).await;
        world.network.heal();
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_large_delete_returns_its_values_although_they_are_compacted_at_once() {
    passes(
        Config {
            quota_bytes: 5 << 20,
            ..Config::deployed()
        },
        async |world| {
            let [leader, follower, _] = world.by_role().try_into().unwrap();
            let client = Client::at(follower);
            for key in ["k1", "k2", "k3"] {
                client.put(key, 1_100_000, 0).await.unwrap();
            }
            let revision = client.read_all(0).await.unwrap() + 1;
            let request = pb::DeleteRangeRequest {
                key: "k".into(),
                range_end: "l".into(),
                prev_kv: true,
            };
            let delay = async {
                let log = &world.replica(leader).unwrap().store;
                while log.read_local(|kv| kv.revision() < revision) {
                    log.wait_applied(log.root().0 + 1, std::time::Duration::from_secs(1))
                        .await
                        .unwrap();
                }
                world.process(follower).pause(1_000).await;
                assert_eq!(world.history.compacted.get(), revision);
            };
            let (deleted, ()) = tokio::join!(
                client.call::<pb::DeleteRangeResponse>("KV/DeleteRange", request),
                delay
            );
            assert_eq!(deleted.unwrap().prev_kvs.len(), 3);
        },
    );
}
