//! Nodes prune their Merkle leaves, and keep those that anchors, receipts and absent voters need.

use super::passes;
use crate::client::Client;
use crate::faults::power_cycle;
use crate::liar::{Liar, forks::Forks};
use crate::scheduler::sleep_ms;
use crate::world::{Config, World};
use synod_log::storage::folder::Folder as _;
use synod_log::{Log, OperationError, OperationId};
use synod_replica::Anchored;
use synod_wire::Token;

const WINDOW: u64 = 4;

fn pruning() -> Config {
    Config {
        leaf_window: Some(WINDOW),
        // A small store keeps snapshots frequent.
        quota_bytes: 32 << 10,
        snapshot_after_bytes: 8 << 10,
        ..Config::local()
    }
}

fn strict() -> Config {
    Config {
        nodes: 4,
        strict_signing: true,
        ..pruning()
    }
}

fn log(world: &World, token: Token) -> Log {
    Log::clone(&world.replica(token).unwrap().store)
}

async fn write(world: &World, entries: u64) {
    for _ in 0..entries {
        Client::at(world.leader()).put("key", 500, 0).await.unwrap();
    }
}

async fn write_until_pruned(world: &World, nodes: &[Token], size: u64) {
    let is_pruned = async || {
        write(world, 2).await;
        nodes
            .iter()
            .all(|it| log(world, *it).pruned_leaves() > size)
    };
    world.until("the leaves are pruned", is_pruned).await;
}

#[test]
#[ignore = ".ci/search"]
fn a_cold_start_checks_an_old_anchor_and_one_that_was_mined_late() {
    let anchor_interval_ms = Some(1_000);
    passes(
        Config {
            anchor_interval_ms,
            ..pruning()
        },
        async |world| {
            let (all, chain) = (world.tokens(), &world.chain);
            write_until_pruned(world, &all, 0).await;
            chain.drops_anchors.set(true);
            write(world, 20).await;
            let (old, (size, root)) = (
                chain.anchor.get().unwrap(),
                log(world, world.leader()).root(),
            );
            sleep_ms(6_000).await;
            let is_compacted = async || {
                write(world, 10).await;
                log(world, world.leader()).status().begins > size
            };
            world.until("the log is compacted", is_compacted).await;
            for anchor in [old, Anchored { size, root, ..old }] {
                chain.anchor.set(Some(anchor));
                power_cycle(world, &all, 100).await;
                world.verify().await;
            }
            chain.drops_anchors.set(false);
            write_until_pruned(world, &all, size).await;
        },
    );
}

#[test]
fn stored_operations_keep_their_leaves_for_eight_windows() {
    passes(pruning(), async |world| {
        let node = world.by_role()[1];
        let disk = world.power_off(node);
        world.start(node, disk.clone());
        world.verify().await;
        write_until_pruned(world, &[node], 30).await;
        // After a restart, the operations are only in their file.
        disk.open("operations.0").unwrap().sync().unwrap();
        disk.sync().unwrap();
        power_cycle(world, &[node], 100).await;
        world.verify().await;
        let (log, pruned) = (log(world, node), log(world, node).pruned_leaves());
        assert!(pruned + 8 * WINDOW <= log.root().0);
        for size in [pruned + 1, log.root().0] {
            let prove = |index| log.prove_operation(OperationId::new(index, 1), size);
            prove(pruned + 1).await.unwrap();
            assert_eq!(prove(pruned).await.err(), Some(OperationError::NotKept));
        }
    });
}

#[test]
#[ignore = ".ci/search"]
fn leaves_that_every_node_has_lost_are_outgrown() {
    passes(pruning(), async |world| {
        let all = world.tokens();
        write_until_pruned(world, &all, 0).await;
        for token in world.tokens() {
            let disk = world.power_off(token);
            disk.remove("leaves").unwrap();
            world.start(token, disk);
        }
        world.verify().await;
        let log = log(world, world.leader());
        log.prove(log.root().0).await.unwrap_err();
        write_until_pruned(world, &all, 0).await;
        log.prove(log.root().0).await.unwrap();
    });
}

/// Isolates the last voter until the others have pruned far beyond its log, and returns its size.
async fn long_absence(world: &World, nodes: [Token; 4]) -> u64 {
    sleep_ms(1_000).await;
    world.network.isolate(&nodes[3..]);
    let size = log(world, nodes[3]).root().0;
    write_until_pruned(world, &nodes[..3], size + 5 * WINDOW).await;
    size
}

async fn signs_again(world: &World, node: Token, size: u64) {
    let log = log(world, node);
    let signs = async || log.pruned_leaves() > size && log.signing_refusal().is_none();
    world.until("the node signs", signs).await;
    assert_eq!(log.with_state(|state| state.log.cold_starts), 0);
}

#[test]
#[ignore = ".ci/search"]
fn a_long_absent_voter_signs_again_although_another_is_down() {
    passes(strict(), async |world| {
        let nodes: [Token; 4] = world.by_role().try_into().unwrap();
        let size = long_absence(world, nodes).await;
        world.power_off(nodes[1]);
        world.network.heal();
        signs_again(world, nodes[3], size).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_voter_whose_root_nobody_can_prove_needs_all_three_others() {
    passes(strict(), async |world| {
        let nodes: [Token; 4] = world.by_role().try_into().unwrap();
        let (size, absent) = (long_absence(world, nodes).await, nodes[3]);
        // A report of a later index moves the pins away.
        let (index, root) = log(world, nodes[0]).root();
        for node in &nodes[..3] {
            log(world, *node).compare(absent, index, root);
        }
        write_until_pruned(world, &nodes[..3], index).await;
        world.network.heal();
        world
            .network
            .cuts
            .borrow_mut()
            .extend([(absent, nodes[1]), (nodes[1], absent)]);
        world
            .until("the backfill", async || {
                log(world, absent).pruned_leaves() > size
            })
            .await;
        sleep_ms(5_000).await;
        assert!(log(world, absent).signing_refusal().is_some());
        world.network.heal();
        signs_again(world, absent, size).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_voter_that_is_moved_to_a_pruned_fork_does_not_sign_it() {
    passes(strict(), async |world| {
        let [leader, alone, moved, _] = world.by_role().try_into().unwrap();
        let liar = Liar::compromise(world, leader);
        let mut forks = Forks::begin(&liar, alone).await;
        // The forked node must not hear that it is outvoted.
        let cuts = liar
            .honest()
            .into_iter()
            .flat_map(|it| [(it, alone), (alone, it)]);
        world.network.cuts.borrow_mut().extend(cuts);
        let size = forks.write(0).await;
        let is_pruned = async || {
            forks.write(1).await;
            log(world, alone).pruned_leaves() > size + 2 * WINDOW
        };
        world.until("the fork is pruned", is_pruned).await;
        world
            .network
            .cuts
            .borrow_mut()
            .retain(|(from, to)| ![*from, *to].contains(&moved));
        for _ in 0..5 {
            if forks.on(0).contains(&moved) {
                forks.move_by_snapshot(moved).await;
            }
        }
        assert!(forks.on(1).contains(&moved));
        world
            .until("the backfill", async || {
                log(world, moved).pruned_leaves() > size
            })
            .await;
        for _ in 0..50 {
            assert!(log(world, moved).signing_refusal().is_some());
            sleep_ms(100).await;
        }
    });
}
