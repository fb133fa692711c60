//! Strict signing on the settings that we ship, while honest voters restart, join and leave.

use super::passes;
use crate::faults::power_cycle;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::{Config, World};
use std::time::Duration;
use synod_proof::Checkpoint;
use synod_proof::strict::quorum;
use synod_wire::{Hash, Token};

pub(super) fn strict(nodes: u64) -> Config {
    Config {
        nodes,
        strict_signing: true,
        anchor_interval_ms: Some(3_600_000),
        ..Config::shipped()
    }
}

/// This node's newest checkpoint, if it gets the signatures that a client of these voters needs.
pub(super) async fn signed(world: &World, node: Token) -> Option<Checkpoint> {
    let log = world.replica(node)?.store.clone();
    let signed = log
        .checkpoint(log.root().0, Duration::from_secs(2))
        .await
        .ok()?;
    let signed = log.signed_besides(signed, &[]).await;
    let is_enough =
        !world.config.strict_signing || signed.signatures.len() >= quorum(signed.voters.len());
    is_enough.then_some(signed.checkpoint)
}

/// Returns the cold starts in the first checkpoint that is signed after a new write.
async fn until_signed(world: &World, node: Token) -> u64 {
    world.write_through(node).await;
    let mut found = None;
    let is_signed = async || {
        found = signed(world, node).await;
        found.is_some()
    };
    world.until("a client's quorum signs", is_signed).await;
    found.unwrap().cold_starts
}

#[test]
fn a_restart_beside_a_dead_voter_of_four_counts_a_cold_start_and_anchors_it() {
    passes(strict(4), async |world| {
        let [leader, dead, restarted, _] = world.by_role().try_into().unwrap();
        assert_eq!(until_signed(world, leader).await, 0);
        world.power_off(dead);
        power_cycle(world, &[restarted], 100).await;
        world.write_through(restarted).await;
        // The election that follows the restart may have been a cold start too.
        let log = world.replica(restarted).unwrap().store.clone();
        let (began, size, before) = (
            now_ms(),
            log.root().0,
            log.with_state(|it| it.log.cold_starts),
        );
        assert_eq!(until_signed(world, restarted).await, before + 1);
        assert!((5_000..15_000).contains(&(now_ms() - began)));
        let is_anchored = async || world.chain.anchor.get().is_some_and(|it| it.size > size);
        world.until("the cold start is anchored", is_anchored).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_restart_counts_no_cold_start_while_a_majority_signs() {
    for nodes in [4, 6] {
        passes(strict(nodes), async move |world| {
            let [leader, silent, restarted] = world.by_role()[..3].try_into().unwrap();
            assert_eq!(until_signed(world, leader).await, 0);
            match nodes {
                4 => world
                    .network
                    .cuts
                    .borrow_mut()
                    .extend([(silent, restarted), (restarted, silent)]),
                _ => world.network.isolate(&[silent]),
            }
            power_cycle(world, &[restarted], 100).await;
            sleep_ms(20_000).await;
            assert_eq!(until_signed(world, leader).await, 0);
            let refusal = world.replica(restarted).unwrap().store.signing_refusal();
            assert_eq!(refusal.is_none(), nodes == 6);
            world.network.heal();
            assert_eq!(until_signed(world, restarted).await, 0);
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_replacement_in_either_order_counts_no_cold_start() {
    passes(strict(4), async |world| {
        let stays = world.leader();
        for joins in [true, false, false, true] {
            match joins {
                true => _ = world.join(),
                false => _ = world.leave(world.tokens()[0]).await,
            }
            world.until_members_vote().await;
            world.until_ready().await;
            assert_eq!(until_signed(world, stays).await, 0);
        }
    });
}

#[test]
#[ignore = ".ci/search"]
fn voters_whose_log_lacks_the_anchor_confirm_no_new_list() {
    passes(strict(4), async |world| {
        let [leader, restarted, ..] = world.by_role()[..] else {
            unreachable!()
        };
        world
            .until("the first anchor", async || {
                world.chain.anchor.get().is_some()
            })
            .await;
        let genuine = world.chain.anchor.get();
        // An anchor beyond the log is no conflict for a follower, which may only lag.
        let ahead = genuine.map(|it| synod_replica::Anchored {
            size: 1 << 20,
            root: Hash::ZERO,
            ..it
        });
        world.chain.anchor.set(ahead);
        world.power_off(leader);
        world.remove(&[leader]).await;
        let store = world.replica(restarted).unwrap().store.clone();
        let has_left = async || store.with_state(|it| it.log.voters().len()) == 3;
        world.until("the log lists three voters", has_left).await;
        sleep_ms(3_000).await;
        assert!(
            world
                .replicas()
                .iter()
                .all(|it| it.store.signing_refusal().is_some())
        );
        world.chain.anchor.set(genuine);
        world.chain.mine().await.mine(now_ms());
        assert_eq!(until_signed(world, restarted).await, 0);
    });
}
