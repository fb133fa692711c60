//! One trade, with a crash between any two effects: storing the request, sending the offer, answering, writing the
//! entry, notifying the client. A client without a response retries with the same key, and the trade settles once. That
//! also holds if the power fails after the offer has left but before the outbox is synced.

use crate::world::{Mode, World, cluster};
use synod_ledger::{
    Decision, Effect, Event, Facts, Identity, Intent, Ledger, Notification, Order, Settings,
};
use synod_wire::terms::OrderKey;
use synod_wire::trade::Side;
use synod_wire::{Incarnation, Offer, Terms, Token, TradeId, Wh};

const PAYER: Token = Token(1);
const PAYEE: Token = Token(2);
const LEADER: Token = Token(3);
const HEALED_MS: u64 = 60_000;

/// Returns `false` if the trade ended before the crash.
fn dies_after(mode: Mode, victim: Token, effects: u64, side: Side, dark: bool) -> bool {
    let mut world = World::in_mode(mode, 3, effects, Settings::default());
    (world.fuse, world.dark) = (Some((victim, effects)), dark);
    let (from, with) = match side {
        Side::Sell => (PAYER, PAYEE),
        Side::Buy => (PAYEE, PAYER),
    };
    let order = Order {
        side,
        with,
        amount: Wh(30_000),
        terms: Terms {
            name: Some(OrderKey::of("once")),
            ..Terms::default()
        },
    };
    world.ask(from, order);
    world.advance(2_000);
    if world.fuse.take().is_some() {
        return false;
    }
    if world.leader.is_none() {
        world.lead(PAYEE);
    }
    world.start(victim);
    world.advance(1_000);
    world.ask(from, order);
    let end = world.now + HEALED_MS;
    while world.now < end && !world.unrest().is_empty() {
        world.advance(50);
    }
    let history = world.trace.join("\n");
    let what = format!(
        "{history}\n{victim} died after {effects} effects of a {side:?}, in the dark: {dark}"
    );
    assert_eq!(world.unrest(), Vec::<String>::new(), "{what}");
    for (token, node) in &world.nodes {
        let trades = node.accounts.trades().iter();
        let settled = trades.filter(|t| t.decision == Decision::Settled).count() as u64;
        assert_eq!(settled, 1, "{what}, {token}");
        assert_eq!(
            node.accounts.balance(PAYER),
            Some(Wh(70_000)),
            "{what}, {token}"
        );
    }
    true
}

fn all_die_at_each_step(dark: bool) {
    let modes = [Mode::Single, Mode::Batches];
    for (mode, side) in modes
        .map(|mode| [(mode, Side::Sell), (mode, Side::Buy)])
        .concat()
    {
        for victim in [PAYER, PAYEE, LEADER] {
            let steps = (0..)
                .take_while(|step| dies_after(mode, victim, *step, side, dark))
                .count();
            println!("{side:?}: {victim} died at each of {steps} steps");
            assert!(steps >= 3, "{side:?}, {victim}: {steps} steps");
        }
    }
}

#[test]
fn a_trade_settles_once_despite_a_crash_at_any_step() {
    all_die_at_each_step(false);
}

#[test]
fn an_offer_sent_before_the_outbox_sync_settles_once_after_a_power_failure() {
    all_die_at_each_step(true);
}

/// The request is from a lost log. Its counterparty is no member now, but could be one after a power failure.
#[test]
fn a_void_request_leaves_the_disk_before_it_is_reported() {
    let mut world = World::new(2, 1);
    let node = world.node(PAYER);
    let me = Identity {
        token: PAYER,
        incarnation: node.incarnation,
        cluster: cluster(),
        session: node.key.clone(),
    };
    let offer = Offer {
        id: TradeId {
            proposer: PAYER,
            incarnation: Incarnation(0),
            sequence: 1,
        },
        side: Side::Sell,
        with: Token(9),
        amount: Wh(1),
        expires_ms: 1,
        first: None,
        terms: Terms::default(),
    };
    let intent = Intent {
        order: Order {
            side: offer.side,
            with: offer.with,
            amount: offer.amount,
            terms: offer.terms,
        },
        offered: Some(offer),
        cancelled: false,
    };
    let facts = Facts {
        may_speak: true,
        ..Facts::default()
    };
    let mut ledger = Ledger::new(Settings::default(), me);
    for event in [Event::Restore(vec![intent]), Event::Tick(facts)] {
        ledger.handle(0, &node.accounts, event);
    }
    let effects: Vec<Effect> = std::iter::from_fn(|| ledger.poll()).collect();
    let place = |wanted: &Effect| effects.iter().position(|effect| effect == wanted);
    let kept = place(&Effect::Keep(Vec::new()));
    let told = place(&Effect::Notification(Notification::Void(offer)));
    assert!(kept.is_some() && kept < told, "{effects:?}");
}
