//! Each limit at its boundary, and the silence of an idle ledger.

use crate::world::{World, cluster};
use synod_ledger::{Decision, OFFER_TTL_MAX_MS, Settings};
use synod_wire::message::CausalRange;
use synod_wire::signed::FrameSigner;
use synod_wire::trade::Side;
use synod_wire::{Incarnation, Message, Token, Wh};

const ONE: Token = Token(1);
const TWO: Token = Token(2);
const THREE: Token = Token(3);

fn refused(world: &World, token: Token, label: &str) -> u64 {
    let stats = world.nodes[&token].ledger.as_ref().unwrap().stats();
    stats.refused.get(label).copied().unwrap_or_default()
}

fn ask(world: &mut World, first: u64, last: u64) {
    let range = CausalRange {
        author: ONE,
        incarnation: Incarnation(1),
        first,
        last,
    };
    let key = world.nodes[&TWO].key.clone();
    let mut frame_signer = FrameSigner::new(cluster(), TWO, Incarnation(1));
    let frame = frame_signer.sign(&key, Some(THREE), &Message::CausalAsk(range));
    world.send(TWO, THREE, &frame);
    world.advance(300);
}

#[test]
fn held_messages_are_bounded_and_still_drain() {
    let settings = Settings {
        held_per_author_max: 4,
        ..Settings::default()
    };
    let mut world = World::with(3, 1, settings);
    world.cut.insert((ONE, TWO));
    for _ in 0..20 {
        world.order(ONE, Side::Sell, THREE, Wh(1));
    }
    world.advance(5);
    world.cut.clear();
    for _ in 0..20 {
        world.order(ONE, Side::Sell, THREE, Wh(1));
    }
    world.advance(15);
    let held = world.nodes[&TWO].ledger.as_ref().unwrap().buffered();
    assert!(
        (4..=8).contains(&held),
        "{held} held: 4 of each of two authors at the most"
    );
    assert!(world.nodes[&TWO].ledger.as_ref().unwrap().stats().dropped > 0);
    world.advance(10_000);
    assert_eq!(world.unrest(), Vec::<String>::new());
    assert_eq!(
        world.nodes[&TWO]
            .ledger
            .as_ref()
            .unwrap()
            .clock()
            .tick(ONE)
            .sequence,
        40
    );
    assert_eq!(world.nodes[&TWO].accounts.trades().len(), 40);
}

#[test]
fn the_author_with_the_most_held_messages_is_evicted_first() {
    let settings = Settings {
        held_max: 6,
        ..Settings::default()
    };
    let mut world = World::with(3, 1, settings);
    for token in [ONE, THREE] {
        world.cut.insert((token, TWO));
        world.order(token, Side::Sell, TWO, Wh(1));
    }
    world.advance(5);
    world.cut.clear();
    for _ in 0..20 {
        world.order(ONE, Side::Sell, THREE, Wh(1));
    }
    world.order(THREE, Side::Sell, ONE, Wh(1));
    world.advance(15);
    let two = world.nodes[&TWO].ledger.as_ref().unwrap();
    assert!(two.buffered() <= 6 && two.stats().dropped > 0);
    world.advance(10_000);
    assert_eq!(world.unrest(), Vec::<String>::new());
    assert_eq!(world.nodes[&TWO].accounts.trades().len(), 23);
}

#[test]
fn a_node_catches_up_after_a_lag_beyond_every_bound() {
    let settings = Settings {
        held_per_author_max: 4,
        ..Settings::default()
    };
    let mut world = World::with(3, 1, settings);
    for token in [ONE, THREE] {
        world.cut.insert((token, TWO));
    }
    for _ in 0..100 {
        world.order(ONE, Side::Sell, THREE, Wh(1));
    }
    world.advance(5_000);
    world.cut.clear();
    // Node 1 goes silent, so only node 3's clock shows how much node 2 has missed.
    world.order(THREE, Side::Sell, TWO, Wh(1));
    world.advance(20_000);
    assert_eq!(world.unrest(), Vec::<String>::new());
    assert_eq!(
        world.nodes[&TWO]
            .ledger
            .as_ref()
            .unwrap()
            .clock()
            .tick(ONE)
            .sequence,
        100
    );
}

