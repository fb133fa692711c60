//! Trades in batches: how the world carries them, and what must hold for them.

use crate::log::Entry;
use crate::world::{CREDIT, Mode, Only, World, cluster};
use std::collections::BTreeSet;
use std::sync::Arc;
use synod_ledger::{Decision, Event, Order, Query, Settings, TradeDecision, TradeRecord};
use synod_wire::batch::BatchFrame;
use synod_wire::signed::Opener;
use synod_wire::terms::{Note, OrderKey, Price};
use synod_wire::trade::{Side, TradeRefusal};
use synod_wire::{Terms, Token, Wh};

const ONE: Token = Token(1);
const TWO: Token = Token(2);
const THREE: Token = Token(3);

impl World {
    /// Passes these requests to the ledger in one call.
    pub fn ask_all(&mut self, from: Token, orders: &[Order]) {
        let first = self.tickets + 1;
        self.tickets += orders.len() as u64;
        self.act(from, |world| {
            let (now, node) = (world.now, world.node(from));
            let orders = orders.iter().zip(first..).map(|(order, ticket)| {
                let query = order.terms.name.map(|key| Query::by_key(from, key));
                (ticket, *order, node.archive.search(query))
            });
            let ledger = node.ledger.as_mut().unwrap();
            ledger.request_all(now, &node.accounts, orders);
        });
    }

    pub fn open_batch(&mut self, from: Token, bytes: &[u8]) -> Arc<BatchFrame> {
        if let Some(frame) = self.batches.get(bytes) {
            return frame.clone();
        }
        let node = &self.nodes[&from];
        let opener = Opener {
            cluster: cluster(),
            me: Token(u64::MAX),
        };
        let frame = opener.open_batch(bytes, &Only(from, node.incarnation, node.key.public()));
        let frame = Arc::new(frame.expect("what was sealed opens"));
        self.batches.insert(bytes.to_vec(), frame.clone());
        frame
    }

    pub fn receive(&mut self, to: Token, frame: &BatchFrame) {
        if self.nodes[&frame.from()].incarnation != frame.tick().incarnation {
            return;
        }
        self.act(to, |world| {
            let (now, node) = (world.now, world.node(to));
            let ledger = node.ledger.as_mut().unwrap();
            ledger.receive(now, &node.accounts, frame.clone());
        });
    }

    /// The ledger's running totals and its changes to the outbox must agree with its open trades.
    pub fn check_totals(&self, token: Token) {
        let node = &self.nodes[&token];
        let Some(ledger) = node.ledger.as_ref().filter(|_| self.mode != Mode::Single) else {
            return;
        };
        assert_eq!(ledger.open_count(), ledger.open().count());
        let offered = node
            .outbox
            .iter()
            .filter_map(|line| Some(line.offered.as_ref()?.id));
        let stored: BTreeSet<_> = offered
            .filter(|id| id.incarnation == node.incarnation)
            .collect();
        let open = ledger.open().map(|trade| trade.offer.id);
        let own = open.filter(|id| (id.proposer, id.incarnation) == (token, node.incarnation));
        assert_eq!(stored, own.collect(), "{token}: its outbox");
        if stored.len() == node.outbox.len() {
            let promised = ledger.promised(&node.accounts).map(|(_, wh)| wh.0).sum();
            assert_eq!(ledger.reserved(&node.accounts), Wh(promised), "{token}");
        }
    }

    /// Runs until nothing is open, and returns every decided trade.
    pub fn rest(&mut self) -> Vec<TradeRecord> {
        let end = self.now + 90_000;
        while self.now < end && !self.unrest().is_empty() {
            self.advance(20);
        }
        let unrest = self.unrest();
        assert!(unrest.is_empty(), "{}\n{unrest:?}", self.trace.join("\n"));
        self.history(ONE)
    }

    fn messages_of(&self, token: Token) -> u64 {
        let ledger = self.nodes[&token].ledger.as_ref().unwrap();
        ledger.clock().tick(token).sequence
    }

    fn say(&mut self, token: Token, id: &str, decision: TradeDecision) {
        let id = id.parse().unwrap();
        self.tell(token, Event::Decide { id, decision });
    }
}

fn world(mode: Mode) -> World {
    World::in_mode(mode, 3, 1, Settings::default())
}

pub fn order(side: Side, with: Token, wh: u64) -> Order {
    Order {
        side,
        with,
        amount: Wh(wh),
        terms: Terms::default(),
    }
}

fn with_note(note: &str) -> Order {
    let mut order = order(Side::Sell, TWO, 1);
    order.terms.note = Note::from_line(note).unwrap();
    order
}

fn decisions(history: &[TradeRecord]) -> Vec<(String, Decision)> {
    let pairs = history
        .iter()
        .map(|it| (it.offer.id.to_string(), it.decision));
    let mut pairs: Vec<_> = pairs.collect();
    pairs.sort();
    pairs
}

