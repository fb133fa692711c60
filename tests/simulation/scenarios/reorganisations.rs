//! A shallow reorganisation together with a disk that forgets its vote, and what the rules against that cost.

use super::recovery::restarts;
use super::{limits, longest_pause_ms, passes, violates};
use crate::client::Client;
use crate::disk::Disk;
use crate::history::Property::Agreement;
use crate::scheduler::{now_ms, sleep_ms};
use crate::workload::every;
use crate::world::{Config, World};
use futures_util::future::join_all;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_election::Stall;
use synod_log::FeatureLevel;
use synod_wire::Token;
use tokio::time::timeout;

fn voters(nodes: u64) -> Config {
    Config {
        nodes,
        confirmations: 12,
        ..Config::shipped()
    }
}

fn on_chain(nodes: u64) -> Config {
    Config {
        fast_elections: false,
        ..voters(nodes)
    }
}

fn without_rules(config: Config) -> Config {
    Config {
        confirmations: 0,
        ..config
    }
}

/// Writes everywhere while these nodes are cut off, and then brings them back.
async fn go_on_without(world: &World, away: &[Token], ms: u64) {
    world.network.heal();
    world.network.isolate(away);
    every(500, async || Client::anywhere().put("key", 8, 0).await);
    sleep_ms(ms).await;
    world.network.heal();
    world.verify().await;
}

/// The lowest ids, a bare majority, elect a successor on chain and try to commit. The chain removes that election, and
/// node 1 restarts from this disk beside the old leader.
async fn forget_an_election(world: &World, disk: Arc<Disk>) {
    let tokens = world.tokens();
    let (majority, old) = tokens.split_at(tokens.len() / 2 + 1);
    // The leader closes its window.
    world.network.isolate(&majority[1..]);
    sleep_ms(2_000).await;
    let (leader, term) = (world.process(world.leader()), world.chain.view().term);
    world.network.heal();
    world.network.isolate(old);
    let meanwhile = async {
        world
            .until("a successor is elected", async || {
                world.chain.view().term > term
            })
            .await;
        let _ = timeout(Duration::from_secs(4), world.write_through(Token(1))).await;
        // A rival's transaction that is still pending would repeat the election.
        sleep_ms(world.config.block_ms).await;
        world.power_off(Token(1));
        world.chain.reorganise();
        world.network.isolate(&[Token(1)]);
        world.start(Token(1), disk);
        // The successor and its other voters would repeat their election before the old leader is back.
        let others = majority[1..].iter();
        join_all(others.map(async |it| world.process(*it).pause(15_000).await)).await;
    };
    tokio::join!(leader.pause(15_000), meanwhile);
    go_on_without(world, &majority[1..], 8_000).await;
}

async fn with_a_stale_disk(world: &World) {
    forget_an_election(world, world.copy_disk(Token(1))).await;
}

async fn with_a_lost_disk(world: &World) {
    forget_an_election(world, Arc::default()).await;
}

#[test]
#[ignore = ".ci/search"]
fn five_and_seven_voters_survive_a_forgotten_election() {
    passes(voters(5), with_a_stale_disk);
    passes(voters(5), with_a_lost_disk);
    passes(voters(7), with_a_stale_disk);
    violates(Agreement, without_rules(voters(5)), with_a_stale_disk);
}

#[test]
fn three_voters_survive_a_forgotten_election_from_level_6_on() {
    passes(voters(3), with_a_stale_disk);
    let level = FeatureLevel::V5;
    violates(Agreement, Config { level, ..voters(3) }, with_a_stale_disk);
}

#[test]
#[ignore = ".ci/search"]
fn a_lost_disk_does_not_revive_the_old_leader_of_three() {
    let level = FeatureLevel::V5;
    passes(Config { level, ..voters(3) }, with_a_lost_disk);
    passes(voters(3), with_a_lost_disk);
    violates(Agreement, without_rules(voters(3)), with_a_lost_disk);
}

#[test]
#[ignore = ".ci/search"]
fn a_lost_disk_of_three_needs_its_owner_only_beside_a_dead_voter() {
    passes(voters(3), async |world| {
        world.power_off(Token(1));
        world.start(Token(1), Arc::default());
        world.verify().await;
        world.power_off(Token(2));
        sleep_ms(2_000).await;
        world.power_off(Token(1));
        world.start(Token(1), Arc::default());
        assert!(longest_pause_ms(Token(3), 10_000).await > 9_000);
        let stall = world.replica(Token(1)).unwrap().status().stall;
        assert!(matches!(stall, Some(Stall::ColdStart { .. })), "{stall:?}");
        limits::recover();
        world.verify().await;
    });
}