/// Nodes 1 and 3 exchange more messages than are held or kept, and node 2 misses them. Node 1 then dies or survives.
#[test]
fn a_node_that_missed_more_than_peers_keep_asks_for_a_baseline() {
    for lives in [true, false] {
        let settings = Settings {
            held_per_author_max: 4,
            kept_per_author_max: 8,
            ..Settings::default()
        };
        let mut world = World::with(3, 1, settings);
        for token in [ONE, THREE] {
            world.cut.insert((token, TWO));
        }
        for _ in 0..20 {
            world.order(ONE, Side::Sell, THREE, Wh(1));
            world.advance(100);
        }
        if !lives {
            world.kill(ONE);
        }
        world.cut.clear();
        world.order(THREE, Side::Sell, TWO, Wh(1));
        world.advance(10_000);
        let history = world.trace.join("\n");
        assert_eq!(world.unrest(), Vec::<String>::new(), "{history}");
        let trades = world.nodes[&TWO].accounts.trades();
        let settled = trades.iter().filter(|t| t.decision == Decision::Settled);
        assert_eq!(settled.count(), 21, "{history}");
    }
}

/// A member cannot prove that it never sent a message. If two members claim that it did, the log closes its session.
/// That costs it a registration, but no credits are lost.
#[test]
fn two_colluding_members_can_close_another_members_session() {
    let (four, gap_ttl_ms) = (Token(4), Settings::default().gap_ttl_ms);
    let mut world = World::new(4, 1);
    for liar in [ONE, TWO] {
        world.forge(liar, "near-clock");
    }
    let closed = |world: &World, token| world.nodes[&four].accounts.closed(token, Incarnation(1));
    while closed(&world, THREE).is_none() && world.now < 2 * gap_ttl_ms {
        world.step();
    }
    let ends = [ONE, TWO, THREE].map(|token| closed(&world, token));
    assert_eq!(ends, [None, None, Some(0)]);
    assert!(world.now >= gap_ttl_ms, "whoever only lags has that long");
}

#[test]
fn the_trade_beyond_the_bound_is_declined_and_none_before() {
    let settings = Settings {
        open_per_author_max: 3,
        ..Settings::default()
    };
    let mut world = World::with(3, 1, settings);
    for _ in 0..4 {
        world.order(ONE, Side::Sell, TWO, Wh(1));
    }
    assert_eq!(world.nodes[&ONE].ledger.as_ref().unwrap().open().count(), 3);
    let last = world.trace.last().unwrap();
    assert!(last.contains("3 pending trades"), "{last}");
    assert_eq!(world.nodes[&ONE].outbox.len(), 3);
    world.advance(2_000);
    assert_eq!(world.unrest(), Vec::<String>::new());
}

/// On the leader, a client learns a trade's outcome from the entry's writer before the ledger reads it.
#[test]
fn decided_but_unread_trades_do_not_count_against_the_limit() {
    let settings = Settings {
        open_per_author_max: 3,
        ..Settings::default()
    };
    let mut world = World::with(3, 1, settings);
    for _ in 0..3 {
        world.order(ONE, Side::Sell, TWO, Wh(1));
    }
    world.node(ONE).log_paused = true;
    world.advance(1_000);
    assert_eq!(world.nodes[&THREE].accounts.trades().len(), 3);
    world.catch_up(ONE);
    world.order(ONE, Side::Sell, TWO, Wh(1));
    let history = world.trace.join("\n");
    let open = world.nodes[&ONE].ledger.as_ref().unwrap().open().count();
    assert_eq!(open, 1, "{history}");
    world.node(ONE).log_paused = false;
    world.advance(2_000);
    assert_eq!(world.unrest(), Vec::<String>::new(), "{history}");
    assert_eq!(world.nodes[&TWO].accounts.trades().len(), 4, "{history}");
}

/// No node may answer an offer that lives more than ten minutes by its own clock. The log ends it at once. If the
/// excess is under a minute, the offer is answered after that time.
#[test]
fn an_offer_by_a_clock_that_is_far_ahead_ends_at_once_and_both_sides_are_told() {
    const MINUTE_MS: u64 = 60_000;
    let usual = Settings::default().offer_ttl_ms;
    for (offer_ttl_ms, ahead_ms, within_ms, decision) in [
        (usual, 11 * MINUTE_MS, 500, Decision::Expired),
        (usual, 24 * 60 * MINUTE_MS, 500, Decision::Expired),
        (usual, 9 * MINUTE_MS + 35_000, 10_000, Decision::Settled),
        (usual, 9 * MINUTE_MS, 500, Decision::Settled),
        // `--offer-ttl 600`, with a clock skew that the log tolerates.
        (OFFER_TTL_MAX_MS, 20_000, 25_000, Decision::Settled),
    ] {
        let settings = Settings {
            offer_ttl_ms,
            ..Settings::default()
        };
        let mut world = World::with(3, 1, settings);
        // A refused message is delivered, but causes no notification.
        world.forged = true;
        world.node(ONE).skew_ms = ahead_ms;
        world.order(ONE, Side::Sell, TWO, Wh(30_000));
        world.advance(within_ms);
        let history = world.trace.join("\n");
        assert_eq!(world.unrest(), Vec::<String>::new(), "{history}");
        let trades = world.nodes[&TWO].accounts.trades().iter();
        let decisions: Vec<Decision> = trades.map(|trade| trade.decision).collect();
        assert_eq!(decisions, [decision], "{history}");
        for side in [ONE, TWO] {
            assert_eq!(world.decided[&side].len(), 1, "{side} is told\n{history}");
        }
    }
}

