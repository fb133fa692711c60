//! A healthy majority commits, and the others catch up.

use super::passes;
use crate::client::Client;
use crate::faults::power_cycle;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::{Config, World, simulate};
use synod_wire::Token;

#[test]
#[ignore = ".ci/search"]
fn an_idle_leader_sends_one_raft_heartbeat_with_each_of_its_own() {
    passes(Config::shipped(), async |world| {
        sleep_ms(1_000).await;
        let follower = world.replica(world.by_role()[1]).unwrap();
        let mut ages = Vec::new();
        for _ in 0..100 {
            ages.push(follower.store.status().append_age_ms.unwrap());
            sleep_ms(10).await;
        }
        let heartbeats = ages.windows(2).filter(|it| it[1] < it[0]).count();
        assert!((9..=11).contains(&heartbeats), "{ages:?}");
    });
}

#[test]
#[ignore = ".ci/search"]
fn three_of_five_commit_after_the_leader_and_a_follower_fail() {
    passes(
        Config {
            nodes: 5,
            ..Config::deployed()
        },
        async |world| {
            let (nodes, began) = (world.by_role(), now_ms());
            world.power_off(nodes[0]);
            world.network.isolate(&[nodes[1]]);
            world.write_through(nodes[2]).await;
            assert!(now_ms() - began < 20_000);
            world.network.heal();
            world.verify().await;
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_replica_that_was_cut_off_catches_up_from_a_snapshot() {
    passes(
        Config {
            snapshot_after_bytes: 1 << 10,
            ..Config::deployed()
        },
        async |world| {
            let (leader, behind) = (world.leader(), world.by_role()[1]);
            let status = |token| world.replica(token).unwrap().store.status();
            world.network.isolate(&[behind]);
            let is_compacted = async || {
                Client::at(leader).put("key", 500, 0).await.unwrap();
                status(leader).begins > status(behind).appended + 1
            };
            world.until("the log is compacted", is_compacted).await;
            world.network.heal();
            world.verify().await;
        },
    );
}

#[test]
fn writes_survive_a_power_loss_right_after_their_acknowledgement() {
    passes(Config::local(), async |world| {
        for len in [8, 8_000, 8] {
            for token in world.tokens() {
                world.process(token).disk_latency_ms.set(20);
            }
            Client::anywhere().put("key", len, 0).await.unwrap();
            power_cycle(world, &world.tokens(), 100).await;
            world.verify().await;
        }
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_is_elected_after_blackouts_that_leave_the_voters_with_different_term_marks() {
    for (seed, ms) in [(0, 20), (2, 60)] {
        let outcome = simulate(seed, Config::local, async move |world| {
            for _ in 0..4 {
                for token in world.tokens() {
                    world.process(token).disk_latency_ms.set(ms);
                }
                Client::anywhere().put("key", 8, 0).await.unwrap();
                power_cycle(world, &world.tokens(), 100).await;
                world.verify().await;
            }
        });
        assert_eq!(outcome.violation, None, "seed {seed}");
    }
}

/// Returns a follower that is cut off, and has missed the newest election.
async fn isolate_during_an_election(world: &World) -> Token {
    world.until_ready().await;
    let (leader, follower) = (world.leader(), world.by_role()[1]);
    world.network.isolate(&[follower]);
    power_cycle(world, &[leader], 100).await;
    world.write_through(leader).await;
    sleep_ms(2_000).await;
    follower
}

#[test]
#[ignore = ".ci/search"]
fn a_voter_that_lacks_the_term_mark_replaces_one_that_lacks_the_chain() {
    let config = Config {
        nodes: 5,
        ..Config::local()
    };
    passes(config, async |world| {
        let lagging = isolate_during_an_election(world).await;
        let mut others = world.by_role();
        others.retain(|it| *it != lagging);
        world.replica(others[1]).unwrap().set_blind(true);
        sleep_ms(15_000).await;
        world.power_off(others[0]);
        world.network.heal();
        world.write_through(lagging).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_voter_that_lacks_the_term_mark_replaces_one_with_a_stale_disk() {
    let config = Config {
        nodes: 4,
        ..Config::local()
    };
    passes(config, async |world| {
        let lagging = isolate_during_an_election(world).await;
        let leader = world.leader();
        let stale = world.copy_disk(leader);
        world.write_through(leader).await;
        sleep_ms(1_000).await;
        world.power_off(leader);
        world.start(leader, stale);
        power_cycle(world, &[lagging], 100).await;
        world.network.heal();
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn writes_continue_while_the_chain_is_halted() {
    passes(Config::deployed(), async |world| {
        world.chain.is_halted.set(true);
        for _ in 0..30 {
            sleep_ms(3_000).await;
            Client::anywhere().put("key", 8, 0).await.unwrap();
        }
    });
}

/// The three nodes that are up to date are a quorum, but the slow one cannot save its vote in time.
#[test]
#[ignore = ".ci/search"]
fn a_recovering_node_votes_in_place_of_a_node_with_a_slow_disk() {
    let cases = [(1, 4_000), (2, 2_500), (3, 4_000), (3, 1_500)];
    for ((slow, latency_ms), fast_elections) in
        cases.into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let config = Config {
            nodes: 4,
            fast_elections,
            ..Config::shipped()
        };
        passes(config, async move |world| {
            let nodes = world.by_role();
            let disk_latency_ms = &world.process(nodes[slow]).disk_latency_ms;
            let (usual_ms, began) = (disk_latency_ms.replace(latency_ms), now_ms());
            let term = world.chain.view().term;
            power_cycle(world, &nodes[..1], 100).await;
            world.write_through(nodes[slow % 3 + 1]).await;
            let (waited_ms, elections) = (now_ms() - began, world.chain.view().term.0 - term.0);
            assert!(
                waited_ms < 12_000 && elections <= 3,
                "{waited_ms} ms, {elections} elections"
            );
            disk_latency_ms.set(usual_ms);
            world.verify().await;
        });
    }
}