fn all_settled(history: &[TradeRecord], count: usize) -> bool {
    history.len() == count && history.iter().all(|it| it.decision == Decision::Settled)
}

#[test]
fn a_list_takes_one_message_each_way_and_one_entry_for_each_counterparty() {
    let mut world = world(Mode::Batches);
    let entries = world.log.entries.len();
    let list = [order(Side::Sell, TWO, 10), order(Side::Buy, THREE, 1)].repeat(100);
    world.ask_all(ONE, &list);
    assert!(all_settled(&world.rest(), 200));
    assert_eq!([ONE, TWO, THREE].map(|it| world.messages_of(it)), [2, 1, 1]);
    assert_eq!(world.log.entries.len(), entries + 2);
    let balance = world.nodes[&THREE].accounts.balance(ONE);
    assert_eq!(balance, Some(Wh(CREDIT.0 - 900)));
    assert_eq!(world.decided[&ONE].len(), 200);
    world.ask_all(ONE, &list[..1]);
    assert_eq!(world.rest()[200].offer.id.to_string(), "1-1-201");
}

#[test]
fn a_list_cannot_promise_more_than_the_payer_has() {
    let mut world = world(Mode::Batches);
    world.ask_all(ONE, &[order(Side::Sell, TWO, 40_000); 3]);
    assert_eq!(world.lines_with("1: declined: Cannot sell 40"), 1);
    world.ask_all(TWO, &[order(Side::Buy, THREE, 40_000); 3]);
    let history = world.rest();
    let refused = Decision::Refused(TradeRefusal::InsufficientCredits);
    assert_eq!(decisions(&history)[4], ("2-1-3".to_owned(), refused));
    assert_eq!(world.lines_with("3: 2-1-3 refused: Insufficient"), 1);
    let balances = [ONE, THREE].map(|it| world.nodes[&ONE].accounts.balance(it));
    assert_eq!(balances, [Some(Wh(20_000)); 2]);
}

#[test]
fn a_key_that_is_repeated_in_a_list_makes_one_trade() {
    let mut world = world(Mode::Batches);
    let mut keyed = order(Side::Sell, TWO, 1);
    keyed.terms.name = Some(OrderKey::of("once"));
    world.ask_all(ONE, &[keyed; 3]);
    world.ask_all(ONE, &[keyed]);
    assert!(all_settled(&world.rest(), 1));
    world.ask_all(ONE, &[keyed]);
    assert_eq!(world.lines_with("1: was asked before: 1-1-1"), 4);
}

#[test]
fn each_trade_of_a_batch_is_accepted_rejected_cancelled_or_expires_by_itself() {
    let settings = Settings {
        owner_decides: true,
        offer_ttl_ms: 2_000,
        ..Settings::default()
    };
    let mut world = World::in_mode(Mode::Batches, 3, 1, settings);
    world.ask_all(ONE, &[with_note("-5 degrees"); 5]);
    world.advance(100);
    assert_eq!(world.lines_with("2: asks its owner"), 5);
    world.say(TWO, "1-1-4", TradeDecision::Accept);
    world.say(TWO, "1-1-2", TradeDecision::Reject);
    world.say(ONE, "1-1-3", TradeDecision::Cancel);
    let expected = [
        Decision::Expired,
        Decision::Refused(TradeRefusal::Declined),
        Decision::Refused(TradeRefusal::Cancelled),
        Decision::Settled,
        Decision::Expired,
    ];
    let decided = decisions(&world.rest());
    assert!(
        decided.iter().map(|(_, it)| *it).eq(expected),
        "{decided:?}"
    );
}

#[test]
fn a_restart_offers_a_batch_anew_except_what_was_cancelled() {
    let mut world = world(Mode::Batches);
    world.cut.extend([(ONE, TWO), (ONE, THREE)]);
    world.ask_all(ONE, &[with_note(&"x".repeat(256)); 100]);
    assert_eq!(world.messages_of(ONE), 4, "long notes fill a batch sooner");
    world.say(ONE, "1-1-7", TradeDecision::Cancel);
    world.kill(ONE);
    world.cut.clear();
    world.start(ONE);
    assert!(all_settled(&world.rest(), 99));
    assert_eq!(world.lines_with("1: 1-1-7 is void"), 1);
    assert_eq!(world.lines_with(" anew as 1-2-"), 99);
}