/// The owners vote node 3 out, and node 1 and one other node elect a successor. The chain then removes both the election
/// and the vacancy before it, and node 1 restarts from an old disk beside node 3.
async fn forget_an_election_after_a_vacancy(world: &World, old_leader_votes: bool) {
    let (before, disk) = (world.chain.view(), world.copy_disk(Token(1)));
    let absent = world.replica(Token(if old_leader_votes { 2 } else { 3 }));
    let absent = absent.unwrap();
    absent.set_blind(true);
    world.network.isolate(&[absent.peer.token]);
    world.chain.mine().await.vote_out(now_ms());
    let is_elected = async || world.chain.view().leader.is_some();
    world.until("a successor is elected", is_elected).await;
    let write = timeout(Duration::from_secs(4), world.write_through(Token(1))).await;
    assert_eq!(write.is_ok(), old_leader_votes);
    world.power_off(Token(1));
    world.network.heal();
    world.network.isolate(&[Token(2)]);
    world.chain.reorganise_to(before);
    world.start(Token(1), disk);
    absent.set_blind(false);
    go_on_without(world, &[Token(2)], 15_000).await;
}

#[test]
#[ignore = ".ci/search"]
fn after_a_vacancy_only_the_vote_of_the_last_leader_ends_the_wait() {
    for old_leader_votes in [false, true] {
        passes(on_chain(3), async move |world| {
            forget_an_election_after_a_vacancy(world, old_leader_votes).await;
        });
    }
}

/// Four vote for node 4, but node 2 gets none of its entries. The old leader then resumes with nodes 1 and 2.
async fn resume_beside_a_voter_without_the_write(world: &World) {
    let (copy, leader) = (world.copy_disk(Token(1)), world.process(Token(5)));
    world.network.isolate(&[Token(5)]);
    let meanwhile = async {
        let log = world.replica(Token(2)).unwrap().store.clone();
        let raft_term = log.status().raft_term;
        while log.status().raft_term == raft_term {
            sleep_ms(1).await;
        }
        world.network.cuts.borrow_mut().insert((Token(4), Token(2)));
        world.write_through(Token(4)).await;
        assert_eq!(log.status().position.raft_term, raft_term);
        world.power_off(Token(1));
        world.network.isolate(&[Token(3), Token(4)]);
        world.chain.reorganise();
        world.start(Token(1), copy);
    };
    tokio::join!(leader.pause(8_000), meanwhile);
    go_on_without(world, &[Token(3), Token(4)], 30_000).await;
}

