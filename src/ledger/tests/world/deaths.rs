//! One trade, and somebody who dies between any two things that he does for it: keeping the wish, sending the request, answering, writing
//! the entry, telling people. Whoever wanted the trade and was not answered asks again under the same name: it is settled once. So it is when the machine loses
//! its power while the disk syncs the wish, and the offer has left.

use crate::world::{Mode, World, cluster};
use synod_ledger::{
    Decision, Effect, Event, Facts, Identity, Intent, Ledger, News, Settings, Wish,
};
use synod_wire::terms::WishName;
use synod_wire::trade::Side;
use synod_wire::{Incarnation, Offer, Terms, Token, TradeId, Wh};

const PAYER: Token = Token(1);
const PAYEE: Token = Token(2);
const LEADER: Token = Token(3);
const HEALED_MS: u64 = 60_000;

/// False: the trade had ended before there was anything left to interrupt.
fn dies_after(mode: Mode, victim: Token, effects: u64, side: Side, dark: bool) -> bool {
    let mut world = World::in_mode(mode, 3, effects, Settings::default());
    (world.fuse, world.dark) = (Some((victim, effects)), dark);
    let (from, with) = match side {
        Side::Sell => (PAYER, PAYEE),
        Side::Buy => (PAYEE, PAYER),
    };
    let wish = Wish {
        side,
        with,
        amount: Wh(30_000),
        terms: Terms {
            name: Some(WishName::of("once")),
            ..Terms::default()
        },
    };
    world.ask(from, wish);
    world.advance(2_000);
    if world.fuse.take().is_some() {
        return false;
    }
    if world.leader.is_none() {
        world.lead(PAYEE);
    }
    world.start(victim);
    world.advance(1_000);
    world.ask(from, wish);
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
fn whoever_dies_at_any_step_of_a_trade_finds_it_settled_once() {
    all_die_at_each_step(false);
}

#[test]
fn an_offer_that_left_before_its_wish_was_synced_is_settled_once_after_a_power_failure() {
    all_die_at_each_step(true);
}

/// Of a log that was lost: its other side is nobody here, and may be somebody after a power failure.
#[test]
fn a_wish_that_people_are_told_is_void_has_left_the_disk_before() {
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
        wish: Wish {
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
    let told = place(&Effect::News(News::Void(offer)));
    assert!(kept.is_some() && kept < told, "{effects:?}");
}