#[test]
fn trades_settle_after_all_wall_clocks_step_forwards_or_backwards() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = World::new(3, 1);
    // Each step follows an idle time that is longer than any offer's lifetime.
    for skew_ms in [0, HOUR_MS, 0, 3 * HOUR_MS] {
        world.advance(2_000);
        world.now += 2 * OFFER_TTL_MAX_MS;
        for token in world.tokens() {
            world.node(token).skew_ms = skew_ms;
        }
        world.order(ONE, Side::Sell, TWO, Wh(1));
        world.advance(500);
    }
    let trades = world.nodes[&THREE].accounts.trades().iter();
    let decisions: Vec<Decision> = trades.map(|trade| trade.decision).collect();
    assert_eq!(decisions, [Decision::Settled; 4]);
    assert_eq!(world.unrest(), Vec::<String>::new());
}

/// Answers arrive faster than the log takes settlements. No settlement overtakes one that was dropped.
#[test]
fn dropped_settlements_are_retried_in_the_order_of_the_answers() {
    const TRADES: u64 = 60;
    let mut world = World::new(3, 1);
    world.log_places = 4;
    for _ in 0..TRADES {
        world.order(ONE, Side::Sell, TWO, Wh(1));
    }
    world.advance(100);
    let early = world.nodes[&THREE].accounts.trades().len() as u64;
    assert!(early < TRADES, "there was a place for each");
    world.advance(5_000);
    assert_eq!(world.unrest(), Vec::<String>::new());
    // Node 2 answers in the order of node 1's offers, and both are delivered in that order.
    let trades = world.nodes[&THREE].accounts.trades().iter();
    let order: Vec<u64> = trades.map(|trade| trade.offer.id.sequence).collect();
    assert_eq!(order, (1..=TRADES).collect::<Vec<u64>>());
}

#[test]
fn invalid_retransmission_requests_are_refused_and_responses_are_bounded() {
    let mut world = World::new(3, 1);
    for _ in 0..100 {
        world.order(ONE, Side::Sell, THREE, Wh(1));
    }
    world.advance(2_000);
    let relayed = |w: &World| w.nodes[&THREE].ledger.as_ref().unwrap().stats().relayed;
    let nonsense = |w: &World| refused(w, THREE, "nonsense question");
    for (first, last) in [(0, 1), (2, 1), (1, 1_025), (1, u64::MAX)] {
        let before = nonsense(&world);
        ask(&mut world, first, last);
        assert_eq!(nonsense(&world), before + 1, "{first}..={last}");
    }
    assert_eq!(relayed(&world), 0);
    ask(&mut world, 1, 1_024);
    assert_eq!(relayed(&world), 64);
    ask(&mut world, 100, 100);
    assert_eq!(relayed(&world), 65);
    ask(&mut world, 101, 101);
    assert_eq!((relayed(&world), nonsense(&world)), (65, 4));
}

#[test]
fn idle_ledger_sends_nothing_and_changes_nothing() {
    let mut world = World::new(3, 1);
    world.order(ONE, Side::Sell, TWO, Wh(1));
    world.advance(2_000);
    assert_eq!(world.unrest(), Vec::<String>::new());
    let clocks = |w: &World| -> Vec<String> {
        w.nodes
            .values()
            .map(|n| n.ledger.as_ref().unwrap().clock().to_string())
            .collect()
    };
    let (before, reported) = (clocks(&world), world.trace.len());
    world.advance(60_000);
    assert_eq!((clocks(&world), world.trace.len()), (before, reported));
    assert!(world.due.is_empty());
}

#[test]
fn excess_offers_of_one_member_do_not_crowd_out_others() {
    let settings = Settings::default();
    let limits = settings.open_per_author_max + settings.held_per_author_max;
    crate::attacks::check_flood(limits as u64 + 50);
}

#[test]
#[ignore = ".ci/search"]
fn ten_thousand_offers_of_one_member_do_not_crowd_out_others() {
    crate::attacks::check_flood(10_000);
}