#[test]
fn offers_that_are_open_while_the_level_rises_keep_their_format() {
    let mut world = world(Mode::BatchesLater);
    world.cut.extend([(TWO, ONE), (TWO, THREE)]);
    world.ask_all(
        ONE,
        &[
            order(Side::Sell, TWO, 1),
            with_note("say \"hi\""),
            with_note("hi"),
        ],
    );
    assert_eq!(world.lines_with("1: declined"), 1);
    world.raise(100);
    world.advance(100);
    world.ask_all(ONE, &[with_note("say \"hi\""); 3]);
    world.cut.clear();
    assert!(all_settled(&world.rest(), 5));
    let count = |is: fn(&Entry) -> bool| world.log.entries.iter().filter(|(_, it)| is(it)).count();
    assert_eq!(count(|it| matches!(it, Entry::Settle(_))), 2);
    assert_eq!(count(|it| matches!(it, Entry::Batches(_))), 1);
}

#[test]
fn a_node_that_has_not_applied_the_raise_holds_batches_back_and_still_offers() {
    let mut world = world(Mode::BatchesLater);
    world.node(TWO).log_paused = true;
    world.raise(100);
    world.advance(100);
    world.ask_all(ONE, &[order(Side::Sell, TWO, 1); 3]);
    world.ask_all(TWO, &[order(Side::Sell, THREE, 1); 2]);
    world.advance(2_000);
    assert_eq!(world.lines_with("2: hears 1-"), 0);
    assert_eq!(world.nodes[&ONE].accounts.trades_total(), 2);
    world.node(TWO).log_paused = false;
    assert!(all_settled(&world.rest(), 5));
}

#[test]
fn a_burst_beyond_the_window_is_limited_and_reported_without_the_archive() {
    let mut world = world(Mode::Batches);
    world.node(ONE).archive.is_down = true;
    world.node(ONE).log_paused = true;
    world.ask_all(ONE, &vec![order(Side::Sell, TWO, 1); 8_193]);
    assert_eq!(
        world.lines_with("1: declined: this node has 8192 pending"),
        1
    );
    world.advance(200);
    assert_eq!(world.nodes[&THREE].accounts.trades_total(), 8_192);
    world.catch_up(ONE);
    world.node(ONE).log_paused = false;
    assert_eq!(world.nodes[&ONE].accounts.first_position(), 6_144);
    assert!(all_settled(&world.rest(), 8_192));
    assert_eq!(world.decided[&ONE].len(), 8_192);
}

#[test]
fn an_acceptance_does_not_overtake_a_cancellation_whose_entry_was_lost() {
    let mut world = world(Mode::Batches);
    world.cut.insert((ONE, TWO));
    world.ask_all(ONE, &[order(Side::Sell, TWO, 1); 2]);
    world.log_loss_percent = 100;
    world.say(ONE, "1-1-1", TradeDecision::Cancel);
    world.advance(100);
    world.log_loss_percent = 0;
    world.cut.clear();
    let decided = decisions(&world.rest());
    assert_eq!(world.lines_with("3: 1-1-1 accepted"), 1);
    let expected = [
        Decision::Refused(TradeRefusal::Cancelled),
        Decision::Settled,
    ];
    assert!(
        decided.iter().map(|(_, it)| *it).eq(expected),
        "{decided:?}"
    );
}

#[test]
fn a_batch_that_needs_links_goes_around_one_that_is_down() {
    for down in [(ONE, TWO), (TWO, THREE)] {
        let mut world = world(Mode::Batches);
        world.cut.insert(down);
        world.ask_all(ONE, &[with_note(&"x".repeat(200)); 10]);
        world.advance(5_000);
        assert!(all_settled(&world.history(ONE), 10), "{down:?}");
    }
}

#[test]
fn an_outbox_line_with_an_impossible_id_is_void_and_the_others_are_offered() {
    let mut world = world(Mode::Batches);
    world.cut.extend([(ONE, TWO), (ONE, THREE)]);
    world.ask_all(ONE, &[order(Side::Sell, TWO, 1); 3]);
    world.kill(ONE);
    for (line, sequence) in world.node(ONE).outbox.iter_mut().zip([0, u64::MAX]) {
        line.offered.as_mut().unwrap().id.sequence = sequence;
    }
    world.cut.clear();
    world.start(ONE);
    assert!(all_settled(&world.rest(), 1));
    assert_eq!(world.lines_with("is void"), 2);
}

#[test]
fn a_precise_price_needs_level_3_and_waits_for_a_node_that_lags() {
    let mut world = world(Mode::Batches);
    let (plain, mut priced) = (order(Side::Sell, TWO, 1), order(Side::Sell, TWO, 250));
    priced.terms.price = Price::from_decimal("0.0275");
    world.ask_all(ONE, &[priced, plain]);
    assert!(all_settled(&world.rest(), 1));
    world.node(TWO).log_paused = true;
    world.log.write(0, Entry::PrecisePrices);
    world.advance(200);
    world.ask_all(ONE, &[priced]);
    world.advance(200);
    assert_eq!([ONE, TWO].map(|it| world.messages_of(it)), [2, 1]);
    world.node(TWO).log_paused = false;
    let history = world.rest();
    assert!(all_settled(&history, 2));
    assert_eq!(history[1].offer.terms, priced.terms);
}
