//! The disk of a node at feature level 2, and requests whose records have left the memory.

use crate::log::Entry;
use crate::world::{Mode, World};
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use synod_ledger::{Decision, Event, Order, Query, Search, TradeRecord, Window};
use synod_wire::terms::OrderKey;
use synod_wire::trade::Side;
use synod_wire::{Terms, Token, Wh};

const ONE: Token = Token(1);
const TWO: Token = Token(2);

/// A node's archive.
#[derive(Default)]
pub struct Archive {
    pub records: Vec<TradeRecord>,
    /// Searches cover nothing, as while the index is rebuilt.
    pub is_down: bool,
}

impl Archive {
    /// A restart stores blocks again.
    pub fn store(&mut self, number: u64, block: &[TradeRecord]) {
        let start = usize::try_from(number).unwrap() * block.len();
        match self.records.get(start..start + block.len()) {
            Some(stored) => assert_eq!(stored, block),
            None => self.records.extend(block),
        }
    }

    pub fn search(&self, query: Option<Query>) -> Search {
        let Some(query) = query.filter(|_| !self.is_down) else {
            return Search::default();
        };
        let found = self.records.iter().find(|r| query.matches(&r.offer));
        Search::new(self.records.len() as u64, found.copied())
    }
}

impl World {
    /// Starts archiving, in blocks of two.
    pub fn raise(&mut self, recent: usize) {
        let window = Window::new(NonZeroUsize::new(2).unwrap(), recent);
        self.log.write(0, Entry::Raise(window));
    }

    /// Passes an event to a node's ledger, and searches its archive as the driver does.
    pub fn deliver(&mut self, token: Token, event: Event) {
        let (now, mode, node) = (self.now, self.mode, self.node(token));
        let (ledger, accounts) = (node.ledger.as_mut().unwrap(), &node.accounts);
        if let Event::Order { ticket, order } = event {
            let query = order.terms.name.map(|key| Query::by_key(token, key));
            return ledger.request(now, accounts, ticket, order, &node.archive.search(query));
        }
        let is_tick = matches!(event, Event::Tick(_));
        ledger.handle(now, accounts, event);
        let queries = ledger.queries(accounts).into_iter().filter(|_| is_tick);
        let results = queries.map(|query| (query, node.archive.search(Some(query))));
        if mode == Mode::Single {
            results.for_each(|(query, search)| ledger.resolve(now, accounts, &query, &search));
        } else {
            ledger.resolve_all(now, accounts, results);
        }
    }

    /// Every decided trade. No id, request or key is in it twice.
    pub fn history(&self, token: Token) -> Vec<TradeRecord> {
        let node = &self.nodes[&token];
        let first = usize::try_from(node.accounts.first_position()).unwrap();
        let all = [&node.archive.records[..first], node.accounts.trades()].concat();
        let (mut requests, mut keys) = (BTreeSet::new(), BTreeSet::new());
        for offer in all.iter().map(|record| record.offer) {
            let key = offer.terms.name.map(|key| (offer.id.proposer, key));
            let is_new = requests.insert(offer.order()) && key.is_none_or(|key| keys.insert(key));
            assert!(
                is_new,
                "{}\n{offer:?} was decided before",
                self.trace.join("\n")
            );
        }
        all
    }

    pub fn lines_with(&self, text: &str) -> usize {
        self.trace.iter().filter(|line| line.contains(text)).count()
    }

    /// Moves all earlier trades out of the memory.
    fn trade_on(&mut self) {
        for _ in 0..6 {
            self.order(TWO, Side::Sell, Token(3), Wh(1));
            self.advance(100);
        }
    }
}

fn sale(key: Option<&str>) -> Order {
    Order {
        side: Side::Sell,
        with: TWO,
        amount: Wh(30_000),
        terms: Terms {
            name: key.map(OrderKey::of),
            ..Terms::default()
        },
    }
}

fn paid_once(world: &mut World) {
    world.advance(3_000);
    assert_eq!(world.unrest(), Vec::<String>::new());
    assert_eq!(world.history(ONE)[0].decision, Decision::Settled);
    assert_eq!(world.nodes[&ONE].accounts.balance(ONE), Some(Wh(70_000)));
}

#[test]
fn an_archived_key_is_found_and_no_key_is_offered_while_the_archive_is_down() {
    let mut world = World::new(3, 1);
    world.ask(ONE, sale(Some("old")));
    world.advance(500);
    world.raise(2);
    world.trade_on();
    assert_eq!(
        world.nodes[&ONE].accounts.named(ONE, OrderKey::of("old")),
        None
    );
    world.node(ONE).archive.is_down = true;
    world.ask(ONE, sale(Some("old")));
    world.ask(ONE, sale(Some("new")));
    assert_eq!(world.lines_with("1: declined"), 2);
    world.node(ONE).archive.is_down = false;
    world.ask(ONE, sale(Some("old")));
    assert_eq!(world.lines_with("1: was asked before: 1-1-1"), 1);
    paid_once(&mut world);
}

#[test]
fn an_outbox_from_an_old_disk_waits_for_the_archive_and_learns_the_real_outcome() {
    let mut world = World::new(3, 1);
    world.raise(2);
    world.ask(ONE, sale(None));
    let old = world.nodes[&ONE].outbox.clone();
    world.advance(500);
    world.trade_on();
    world.kill(ONE);
    (world.node(ONE).outbox, world.node(ONE).archive.is_down) = (old, true);
    world.start(ONE);
    world.advance(3_000);
    assert_eq!(world.nodes[&ONE].outbox.len(), 1);
    world.node(ONE).archive.is_down = false;
    paid_once(&mut world);
    assert_eq!(world.lines_with("1: 1-1-1 settled"), 2);
    assert_eq!(world.lines_with("anew"), 0);
}

#[test]
fn both_sides_that_skip_a_record_never_call_its_trade_void() {
    let mut world = World::new(3, 1);
    world.raise(0);
    world.advance(100);
    world.node(ONE).log_paused = true;
    world.node(TWO).log_paused = true;
    world.ask(ONE, sale(None));
    world.advance(500);
    world.trade_on();
    world.catch_up(ONE);
    world.node(ONE).log_paused = false;
    world.advance(500);
    assert_eq!(world.lines_with("1: 1-1-1 settled"), 1);
    world.kill(ONE);
    world.start(ONE);
    world.advance(500);
    world.order(ONE, Side::Buy, Token(3), Wh(u64::MAX));
    world.advance(500);
    world.catch_up(TWO);
    world.node(TWO).log_paused = false;
    paid_once(&mut world);
    assert_eq!(world.lines_with("void"), 0);
}
