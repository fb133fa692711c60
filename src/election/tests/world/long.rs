//! Long and large runs: an hour on a bad network, an idle hour, and the traffic of fifty nodes.

use crate::story::history;
use crate::world::World;
use synod_election::Settings;
use synod_wire::Token;

const HOUR_MS: u64 = 3_600_000;

/// A cluster of `n` nodes that all follow one leader, and the time that took.
fn settled(n: u64) -> (World, u64) {
    settled_with(n, Settings::lan())
}

fn settled_with(n: u64, settings: Settings) -> (World, u64) {
    let mut world = World::new(n, n);
    world.settings = settings;
    for token in world.tokens() {
        world.start(token);
    }
    let began = world.now;
    while !world.is_settled() {
        world.advance(50);
        assert!(world.now - began < 10_000, "{}", history(&world));
    }
    let took = world.now - began;
    (world, took)
}

#[test]
fn forty_seconds_at_20_percent_loss_depose_no_living_leader() {
    leader_survives_loss(40);
}

#[test]
#[ignore = ".ci/search"]
fn an_hour_at_20_percent_loss_deposes_no_living_leader() {
    leader_survives_loss(3_600);
}

fn leader_survives_loss(seconds: u32) {
    let (mut world, _) = settled(3);
    world.network.loss_percent = 20;
    world.network.delay_max_ms = 40;
    let mut written = 0;
    for _ in 0..seconds {
        world.advance(1_000);
        written += u32::from(world.write());
    }
    assert_eq!(world.contract.elections.len(), 1, "{}", history(&world));
    assert!(written > seconds * 35 / 36, "only {written} writes");
}

#[test]
fn an_idle_minute_has_no_election_no_ballot_and_no_transaction() {
    stays_idle(HOUR_MS / 60);
}

#[test]
#[ignore = ".ci/search"]
fn an_idle_hour_has_no_election_no_ballot_and_no_transaction() {
    stays_idle(HOUR_MS);
}

fn stays_idle(duration_ms: u64) {
    let (mut world, _) = settled(3);
    world.advance(5_000);
    world.trace.clear();
    world.frames.clear();
    world.signed_at = None;
    let transactions = world.contract.view.term;
    world.advance(duration_ms);
    // A certificate that the contract refuses would appear in the trace too.
    assert!(world.trace.is_empty(), "{}", history(&world));
    assert_eq!(world.contract.view.term, transactions);
    assert_eq!(world.signed_at, None, "a ballot");
    let beats = duration_ms / world.settings.heartbeat_ms;
    for (token, frames) in &world.frames {
        assert!(frames.abs_diff(beats) <= 1, "{token}: {frames} of {beats}");
    }
}

/// `--no-preempt`. By default the highest id takes over once it has been alive for half a minute.
#[test]
fn without_preemption_a_higher_id_never_takes_over() {
    for preempt_after_ms in [None, Settings::lan().preempt_after_ms] {
        let settings = Settings {
            preempt_after_ms,
            ..Settings::lan()
        };
        let (mut world, _) = settled_with(3, settings);
        world.kill(Token(3));
        world.advance(5_000);
        let leader = world.is_leading();
        assert_eq!(leader, Some(Token(2)), "{}", history(&world));
        world.start(Token(3));
        world.advance(60_000);
        let stays = world.is_leading() == leader;
        assert_eq!(stays, preempt_after_ms.is_none(), "{}", history(&world));
    }
}

#[test]
fn ten_nodes_elect_a_leader_and_each_sends_no_more_than_in_a_cluster_of_three() {
    count_frames(&[3, 10]);
}

#[test]
#[ignore = ".ci/search"]
fn fifty_nodes_elect_a_leader_and_each_sends_no_more_than_in_a_cluster_of_three() {
    count_frames(&[3, 10, 50]);
}

/// docs/design/elections.md has the formula.
fn count_frames(sizes: &[u64]) {
    const SECONDS: u64 = 10;
    for &n in sizes {
        let (mut world, first) = settled(n);
        world.advance(2_000);
        world.frames.clear();
        world.advance(SECONDS * 1_000);
        let beats = SECONDS * 1_000 / world.settings.heartbeat_ms;
        for (token, frames) in &world.frames {
            assert!(frames.abs_diff(beats) <= 1, "{token} of {n}: {frames}");
        }
        world.frames.clear();
        world.kill(Token(n));
        let killed = world.now;
        while world.is_leading().is_none_or(|leader| leader == Token(n)) {
            world.advance(50);
            assert!(world.now - killed < 10_000, "{}", history(&world));
        }
        let next = world.now - killed;
        let quiet = (n - 1) * next / world.settings.heartbeat_ms;
        let election = world.frames.values().sum::<u64>().saturating_sub(quiet);
        println!(
            "{n} nodes: first leader after {first} ms, the next after {next} ms with {election} frames; {} a second and node at rest",
            beats / SECONDS
        );
    }
}
