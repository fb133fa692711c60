//! Fast elections: a failover needs no chain, the contract learns of it later, and a stale disk loses nothing.

use super::recovery::restarts;
use super::{longest_pause_ms, passes};
use crate::client::Client;
use crate::faults::power_cycle;
use crate::replica::Input;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::{Config, World};
use synod_election::{Notice, Settings};
use synod_wire::message::Cold;
use synod_wire::{Authentic, Message, Token};

/// Returns the time until `successor` has committed a write as the leader.
async fn takeover_ms(world: &World, successor: u64) -> u64 {
    let (began, replica) = (now_ms(), world.replica(Token(successor)).unwrap());
    world
        .until("the successor leads", async || replica.leads())
        .await;
    world.write_through(Token(successor)).await;
    now_ms() - began
}

async fn until_recorded(world: &World, leader: u64) {
    let replica = world.replica(Token(leader)).unwrap();
    let is_recorded = async || replica.leads() && replica.status().round == 0;
    world.until("the leader is recorded", is_recorded).await;
    assert_eq!(world.chain.view().leader, Some(Token(leader)));
}

#[test]
#[ignore = ".ci/search"]
fn five_voters_survive_two_leaders_without_the_chain() {
    passes(
        Config {
            nodes: 5,
            ..Config::shipped()
        },
        async |world| {
            world.until_window_opens().await;
            let term = world.chain.view().term;
            world.chain.is_unreachable.set(true);
            for leader in [5, 4] {
                world.power_off(Token(leader));
                assert!(takeover_ms(world, leader - 1).await < 1_100);
            }
            world.chain.is_unreachable.set(false);
            until_recorded(world, 3).await;
            assert_eq!(world.chain.view().term.0, term.0 + 1);
            world.verify().await;
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn one_dead_node_and_a_later_crash_of_a_follower_need_no_owner() {
    for dead in [2, 3] {
        passes(Config::shipped(), async move |world| {
            world.until_window_opens().await;
            world.power_off(Token(dead));
            sleep_ms(5_000).await;
            power_cycle(world, &[Token(1)], 100).await;
            world.verify().await;
        });
    }
}

fn five_voters_with_short_logs() -> Config {
    Config {
        nodes: 5,
        snapshot_after_bytes: 1 << 10,
        ..Config::shipped()
    }
}

/// Node 3 leads, and writes so much that nodes 4 and 5 will need a Raft snapshot.
async fn leave_two_voters_behind(world: &World, key_count: usize, value_len: usize) {
    world.until_window_opens().await;
    world.network.isolate(&[Token(4), Token(5)]);
    takeover_ms(world, 3).await;
    for number in 0..30 {
        let key = format!("key{}", number % key_count);
        Client::at(Token(3)).put(&key, value_len, 0).await.unwrap();
        sleep_ms(20).await;
    }
}

fn restart_at_once(world: &World, token: Token) {
    let disk = world.power_off(token);
    world.start(token, disk);
}

/// The next round has a majority, but two of its voters need a Raft snapshot that only two others can confirm.
#[test]
#[ignore = ".ci/search"]
fn a_round_that_cannot_commit_without_a_restarted_voter_gives_way_to_the_chain() {
    for blind in [None, Some(Token(2))] {
        passes(five_voters_with_short_logs(), async move |world| {
            leave_two_voters_behind(world, 1, 1_000).await;
            world.network.heal();
            // Both follow the round by then, but have not caught up.
            sleep_ms(400).await;
            restart_at_once(world, Token(3));
            let blind = blind.and_then(|it| world.replica(it));
            blind.iter().for_each(|it| it.set_blind(true));
            let began = now_ms();
            world.write_through(Token(1)).await;
            let limit_ms = if blind.is_some() { 60_000 } else { 30_000 };
            assert!(now_ms() - began < limit_ms, "{} ms", now_ms() - began);
            blind.iter().for_each(|it| it.set_blind(false));
            world.verify().await;
        });
    }
}

/// They catch up over a slow link, once from the log and once from a Raft snapshot that they have begun to receive.
#[test]
#[ignore = ".ci/search"]
fn a_restricted_leader_waits_for_followers_that_are_catching_up() {
    for needs_snapshot in [false, true] {
        let config = Config {
            quota_bytes: 4 << 20,
            snapshot_after_bytes: if needs_snapshot { 1 << 10 } else { 4 << 20 },
            ..five_voters_with_short_logs()
        };
        passes(config, async move |world| {
            leave_two_voters_behind(world, 30, 20_000).await;
            sleep_ms(5_000).await;
            world.network.bytes_per_ms.set(Some(30));
            world.network.heal();
            let receives = |it| world.disk(Token(it)).has("snapshot.part");
            let has_begun = async || !needs_snapshot || receives(4) && receives(5);
            world.until("both are catching up", has_begun).await;
            sleep_ms(1_000).await;
            restart_at_once(world, Token(3));
            let (began, mut last_round) = (now_ms(), 0);
            let nodes = [1, 2].map(|it| world.replica(Token(it)).unwrap());
            let has_leader = async || {
                last_round = last_round.max(nodes[0].status().round);
                nodes.iter().any(|it| it.leads())
            };
            world.until("a node leads", has_leader).await;
            assert!(now_ms() - began > 8_000, "they caught up too quickly");
            assert_eq!(last_round, 1);
            world.network.bytes_per_ms.set(None);
            world.verify().await;
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn both_followers_can_restart_together() {
    passes(Config::shipped(), async |world| {
        world.until_window_opens().await;
        power_cycle(world, &[Token(1), Token(2)], 100).await;
        world.verify().await;
        world.until_window_opens().await;
    });
}

/// Node 2 asks for a cold start's ballots, and the leader then resumes. Its recording has the same term.
#[test]
#[ignore = ".ci/search"]
fn an_abandoned_cold_start_does_not_stall_a_later_recording() {
    let config = Config {
        confirmations: 6,
        ..Config::shipped()
    };
    passes(config, async |world| {
        world.until_window_opens().await;
        let (term, leader) = (world.chain.view().term, world.process(Token(3)));
        tokio::join!(leader.pause(8_000), power_cycle(world, &[Token(1)], 100));
        world.until_window_opens().await;
        sleep_ms(32_000).await;
        assert_eq!(world.chain.view().term, term);
        world.power_off(Token(3));
        takeover_ms(world, 2).await;
        until_recorded(world, 2).await;
        assert_eq!(world.chain.view().term.0, term.0 + 1);
    });
}

/// Node 2 leads a round, and asks for a cold start's ballots while node 1 is paused. It is recorded in that term once
/// node 1 is back. The restarted node 3 has signed no such ballot, and so gives no Raft vote.
#[test]
#[ignore = ".ci/search"]
fn a_recording_after_a_failed_cold_start_needs_no_vote_of_a_recovering_node() {
    let config = Config {
        confirmations: 6,
        ..Config::shipped()
    };
    passes(config, async |world| {
        world.until_window_opens().await;
        world.chain.without_gas.replace(world.tokens());
        let disk = world.power_off(Token(3));
        takeover_ms(world, 2).await;
        world.start(Token(3), disk);
        world.process(Token(1)).pause(9_000).await;
        world.chain.without_gas.take();
        world.write_through(Token(2)).await;
        let pause_ms = longest_pause_ms(Token(2), 12_000).await;
        assert!(pause_ms < 1_000, "{pause_ms} ms");
        assert!(world.has_caught_up(Token(3)));
        assert_eq!(restarts(world, Token(2)), (0, 0));
        world.verify().await;
    });
}

/// Node 3 asks for a cold start's ballots in vain, and then leads on. Returns its last heartbeat and request before that.
async fn capture_a_cold_request(world: &World) -> [Authentic<Message>; 2] {
    world.network.captured.replace(Some(Vec::new()));
    let absent = world.process(Token(2));
    tokio::join!(absent.pause(8_000), power_cycle(world, &[Token(1)], 100));
    let mut frames = world.network.captured.take().unwrap();
    frames.retain(|it| it.from() == Token(3));
    world.until_window_opens().await;
    let kinds: [fn(&Message) -> bool; 2] = [
        |it| matches!(it, Message::Heartbeat(_)),
        |it| matches!(it, Message::BallotRequest { cold_start, .. } if *cold_start == Cold::Yes),
    ];
    kinds.map(|is| frames.iter().rfind(|it| is(it.value())).unwrap().clone())
}

/// Stands for a withheld transaction that records node 3 with the ballots of nodes 2 and 3.
async fn record_node_3(world: &World) {
    let mut contract = world.chain.mine().await;
    contract.mine(now_ms());
    contract.view.term.0 += 1;
    contract.view.elected_block = contract.view.block.number;
    let term = contract.view.term;
    contract.elections.insert(term, Token(3));
}

/// Node 3 lacks a round's write, and is recorded while node 1 is up to date. It misses a reorganisation, in which node 1
/// restarts from an old disk and signs a replayed request, and after which the recording is mined again.
#[test]
#[ignore = ".ci/search"]
fn a_recorded_winner_does_not_take_a_restarted_voter_for_an_up_to_date_one() {
    let config = Config {
        confirmations: 12,
        timing: Settings {
            ballot_ttl_s: 60,
            ..Config::shipped().timing
        },
        ..Config::shipped()
    };
    passes(config, async |world| {
        world.until_window_opens().await;
        world.chain.without_gas.replace(world.tokens());
        let stale = world.copy_disk(Token(1));
        let frames = capture_a_cold_request(world).await;
        world.network.isolate(&[Token(3)]);
        takeover_ms(world, 2).await;
        world.network.isolate(&[Token(2)]);
        let (before, cuts) = (world.chain.view(), &world.network.cuts);
        cuts.borrow_mut().remove(&(Token(1), Token(3)));
        sleep_ms(3_000).await;
        record_node_3(world).await;
        sleep_ms(2_000).await;

        let winner = world.replica(Token(3)).unwrap();
        winner.set_blind(true);
        world.power_off(Token(1));
        world.chain.reorganise_to(before);
        world.start(Token(1), stale);
        for frame in frames.iter().cycle().take(200) {
            sleep_ms(50).await;
            if let Some(voter) = world.replica(Token(1)) {
                voter.tell(Input::Frame(Box::new(frame.clone())));
            }
        }
        record_node_3(world).await;
        sleep_ms(1_000).await;
        let voter = world.replica(Token(1)).unwrap();
        let has_signed = Notice::ColdStart(world.chain.view().term);
        assert!(voter.machine.state().notices.contains(&has_signed));
        cuts.borrow_mut().remove(&(Token(3), Token(1)));
        winner.set_blind(false);
        assert!(longest_pause_ms(Token(3), 8_000).await > 7_000);
        world.network.heal();
        world.chain.without_gas.take();
        world.verify().await;
    });
}

#[test]
fn a_removed_member_is_not_elected() {
    passes(
        Config {
            nodes: 5,
            ..Config::shipped()
        },
        async |world| {
            world.until_window_opens().await;
            world.remove(&[Token(4)]).await;
            sleep_ms(1_000).await;
            world.chain.is_unreachable.set(true);
            world.power_off(Token(5));
            assert!(takeover_ms(world, 3).await < 1_100);
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_that_pauses_while_blocks_have_stopped_causes_no_lasting_outage() {
    for (config, limit_ms) in [(Config::shipped(), 500), (Config::deployed(), 35_000)] {
        passes(config, async move |world| {
            sleep_ms(1_000).await;
            world.chain.is_halted.set(true);
            world.process(Token(3)).pause(10_000).await;
            let resumed = now_ms();
            world.until_ready().await;
            assert!(now_ms() - resumed < limit_ms, "{} ms", now_ms() - resumed);
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn packet_loss_and_distance_cause_no_election() {
    passes(
        Config {
            delay_ms: 50,
            ..Config::shipped()
        },
        async |world| {
            world.until_window_opens().await;
            world.network.loss_percent.set(20);
            let (term, end) = (world.chain.view().term, now_ms() + 40_000);
            while now_ms() < end {
                Client::anywhere().put("key", 8, 0).await.unwrap();
                assert!(world.replicas().iter().all(|it| it.status().round == 0));
            }
            assert_eq!(world.chain.view().term, term);
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_failover_needs_no_chain_and_is_recorded_when_it_returns() {
    let outages: [fn(&World, bool); 3] = [
        |world, is_on| world.chain.is_unreachable.set(is_on),
        |world, is_on| world.chain.is_halted.set(is_on),
        |world, is_on| {
            *world.chain.without_gas.borrow_mut() = if is_on {
                world.tokens()
            } else {
                vec![Token(2)]
            }
        },
    ];
    for outage in outages {
        passes(Config::shipped(), async move |world| {
            world.until_window_opens().await;
            outage(world, true);
            world.network.isolate(&[Token(3)]);
            assert!(takeover_ms(world, 2).await < 1_100);
            world.network.heal();
            sleep_ms(5_000).await;
            world.until_ready().await;
            assert_eq!(
                (world.leader(), world.chain.view().leader),
                (Token(2), Some(Token(3)))
            );
            outage(world, false);
            until_recorded(world, 2).await;
            world.chain.mine().await.vote_out(now_ms());
            until_recorded(world, 3).await;
            world.verify().await;
        });
    }
}

#[test]
#[ignore = ".ci/search"]
fn a_replaced_leader_commits_nothing_with_a_stale_disk() {
    passes(Config::shipped(), async |world| {
        world.until_window_opens().await;
        let stale = world.copy_disk(Token(1));
        world.chain.without_gas.replace(vec![Token(1), Token(2)]);
        world.network.isolate(&[Token(3)]);
        takeover_ms(world, 2).await;
        world.power_off(Token(1));
        world.network.heal();
        world.network.isolate(&[Token(2)]);
        world.start(Token(1), stale);
        let end = now_ms() + 25_000;
        while now_ms() < end {
            assert!(Client::at(Token(3)).put("fork", 8, 0).await.is_err());
            assert!(Client::at(Token(3)).read_all(0).await.is_err());
        }
        assert!(!world.has_caught_up(Token(1)));
        world.network.heal();
        world.chain.without_gas.take();
        world.verify().await;
    });
}
