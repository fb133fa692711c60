//! A leader that is cut off or paused is replaced, and commits nothing when it returns.

use super::passes;
use crate::client::Client;
use crate::scheduler::sleep_ms;
use crate::world::{Config, World};
use synod_replica::Warning;
use synod_wire::Token;

/// Waits until another node leads. One election must be enough.
async fn until_replaced(world: &World, old: Token) {
    let (term, others) = (world.chain.view().term, &world.by_role()[1..]);
    for node in others {
        world.write_through(*node).await;
    }
    assert_ne!(world.leader(), old);
    assert_eq!(world.chain.view().term.0, term.0 + 1);
}

/// The old leader sees the registration, and writes a membership that nobody receives.
#[test]
#[ignore = ".ci/search"]
fn a_member_joins_while_the_leader_is_cut_off() {
    passes(Config::deployed(), async |world| {
        let (old, new) = (world.leader(), world.join());
        world.network.isolate(&[old]);
        world.write_through(new).await;
        world.network.heal();
        world.until_members_vote().await;
        world.verify().await;
    });
}

#[test]
fn a_single_node_keeps_its_term_while_idle_and_survives_a_crash() {
    let config = Config {
        nodes: 1,
        ..Config::deployed()
    };
    passes(config, async |world| {
        let term = world.chain.view().term;
        for _ in 0..30 {
            sleep_ms(1_000).await;
            assert!(world.replica(Token(1)).unwrap().leads());
        }
        assert_eq!(world.chain.view().term, term);
        world.start(Token(1), world.power_off(Token(1)));
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_that_only_sends_or_only_receives_is_replaced() {
    passes(Config::deployed(), async |world| {
        for sends in [true, false] {
            let old = world.replica(world.leader()).unwrap();
            let token = old.peer.token;
            world.network.isolate(&[token]);
            let cuts = &world.network.cuts;
            cuts.borrow_mut().retain(|(_, to)| (*to == token) == sends);
            until_replaced(world, token).await;
            assert!(Client::at(token).put("key", 8, 0).await.is_err());
            world.network.heal();
            world.verify().await;
            let (term, successor) = (world.chain.view().term, Some(world.leader()));
            let warnings = &old.machine.state().warnings;
            assert_eq!(warnings.last(), Some(&Warning::Deposed { term, successor }));
        }
    });
}

/// The requests that arrived during the pause are the first thing that it sees, and the history checks their answers.
#[test]
fn a_paused_leader_answers_nothing_from_its_old_state() {
    passes(Config::deployed(), async |world| {
        let (old, process) = (world.leader(), world.process(world.leader()));
        world.replica(old).unwrap().set_blind(true);
        tokio::join!(process.pause(30_000), until_replaced(world, old), async {
            sleep_ms(29_000).await;
            let client = Client::at(old);
            drop(tokio::join!(client.put("key", 8, 0), client.read_all(0)));
        });
        world.replica(old).unwrap().set_blind(false);
        world.verify().await;
    });
}
