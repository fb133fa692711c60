//! Planned changes of the leader fail no request, and need no owner.

use super::{longest_pause_ms, passes};
use crate::client::Client;
use crate::replica::Input;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::Config;
use std::cell::Cell;
use synod_election::Settings;
use synod_wire::Token;

/// Writes and reads through a node during `step`. Each request must succeed, without a pause that users would notice.
async fn serving(node: Token, step: impl Future<Output = ()>) {
    let is_done = Cell::new(false);
    let client = async || {
        while !is_done.get() {
            let began = now_ms();
            Client::at(node).put("key", 8, 0).await.unwrap();
            Client::at(node).read_all(0).await.unwrap();
            assert!(
                now_ms() - began < 500,
                "a pause of {} ms from {began}",
                now_ms() - began
            );
            sleep_ms(30).await;
        }
    };
    tokio::join!(client(), client(), async {
        step.await;
        is_done.set(true);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_move_and_a_preemption_fail_no_request_while_blocks_have_stopped() {
    let timing = Settings {
        preempt_after_ms: Some(100),
        ..Config::shipped().timing
    };
    passes(
        Config {
            timing,
            ..Config::shipped()
        },
        async |world| {
            world.until_window_opens().await;
            world.chain.is_halted.set(true);
            serving(Token(2), async {
                world.replica(Token(3)).unwrap().move_leader(Token(1));
                for leader in [1, 3] {
                    world
                        .until("the leader has moved", async || {
                            world.replica(Token(leader)).unwrap().leads()
                        })
                        .await;
                }
            })
            .await;
            // The recording of node 1 is mined late.
            world.chain.is_halted.set(false);
            sleep_ms(3_000).await;
            world.verify().await;
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_move_through_a_halted_chain_pauses_writes_no_longer_than_a_failover() {
    let config = Config {
        confirmations: 12,
        ..Config::shipped()
    };
    passes(config, async |world| {
        world.power_off(Token(1));
        sleep_ms(3_000).await;
        let term = world.chain.view().term;
        world.chain.is_halted.set(true);
        world.replica(Token(3)).unwrap().move_leader(Token(2));
        let pause_ms = longest_pause_ms(Token(2), 25_000).await;
        assert!((1_000..5_500).contains(&pause_ms), "{pause_ms} ms");
        assert_eq!(world.chain.view().term, term);
        world.chain.is_halted.set(false);
        assert!(longest_pause_ms(Token(2), 10_000).await < 5_500);
        world.verify().await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn the_last_two_nodes_can_restart_cleanly_in_turn() {
    for config in [Config::shipped(), Config::deployed()] {
        passes(config, async |world| {
            world.power_off(Token(1));
            sleep_ms(7_000).await;
            for _ in 0..2 {
                let leader = world.leader();
                world.start(leader, world.shut_down(leader).await);
                world.verify().await;
                assert_ne!(world.leader(), leader);
            }
        });
    }
}

#[test]
fn a_follower_stops_only_once_the_new_leader_could_serve_it_again() {
    passes(Config::shipped(), async |world| {
        world.until_window_opens().await;
        world.power_off(Token(3));
        world
            .until("node 2 leads", async || world.leader() == Token(2))
            .await;
        world.start(Token(1), world.shut_down(Token(1)).await);
        world.verify().await;
    });
}

/// Node 2's last heartbeat predates the entry that began the term, so it seems to be behind node 1.
#[test]
#[ignore = ".ci/search"]
fn the_highest_id_wins_right_after_a_forced_election() {
    passes(Config::deployed(), async |world| {
        let (term, leader) = (world.chain.view().term, world.replica(Token(3)).unwrap());
        leader.tell(Input::CallElection);
        world
            .until("the election is over", async || {
                world.chain.view().term > term
            })
            .await;
        sleep_ms(600).await;
        world.write_through(Token(3)).await;
        world.shut_down(Token(3)).await;
        world.verify().await;
        assert_eq!(world.leader(), Token(2));
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_rolling_restart_fails_no_request() {
    passes(Config::shipped(), async |world| {
        for (node, other) in [(3, 1), (2, 3), (1, 2)].map(|(a, b)| (Token(a), Token(b))) {
            serving(other, async {
                world.start(node, world.shut_down(node).await);
                world
                    .until("the node has caught up", async || world.has_caught_up(node))
                    .await;
            })
            .await;
        }
        world.verify().await;
    });
}

/// The old leader is still waiting to tell the removed node, and must not append that node's removal afterwards.
#[test]
#[ignore = ".ci/search"]
fn a_hand_over_right_after_a_removal_elects_the_successor() {
    passes(Config::deployed(), async |world| {
        let [leader, removed, successor] = world.by_role().try_into().unwrap();
        sleep_ms(2_000).await;
        world.remove(&[removed]).await;
        world.power_off(removed);
        world.until_members_vote().await;
        sleep_ms(1_000).await;
        world.replica(leader).unwrap().move_leader(successor);
        let has_moved = async || world.replica(successor).unwrap().leads();
        world.until("the successor leads", has_moved).await;
        world.verify().await;
    });
}