#[test]
#[ignore = ".ci/search"]
fn a_restored_leader_does_not_resume_with_a_stale_disk() {
    let config = Config {
        delay_ms: 10,
        ..on_chain(5)
    };
    passes(config.clone(), resume_beside_a_voter_without_the_write);
    violates(
        Agreement,
        without_rules(config),
        resume_beside_a_voter_without_the_write,
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_window_does_not_count_a_new_session_with_a_listed_incarnation() {
    passes(voters(5), async |world| {
        let (before, copy) = (world.chain.view(), world.copy_disk(Token(1)));
        world.restart(Token(1)).await;
        world.until_ready().await;
        world.until_window_opens().await;
        let (leader, listed) = (
            world.replica(Token(5)).unwrap(),
            world.replica(Token(1)).unwrap().peer,
        );
        leader.set_blind(true);
        world.network.isolate(&[Token(4), Token(5)]);
        world.write_through(Token(1)).await;
        world.chain.without_gas.replace(world.tokens());
        world.power_off(Token(1));
        world.network.isolate(&[Token(1)]);
        sleep_ms(2_000).await;
        world.chain.reorganise_to(before);
        world.start(Token(1), copy);
        sleep_ms(3_000).await;
        assert_eq!(world.replica(Token(1)).unwrap().peer, listed);
        leader.set_blind(false);
        sleep_ms(1_000).await;
        world.chain.without_gas.take();
        go_on_without(world, &[Token(2), Token(3)], 5_000).await;
    });
}

/// With node 1 dead and node 2 cut off, a bare majority elects node 4.
async fn begin_a_term_without_a_window(world: &World) {
    world.network.isolate(&[Token(2)]);
    sleep_ms(2_000).await;
    world.replica(Token(5)).unwrap().move_leader(Token(4));
}

async fn name_briefly(world: &World, winner: Token, terms_ahead: u64) {
    let (before, mut fork) = (world.chain.view(), world.chain.view());
    (fork.term.0, fork.leader) = (before.term.0 + terms_ahead, Some(winner));
    world.chain.reorganise_to(fork);
    sleep_ms(1_000).await;
    world.chain.reorganise_to(before);
}

async fn assert_no_window_opens(world: &World) {
    sleep_ms(2_000).await;
    for _ in 0..100 {
        sleep_ms(100).await;
        for replica in world.replicas() {
            assert!(
                !replica.status().can_elect_without_chain,
                "{:?}",
                replica.peer
            );
        }
    }
}

/// After the chain has named a dead node as the winner of a term, no round is possible until the next election.
fn a_removed_winner_ends_all_windows(terms_ahead: u64, is_open: bool) {
    passes(voters(5), async move |world| {
        world.until_window_opens().await;
        world.power_off(Token(1));
        if !is_open {
            begin_a_term_without_a_window(world).await;
        }
        sleep_ms(6_000).await;
        world.chain.without_gas.replace(world.tokens());
        name_briefly(world, Token(1), terms_ahead).await;
        world.network.heal();
        assert_no_window_opens(world).await;
        world.chain.without_gas.take();
        world.until_window_opens().await;
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn no_window_opens_in_a_term_that_a_reorganisation_has_brought_back() {
    // After any window in this term, the nodes would defer the later term.
    a_removed_winner_ends_all_windows(1, false);
    // Above, the leader also loses its Raft term. Here it goes on, so only the window's term keeps the window shut.
    passes(without_rules(voters(5)), async |world| {
        world.power_off(Token(1));
        begin_a_term_without_a_window(world).await;
        sleep_ms(6_000).await;
        world.chain.without_gas.replace(world.tokens());
        name_briefly(world, Token(4), 1).await;
        world.network.heal();
        assert_no_window_opens(world).await;
        world.chain.without_gas.take();
        world.until_window_opens().await;
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_false_term_far_ahead_causes_restarts_and_no_recording() {
    passes(without_rules(voters(5)), async |world| {
        world.power_off(Token(1));
        begin_a_term_without_a_window(world).await;
        sleep_ms(6_000).await;
        let term = world.chain.view().term;
        name_briefly(world, Token(4), 1_000).await;
        world.network.heal();
        sleep_ms(25_000).await;
        assert_eq!(world.chain.view().term, term);
        // The nodes restart in turn, and the leader hands over once.
        world.until_window_opens().await;
        assert_eq!(world.chain.view().term.0, term.0 + 1);
        assert_eq!(restarts(world, world.leader()), (0, 0));
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_second_winner_of_a_term_ends_its_window() {
    a_removed_winner_ends_all_windows(0, true);
}

fn a_follower_that_alone_saw_a_removed_winner_restarts(winner: Token, terms_ahead: u64) {
    passes(voters(5), async move |world| {
        world.power_off(Token(1));
        begin_a_term_without_a_window(world).await;
        sleep_ms(6_000).await;
        let others = [2, 4, 5].map(|it| world.replica(Token(it)).unwrap());
        others.iter().for_each(|it| it.set_blind(true));
        name_briefly(world, winner, terms_ahead).await;
        others.iter().for_each(|it| it.set_blind(false));
        world.network.heal();
        let term = world.chain.view().term;
        world.until_window_opens().await;
        assert_eq!(world.chain.view().term, term);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_follower_that_alone_saw_two_winners_joins_a_window_again() {
    a_follower_that_alone_saw_a_removed_winner_restarts(Token(1), 0);
}

#[test]
#[ignore = ".ci/search"]
fn a_follower_that_alone_saw_a_later_term_joins_a_window_again() {
    a_follower_that_alone_saw_a_removed_winner_restarts(Token(4), 1);
}

#[test]
#[ignore = ".ci/search"]
fn only_a_reorganisation_that_moves_the_election_costs_a_new_raft_vote() {
    passes(voters(5), async |world| {
        world.until_window_opens().await;
        world.power_off(Token(4));
        world.power_off(Token(5));
        let (log, term) = (
            world.replica(Token(3)).unwrap().store.clone(),
            world.chain.view().term.0 + 1,
        );
        world
            .until("the round is recorded", async || log.applied_term() == term)
            .await;
        for is_moved in [false, true] {
            let (raft_term, mut view) = (log.status().raft_term, world.chain.view());
            view.elected_block += u64::from(is_moved);
            world.chain.reorganise_to(view);
            let pause_ms = longest_pause_ms(Token(1), 3_000).await;
            assert!(pause_ms < 1_000, "{pause_ms} ms");
            assert_eq!(
                (log.status().raft_term > raft_term, log.applied_term()),
                (is_moved, term)
            );
        }
    });
}

/// The time from the death of the leader and `others` to the next write. Blocks come at once, so that their random
/// delay hides nothing.
fn failover_ms(config: Config, others: &'static [Token]) -> u64 {
    let took_ms = Rc::new(Cell::new(0));
    let result = took_ms.clone();
    passes(
        Config {
            block_ms: 1,
            ..config
        },
        async move |world| {
            sleep_ms(4_000 - now_ms()).await;
            for token in others.iter().chain([&world.leader()]) {
                world.power_off(*token);
            }
            let (began, term) = (now_ms(), world.chain.view().term);
            let serves =
                |it: &Rc<crate::replica::Replica>| it.leads() && it.status().stall.is_none();
            while !world.replicas().iter().any(serves) {
                assert!(now_ms() < began + 60_000);
                sleep_ms(1).await;
            }
            world.write_through(world.leader()).await;
            took_ms.set(now_ms() - began);
            assert!(longest_pause_ms(Token(2), 3_000).await < 500);
            assert_eq!(world.chain.view().term.0, term.0 + 1);
        },
    );
    result.get()
}

#[test]
#[ignore = ".ci/search"]
fn only_an_election_on_chain_by_a_bare_majority_is_slower() {
    for (config, others, extra_ms) in [
        (voters(3), &[][..], 0),
        (on_chain(3), &[], 12_500),
        (voters(5), &[], 0),
        (voters(5), &[Token(1)], 0),
        (on_chain(5), &[], 0),
        (on_chain(5), &[Token(1)], 12_500),
    ] {
        let (nodes, is_fast) = (config.nodes, config.fast_elections);
        let [before, after] =
            [without_rules(config.clone()), config].map(|it| failover_ms(it, others));
        println!(
            "{nodes} voters, fast elections: {is_fast}, also dead: {others:?}: {before} ms without the rules, {after} ms with them"
        );
        // The failure detector's phase differs by up to one heartbeat.
        assert!(after <= before + extra_ms + 100);
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_fourth_voter_ends_the_wait_and_a_hand_over_needs_none() {
    passes(on_chain(5), async |world| {
        world.network.isolate(&[Token(1)]);
        world.power_off(Token(5));
        let waits =
            |it| world.replica(Token(it)).unwrap().status().stall == Some(Stall::Confirmations);
        world
            .until("all report the wait", async || (2..=4).all(waits))
            .await;
        world.network.heal();
        assert!(longest_pause_ms(Token(2), 3_000).await < 1_000);
        world.power_off(Token(1));
        world.replica(Token(4)).unwrap().move_leader(Token(3));
        assert!(longest_pause_ms(Token(2), 6_000).await < 4_000);
        assert_eq!(world.leader(), Token(3));
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_restarted_voter_ends_the_wait_from_level_6_on() {
    for (nodes, level) in [
        (3, FeatureLevel::V6),
        (5, FeatureLevel::V6),
        (5, FeatureLevel::V5),
    ] {
        passes(
            Config {
                level,
                ..on_chain(nodes)
            },
            async move |world| {
                let restarted = &world.by_role()[..nodes as usize / 2];
                // The leader's log is the longest.
                let leader = restarted[0];
                world.network.isolate(&[leader]);
                crate::scheduler::spawn(async move {
                    drop(Client::at(leader).put("ahead", 8, 0).await)
                });
                sleep_ms(50).await;
                crate::faults::power_cycle(world, restarted, 0).await;
                world.network.heal();
                let pause_ms = longest_pause_ms(Token(1), 20_000).await;
                assert_eq!(pause_ms < 6_000, level == FeatureLevel::V6, "{pause_ms} ms");
                world.verify().await;
            },
        );
    }
}

#[test]
#[ignore = ".ci/search"]
fn six_voters_heal_a_crash_unaided_while_two_are_dead() {
    for (crashed, after_ms) in [(6..=6, 2_000), (3..=3, 0), (3..=6, 0)] {
        passes(voters(6), async move |world| {
            world.until_window_opens().await;
            world.power_off(Token(1));
            world.power_off(Token(2));
            sleep_ms(after_ms).await;
            crate::faults::power_cycle(world, &Vec::from_iter(crashed.map(Token)), 0).await;
            world.verify().await;
            assert_eq!(restarts(world, world.leader()).1, 0);
        });
    }
}
