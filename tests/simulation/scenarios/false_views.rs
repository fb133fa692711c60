//! An RPC endpoint shows a node an election that the chain does not have, and is right again later.

use super::recovery::restarts;
use super::{longest_pause_ms, passes};
use crate::chain::FalseView;
use crate::faults::power_cycle;
use crate::scheduler::sleep_ms;
use crate::world::{Config, World};
use synod_election::Stall;
use synod_wire::{Term, Token};

fn shipped() -> Config {
    Config {
        confirmations: 12,
        ..Config::shipped()
    }
}

fn mislead(world: &World, node: Token) {
    let fault = FalseView {
        terms_ahead: 1_000,
        winner: None,
    };
    world.chain.false_views.borrow_mut().insert(node, fault);
}

#[test]
fn a_node_that_registers_in_a_false_term_names_the_cause_and_registers_again() {
    passes(shipped(), async |world| {
        let (node, term) = (Token(1), world.chain.view().term);
        mislead(world, node);
        power_cycle(world, &[node], 0).await;
        sleep_ms(5_000).await;
        world.chain.false_views.take();
        sleep_ms(2_000).await;
        let stall = world.replica(node).unwrap().status().stall;
        assert_eq!(stall, Some(Stall::FalseTerm(Term(term.0 + 1_000))));
        assert!(longest_pause_ms(Token(2), 15_000).await < 500);
        assert!(world.has_caught_up(node));
        world.until_window_opens().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn voters_that_all_acted_in_a_false_term_serve_again() {
    passes(shipped(), async |world| {
        world.until_window_opens().await;
        // A node in a window would defer the false term.
        world.network.isolate(&[Token(1)]);
        world.chain.without_gas.replace(world.tokens());
        world.tokens().into_iter().for_each(|it| mislead(world, it));
        world.network.isolate(&[Token(2)]);
        sleep_ms(20_000).await;
        world.network.heal();
        sleep_ms(2_000).await;
        world.chain.false_views.take();
        world.chain.without_gas.take();
        world.verify().await;
        world.until_window_opens().await;
        assert_eq!(restarts(world, world.leader()).1, 0);
    });
}

fn four_on_chain() -> Config {
    Config {
        nodes: 4,
        fast_elections: false,
        ..shipped()
    }
}

/// The misled leader is up to date, but signs no ballot for the chain's next term.
#[test]
#[ignore = ".ci/search"]
fn three_of_four_start_cold_beside_a_voter_in_a_false_term() {
    passes(four_on_chain(), async |world| {
        let nodes = world.by_role();
        mislead(world, nodes[0]);
        power_cycle(world, &[nodes[1]], 0).await;
        let pause_ms = longest_pause_ms(nodes[2], 20_000).await;
        assert!(pause_ms < 15_000, "{pause_ms} ms");
        assert_eq!(restarts(world, nodes[2]), (1, 0));
        world.chain.false_views.take();
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn three_of_four_start_cold_beside_a_voter_without_the_chain() {
    passes(four_on_chain(), async |world| {
        let nodes = world.by_role();
        let blind = world.replica(nodes[1]).unwrap();
        blind.set_blind(true);
        power_cycle(world, &[nodes[0]], 0).await;
        let pause_ms = longest_pause_ms(nodes[2], 20_000).await;
        assert!(pause_ms < 15_000, "{pause_ms} ms");
        assert_eq!(restarts(world, nodes[2]), (1, 0));
        blind.set_blind(false);
        world.verify().await;
    });
}
