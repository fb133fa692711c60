//! A second fault follows the first, on the settings that we ship. Writes resume without an owner.

use super::recovery::restarts;
use super::{longest_pause_ms, passes};
use crate::client::Client;
use crate::faults::power_cycle;
use crate::scheduler::{now_ms, sleep_ms};
use crate::workload::{every, operation};
use crate::world::{Config, World};
use synod_election::{Notice, Stall};
use synod_wire::Token;

fn voters(nodes: u64) -> Config {
    Config {
        nodes,
        confirmations: 12,
        ..Config::shipped()
    }
}

async fn verify_without_recovery(world: &World) {
    world.verify().await;
    assert_eq!(restarts(world, world.leader()).1, 0);
}

#[test]
#[ignore = ".ci/search"]
fn a_follower_without_the_chain_does_not_stop_a_new_leader() {
    passes(Config::shipped(), async |world| {
        world.until_window_opens().await;
        let blind = world.replica(Token(1)).unwrap();
        blind.set_blind(true);
        let disk = world.power_off(Token(3));
        world.write_through(Token(2)).await;
        // The restarted node signs the recording, and brings a membership that the blind node cannot check.
        world.start(Token(3), disk);
        assert!(longest_pause_ms(Token(2), 8_000).await < 500);
        assert_eq!(world.chain.view().leader, Some(Token(2)));
        let stall = world.replica(Token(3)).unwrap().status().stall;
        assert_eq!(stall, Some(Stall::OtherTerm(Token(2))));
        blind.process.pause(3_000).await;
        world.write_through(Token(2)).await;
        blind.set_blind(false);
        assert!(longest_pause_ms(Token(2), 2_000).await < 500);
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn an_owners_vote_binds_while_the_recording_is_deferred() {
    passes(Config::shipped(), async |world| {
        world.until_window_opens().await;
        world.chain.hides_events.set(true);
        world.replica(Token(3)).unwrap().move_leader(Token(2));
        let is_recorded = async || world.chain.view().leader == Some(Token(2));
        world.until("the leader is recorded", is_recorded).await;
        assert!(longest_pause_ms(Token(1), 5_000).await < 500);
        assert_eq!(world.replica(Token(2)).unwrap().status().round, 1);
        world.chain.mine().await.vote_out(now_ms());
        sleep_ms(1_500).await;
        assert!(!world.replica(Token(2)).unwrap().leads());
        world.chain.hides_events.set(false);
        world.verify().await;
    });
}

#[test]
fn the_leader_can_die_while_only_a_new_voter_hears_it() {
    passes(Config::shipped(), async |world| {
        let (leader, new) = (world.leader(), world.join());
        let log = world.replica(leader).unwrap().store.clone();
        let votes = async || log.status().voters.contains(&new);
        world.until("the new node votes", votes).await;
        world.replica(leader).unwrap().set_blind(true);
        world.chain.is_halted.set(true);
        world.network.isolate(&[leader, new]);
        every(100, move || async move {
            Client::at(leader).put("key", 8, 0).await
        });
        sleep_ms(300).await;
        assert!(!world.chain.view().member(new).unwrap().seated);
        world.power_off(leader);
        // The transaction that would seat the new node is lost with the leader.
        world.chain.mine_now().vote_out(now_ms());
        world.chain.is_halted.set(false);
        world.network.heal();
        verify_without_recovery(world).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_promise_ends_when_its_candidate_dies() {
    let config = Config {
        fast_elections: false,
        ..Config::shipped()
    };
    passes(config, async |world| {
        world.chain.without_gas.replace(world.tokens());
        world.network.isolate(&[Token(3)]);
        let candidate = world.replica(Token(2)).unwrap();
        let has_ballots = async || {
            let notices = &candidate.machine.state().notices;
            notices.iter().any(|it| matches!(it, Notice::CannotPay(_)))
        };
        world.until("node 2 has its ballots", has_ballots).await;
        world.power_off(Token(2));
        world.network.heal();
        let healed = now_ms();
        world.write_through(Token(3)).await;
        assert!(now_ms() - healed < 3_000, "{} ms", now_ms() - healed);
    });
}

#[test]
#[ignore = ".ci/search"]
fn short_pauses_do_not_delay_a_later_failover() {
    passes(Config::shipped(), async |world| {
        world.until_window_opens().await;
        let leader = world.process(Token(3));
        for _ in 0..15 {
            leader.pause(350).await;
            sleep_ms(400).await;
        }
        let ((), pause_ms) = tokio::join!(leader.pause(8_000), longest_pause_ms(Token(1), 4_000));
        assert!(pause_ms < 2_500, "{pause_ms} ms");
    });
}

#[test]
#[ignore = ".ci/search"]
fn four_and_five_voters_survive_the_death_of_the_leader_while_a_follower_is_stopped() {
    for nodes in [4, 5] {
        passes(voters(nodes), async |world| {
            every(1_000, operation);
            let disk = world.shut_down(Token(1)).await;
            sleep_ms(2_000).await;
            world.power_off(world.leader());
            world.start(Token(1), disk);
            verify_without_recovery(world).await;
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn rounds_in_quick_succession_share_one_recording() {
    passes(Config::shipped(), async |world| {
        world.until_window_opens().await;
        let term = world.chain.view().term;
        for _ in 0..3 {
            world.process(world.leader()).pause(1_400).await;
            sleep_ms(7_000).await;
        }
        let leader = world.replica(world.leader()).unwrap();
        assert_eq!((leader.status().round, world.chain.view().term), (3, term));
        world.until_window_opens().await;
        assert_eq!(world.chain.view().term.0, term.0 + 1);
    });
}

#[test]
#[ignore = ".ci/search"]
fn five_voters_keep_fast_elections_while_one_lacks_the_chain() {
    passes(voters(5), async |world| {
        world.until_window_opens().await;
        world.replica(Token(1)).unwrap().set_blind(true);
        power_cycle(world, &[Token(5)], 1_500).await;
        world.write_through(Token(5)).await;
        sleep_ms(2_000).await;
        world.chain.is_unreachable.set(true);
        world.power_off(world.leader());
        assert!(longest_pause_ms(Token(2), 3_000).await < 1_500);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_without_the_chain_hands_over_so_that_a_restarted_voter_is_served() {
    passes(voters(5), async |world| {
        world.until_window_opens().await;
        world.replica(Token(4)).unwrap().set_blind(true);
        power_cycle(world, &[Token(5)], 2_000).await;
        assert_eq!(world.leader(), Token(4));
        let ((), pause_ms) = tokio::join!(
            world.write_through(Token(5)),
            longest_pause_ms(Token(3), 45_000)
        );
        assert!(pause_ms < 1_000, "{pause_ms} ms");
    });
}

#[test]
#[ignore = ".ci/search"]
fn four_and_five_voters_survive_a_dead_node_and_a_crash_of_the_leader() {
    for nodes in [4, 5] {
        passes(voters(nodes), async |world| {
            every(1_000, operation);
            world.power_off(Token(1));
            sleep_ms(2_000).await;
            power_cycle(world, &[world.leader()], 0).await;
            verify_without_recovery(world).await;
        });
    }
}
