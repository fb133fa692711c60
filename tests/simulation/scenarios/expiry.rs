//! The chain returns after the registrations have expired.

use super::{longest_pause_ms, passes};
use crate::client::Client;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::{Config, World};
use synod_wire::Token;

async fn outlast_registrations(world: &World) {
    world.chain.mine().await.expire_in(now_ms(), 2);
    world.chain.is_halted.set(true);
    sleep_ms(4_000).await;
    world.chain.is_halted.set(false);
}

/// Keeps writing until these nodes have new incarnations and seats, and the contract has a leader.
async fn until_back(world: &World, tokens: &[Token]) {
    let are_back = async || {
        drop(Client::anywhere().put("key", 8, 0).await);
        sleep_ms(300).await;
        let view = world.chain.view();
        let is_back = |token: &Token| {
            view.member(*token)
                .is_some_and(|m| m.seated && m.incarnation.0 == 2)
        };
        tokens.iter().all(is_back) && view.leader.is_some_and(|it| is_back(&it))
    };
    world
        .until("the nodes have registered again", are_back)
        .await;
    for token in tokens {
        world.write_through(*token).await;
        let store = &world.replica(*token).unwrap().store;
        assert_eq!(store.read_local(|state| state.log.cold_starts), 0);
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_bare_majority_registers_again_without_a_cold_start() {
    let (slow, fast) = (Config::deployed, Config::shipped);
    for (config, nodes, dead) in [
        (slow(), 3, 0..1),
        (slow(), 3, 1..2),
        (slow(), 5, 0..2),
        (fast(), 3, 0..0),
        (fast(), 3, 0..1),
    ] {
        passes(Config { nodes, ..config }, async move |world| {
            sleep_ms(500).await;
            let mut running = world.by_role();
            for token in running.drain(dead) {
                world.power_off(token);
            }
            outlast_registrations(world).await;
            until_back(world, &running).await;
            world.verify().await;
        });
    }
}

fn shipped() -> Config {
    Config {
        confirmations: 12,
        ..Config::shipped()
    }
}

/// The leader's new registration leaves one term vacant. It is still the previous leader, and it votes.
#[test]
#[ignore = ".ci/search"]
fn the_leader_and_one_follower_of_three_go_on_without_confirmations() {
    passes(shipped(), async |world| {
        let (nodes, term) = (world.by_role(), world.chain.view().term);
        world.power_off(nodes[2]);
        outlast_registrations(world).await;
        let pause_ms = longest_pause_ms(nodes[1], 15_000).await;
        assert!(pause_ms < 6_000, "{pause_ms} ms");
        assert_eq!(world.chain.view().term.0, term.0 + 2);
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn the_first_node_back_leads_with_the_promises_of_expired_voters_and_seats_them_later() {
    passes(Config::deployed(), async |world| {
        let nodes = world.by_role();
        world.chain.withheld.borrow_mut().extend(&nodes[1..]);
        outlast_registrations(world).await;
        until_back(world, &nodes[..1]).await;
        assert_eq!(world.chain.view().seated_count, 1);
        world.chain.withheld.take();
        until_back(world, &nodes).await;
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn the_first_node_back_does_not_unseat_a_majority_that_follows_its_leader() {
    passes(Config::deployed(), async |world| {
        let nodes = world.by_role();
        world.chain.withheld.borrow_mut().extend(&nodes[..2]);
        outlast_registrations(world).await;
        sleep_ms(6_000).await;
        world
            .network
            .cuts
            .borrow_mut()
            .extend([(nodes[0], nodes[2]), (nodes[2], nodes[0])]);
        sleep_ms(20_000).await;
        assert_eq!(world.chain.view().seated_count, 3);
        world.write_through(nodes[0]).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_process_that_displaces_its_clone_does_not_vote_without_the_clones_writes() {
    passes(Config::deployed(), async |world| {
        let nodes = world.by_role();
        let (cloned, original) = (nodes[1], world.replica(nodes[1]).unwrap());
        world.chain.withheld.borrow_mut().insert(cloned);
        outlast_registrations(world).await;
        sleep_ms(1_000).await;
        original.set_blind(true);
        let disk = world.copy_disk(cloned);
        world.start(cloned, world.copy_disk(cloned));
        // Until then, the original could take the write.
        let has_registered = async || world.replica(cloned).is_some();
        world.until("the clone registers", has_registered).await;
        world.write_through(cloned).await;

        world.chain.withheld.take();
        world
            .until("the clone is superseded", async || {
                world.process(cloned).is_dead()
            })
            .await;
        original.set_blind(false);
        world
            .until("the original ends", async || original.process.is_dead())
            .await;
        world.start(cloned, disk);
        world.verify().await;
    });
}

#[test]
fn a_deactivated_node_does_not_register_again() {
    passes(Config::deployed(), async |world| {
        let nodes = world.by_role();
        let removed = world.replica(nodes[2]).unwrap();
        removed.set_blind(true);
        outlast_registrations(world).await;
        world.remove(&nodes[2..]).await;
        removed.set_blind(false);
        until_back(world, &nodes[..2]).await;
        sleep_ms(3_000).await;
        assert_eq!(world.chain.view().member(nodes[2]), None);
    });
}
