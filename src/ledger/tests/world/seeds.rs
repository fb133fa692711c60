//! Random runs with loss, duplication, reordering, restarts and leader changes. The simulation asserts conservation and
//! causal order at every step. Once the network has healed, every trade must be decided and every node idle.

use crate::world::{Mode, World, cluster};
use std::collections::{BTreeMap, BTreeSet};
use synod_ledger::{Decision, Event, Intent, Order, Settings, TradeDecision};
use synod_wire::terms::{Note, OrderKey};
use synod_wire::trade::Side;
use synod_wire::{Terms, Token, Wh};

const TROUBLE_MS: u64 = 20_000;
/// Longer than the lifetime of an offer or a gap.
const HEALED_MS: u64 = 60_000;

struct Run {
    world: World,
    orders: u64,
}

impl Run {
    fn new(seed: u64) -> Self {
        Self::in_mode(Mode::Single, seed)
    }

    fn in_mode(mode: Mode, seed: u64) -> Self {
        let nodes = 3 + seed % 3;
        let settings = Settings {
            offer_ttl_ms: 8_000,
            gap_ttl_ms: 3_000,
            // Small enough to be reached.
            held_per_author_max: 6,
            owner_decides: mode != Mode::Single && seed % 4 == 3,
            ..Settings::default()
        };
        let mut world = World::in_mode(mode, nodes, seed, settings);
        world.delay_max_ms = 60;
        Self { world, orders: 0 }
    }

    fn play(mut self) -> Self {
        while self.world.now < TROUBLE_MS {
            self.trouble();
            let pause = self.world.rng.between(1, 40) * 5;
            self.world.advance(pause);
        }
        self.heal();
        self
    }

    fn trouble(&mut self) {
        let tokens = self.world.tokens();
        let token = self.world.rng.one_of(&tokens);
        match self.world.rng.between(0, 29) {
            0 => self.world.loss_percent = self.world.rng.between(0, 60),
            1 => self.world.double_percent = self.world.rng.between(0, 50),
            2 => self.world.log_loss_percent = self.world.rng.between(0, 60),
            3 => {
                let to = self.world.rng.one_of(&tokens);
                self.world.cut.insert((token, to));
            }
            4 => self.world.cut.clear(),
            5 => self.world.kill(token),
            6 | 7 => self.start_dead(),
            8 | 9 => self.office(),
            10 => {
                let paused = self.world.nodes[&token].log_paused;
                self.world.node(token).log_paused = !paused && self.world.leader != Some(token);
            }
            11 | 12 => self.restart_closed(),
            _ => self.order(token),
        }
    }

    fn order(&mut self, from: Token) {
        let tokens = self.world.tokens();
        let with = self.world.rng.one_of(&tokens);
        let side = if self.world.rng.percent(50) {
            Side::Sell
        } else {
            Side::Buy
        };
        let amount = Wh(self.world.rng.between(1, 70_000));
        for _ in 0..self.world.rng.between(1, 3) {
            self.orders += 1;
            self.world.order(from, side, with, amount);
        }
    }

    fn trouble_with_archives(&mut self, outboxes: &mut BTreeMap<Token, Vec<Intent>>) {
        let world = &mut self.world;
        let tokens = world.tokens();
        let (token, with) = (world.rng.one_of(&tokens), world.rng.one_of(&tokens));
        let (roll, key) = (world.rng.between(0, 19), world.rng.between(0, 11));
        let node = world.node(token);
        match roll {
            0..=1 => node.archive.is_down = key < 4,
            2..=5 if node.ledger.is_none() => {
                node.outbox = outboxes.get(&token).cloned().unwrap_or_default();
            }
            2..=5 if !node.outbox.is_empty() => drop(outboxes.insert(token, node.outbox.clone())),
            6..=13 => {
                let terms = Terms {
                    name: Some(OrderKey::of(&key.to_string())),
                    ..Terms::default()
                };
                let (side, amount) = (Side::Buy, Wh(1));
                world.ask(
                    token,
                    Order {
                        side,
                        with,
                        amount,
                        terms,
                    },
                );
            }
            _ => {}
        }
    }

    /// Lists of requests, some with keys or long notes, and decisions about single open trades.
    fn trouble_with_lists(&mut self) {
        let (tokens, rng) = (self.world.tokens(), &mut self.world.rng);
        let token = rng.one_of(&tokens);
        if rng.percent(40) {
            let len = rng.between(2, 12);
            let order = |_| Order {
                side: rng.one_of(&[Side::Sell, Side::Buy]),
                with: rng.one_of(&tokens),
                amount: Wh(rng.between(1, 30_000)),
                terms: Terms {
                    price: None,
                    note: Note::from_line(rng.one_of(&["", "", "roof", "say \"hi\""])).unwrap(),
                    name: (rng.percent(30)).then(|| OrderKey::of(&rng.between(0, 40).to_string())),
                },
            };
            let orders: Vec<_> = (0..len).map(order).collect();
            return self.world.ask_all(token, &orders);
        }
        let ledger = self.world.nodes[&token].ledger.iter();
        let open: Vec<_> = ledger
            .flat_map(|it| it.open())
            .map(|it| it.offer.id)
            .collect();
        for _ in 0..open.len().min(4) {
            let id = self.world.rng.one_of(&open);
            let decision = self.world.rng.one_of(&[
                TradeDecision::Accept,
                TradeDecision::Reject,
                TradeDecision::Cancel,
            ]);
            self.world.tell(token, Event::Decide { id, decision });
        }
    }

    fn start_dead(&mut self) {
        let dead = |t: &Token| self.world.nodes[t].ledger.is_none();
        if let Some(token) = self.world.tokens().into_iter().find(dead) {
            self.world.start(token);
        }
    }

    /// A node whose messages the log has closed has to register again before it can trade.
    fn restart_closed(&mut self) {
        let closed = |t: &Token| {
            let node = &self.world.nodes[t];
            node.ledger.is_some() && node.accounts.closed(*t, node.incarnation).is_some()
        };
        if let Some(token) = self.world.tokens().into_iter().find(closed) {
            self.world.kill(token);
            self.world.start(token);
        }
    }

    /// Picks a leader among the nodes that are listed and have caught up.
    fn office(&mut self) {
        let able = |t: &Token| {
            let node = &self.world.nodes[t];
            node.ledger.is_some() && node.may_speak
        };
        let able: Vec<Token> = self.world.tokens().into_iter().filter(able).collect();
        if let [_, ..] = able.as_slice() {
            let token = self.world.rng.one_of(&able);
            self.world.lead(token);
        } else if let Some(token) = self
            .world
            .tokens()
            .into_iter()
            .find(|t| self.world.nodes[t].ledger.is_some())
        {
            // A cold start.
            self.world.lead(token);
        }
    }

    fn heal(&mut self) {
        let world = &mut self.world;
        (
            world.loss_percent,
            world.double_percent,
            world.log_loss_percent,
        ) = (0, 0, 0);
        world.cut.clear();
        for token in world.tokens() {
            world.node(token).log_paused = false;
            if world.nodes[&token].ledger.is_none() {
                world.start(token);
            }
        }
        if self.world.leader.is_none() {
            self.office();
        }
        self.world.write_members();
        self.world.note("the network is well".to_owned());
        let end = self.world.now + HEALED_MS;
        while self.world.now < end && !self.world.unrest().is_empty() {
            self.world.advance(50);
        }
    }

    fn judge(&self, seed: u64) {
        let world = &self.world;
        let history = || world.trace.join("\n");
        let unrest = world.unrest();
        assert!(unrest.is_empty(), "{}\nseed {seed}: {unrest:#?}", history());
        let accounts: Vec<_> = world.nodes.values().map(|n| &n.accounts).collect();
        assert!(
            accounts.windows(2).all(|w| w[0] == w[1]),
            "seed {seed}: replicas differ"
        );
        assert_eq!(accounts[0].cluster(), Some(cluster()));
        for (token, told) in &world.decided {
            let once: BTreeSet<_> = told.iter().collect();
            assert_eq!(
                once.len(),
                told.len(),
                "{}\nseed {seed}: {token} was told twice",
                history()
            );
        }
    }

    /// FNV-1a over the readable history.
    fn hash(&self) -> u64 {
        let bytes = self.world.trace.iter().flat_map(|line| line.bytes());
        bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
    }
}

/// Shifts a long search's seeds by `SYNOD_TEST_SEED`, which is new in each run by `.ci/search`.
#[expect(clippy::disallowed_methods, reason = "the caller chooses the seeds")]
fn shifted(seeds: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let shift = std::env::var("SYNOD_TEST_SEED").map_or(0, |it| it.parse().expect("a number"));
    seeds.start + shift..seeds.end + shift
}

fn survive(seeds: std::ops::Range<u64>) {
    let (mut orders, mut decided, mut settled) = (0, 0, 0);
    for seed in seeds {
        // Names the seed for any panic that follows.
        eprintln!("seed {seed}");
        let run = Run::new(seed).play();
        run.judge(seed);
        orders += run.orders;
        let accounts = &run.world.nodes[&Token(1)].accounts;
        decided += accounts.trades().len();
        let moved = |t: &&synod_ledger::TradeRecord| t.decision == Decision::Settled;
        settled += accounts.trades().iter().filter(moved).count();
    }
    println!("{orders} wishes, {decided} decided, {settled} of them settled");
    assert!(
        settled > 0,
        "a world in which nothing settles proves nothing"
    );
}

/// With a window of zero to four records, from a random moment on. Clients repeat keys, hosts put old outboxes back, and
/// archives cannot always be searched.
fn survive_archiving(seeds: std::ops::Range<u64>) {
    let (mut archived, mut repeated, runs) = (0, 0, seeds.clone().count());
    for seed in seeds {
        eprintln!("seed {seed}");
        let (mut run, mut outboxes) = (Run::new(seed), BTreeMap::new());
        let mut raise_at = Some(run.world.rng.between(0, TROUBLE_MS / 2));
        while run.world.now < TROUBLE_MS {
            if raise_at.take_if(|at| *at <= run.world.now).is_some() {
                run.world.raise(usize::try_from(seed % 4).unwrap());
            }
            run.trouble();
            run.trouble_with_archives(&mut outboxes);
            let pause = run.world.rng.between(1, 40) * 5;
            run.world.advance(pause);
        }
        for node in run.world.nodes.values_mut() {
            node.archive.is_down = false;
        }
        run.heal();
        // An old outbox has its trades reported again.
        run.world.decided.clear();
        run.judge(seed);
        let history = run.world.history(Token(1));
        assert_eq!(history, run.world.history(Token(2)));
        archived += run.world.nodes[&Token(1)].accounts.first_position();
        let lines = run.world.trace.iter();
        repeated += lines.filter(|line| line.contains("asked before")).count();
    }
    assert!(
        archived > 21 * runs as u64 && 10 * repeated > 21 * runs,
        "{archived}, {repeated}"
    );
}

/// Even seeds start at level 2. Odd ones raise the level at a random moment, and keep almost no records in memory.
fn survive_in_batches(seeds: std::ops::Range<u64>) {
    let (mut outcomes, mut shared_entries, runs) = (BTreeSet::new(), 0, seeds.clone().count());
    for seed in seeds {
        eprintln!("seed {seed}");
        let is_raised_later = seed % 2 == 1;
        let mode = [Mode::Batches, Mode::BatchesLater][usize::from(is_raised_later)];
        let (mut run, mut outboxes) = (Run::in_mode(mode, seed), BTreeMap::new());
        let mut raise_at = is_raised_later.then(|| run.world.rng.between(0, TROUBLE_MS / 2));
        run.world.log_places = if seed % 5 == 0 { 2 } else { usize::MAX };
        while run.world.now < TROUBLE_MS {
            if raise_at.take_if(|at| *at <= run.world.now).is_some() {
                run.world.raise(usize::try_from(seed % 5).unwrap());
            }
            run.trouble();
            run.trouble_with_lists();
            if is_raised_later {
                run.trouble_with_archives(&mut outboxes);
            }
            let pause = run.world.rng.between(1, 40) * 5;
            run.world.advance(pause);
        }
        for node in run.world.nodes.values_mut() {
            node.archive.is_down = false;
        }
        run.heal();
        // A closed session offers nothing from its outbox. A real node registers again by itself.
        for _ in run.world.tokens() {
            run.restart_closed();
            run.heal();
        }
        if is_raised_later {
            // An old outbox has its trades reported again.
            run.world.decided.clear();
        }
        run.judge(seed);
        let history = run.world.history(Token(1));
        assert_eq!(history, run.world.history(Token(2)));
        outcomes.extend(history.iter().map(|record| record.decision));
        shared_entries += history
            .windows(2)
            .filter(|w| w[0].index == w[1].index)
            .count();
    }
    assert!(
        outcomes.len() >= 4 && 3 * shared_entries > 10 * runs,
        "{outcomes:?}, {shared_entries}"
    );
}

#[test]
fn batches_are_decided_once_after_healing_and_across_a_level_raise() {
    survive_in_batches(200..202);
}

#[test]
#[ignore = ".ci/search"]
fn many_seeds_decide_batches_once() {
    survive_in_batches(shifted(200..230));
}

#[test]
fn no_request_is_decided_twice_while_trades_are_archived() {
    survive_archiving(100..102);
}

#[test]
#[ignore = ".ci/search"]
fn many_seeds_decide_no_archived_request_twice() {
    survive_archiving(shifted(100..124));
}

#[test]
fn a_few_seeds_decide_everything_after_healing() {
    survive(0..1);
}

#[test]
#[ignore = ".ci/search"]
fn many_seeds_decide_everything_after_healing() {
    survive(shifted(0..60));
}

/// The `lan` profile under all network faults at once. See also `tests/processes/trades/packet_loss.rs`.
#[test]
fn every_trade_is_reported_within_five_seconds_after_network_faults_end() {
    for (seed, loss) in (1..).zip([0, 10, 30, 50, 50, 50]) {
        let mut world = World::new(3, seed);
        (world.loss_percent, world.double_percent) = (loss, 30);
        (world.delay_min_ms, world.delay_max_ms) = (100, 300);
        for round in 0..30 {
            if round == 15 {
                world.cut.insert((Token(1), Token(3)));
            }
            let (from, with) = (Token(round % 3 + 1), Token((round + 1) % 3 + 1));
            let side = [Side::Sell, Side::Buy][usize::from(round % 2 == 1)];
            world.order(from, side, with, Wh(1_000));
            world.advance(100);
        }
        (world.loss_percent, world.double_percent) = (0, 0);
        (world.delay_min_ms, world.delay_max_ms) = (1, 10);
        world.cut.clear();
        let end = world.now + 5_000;
        while world.now < end && !world.unrest().is_empty() {
            world.advance(50);
        }
        let what = format!("{}\nseed {seed}, {loss} % loss", world.trace.join("\n"));
        assert_eq!(world.unrest(), Vec::<String>::new(), "{what}");
        let trades = world.nodes[&Token(1)].accounts.trades();
        assert_eq!(trades.len(), 30, "{what}");
        for trade in trades {
            assert_eq!(trade.decision, Decision::Settled, "{what}");
            for side in [trade.offer.payer(), trade.offer.payee()] {
                let told = world.decided[&side].iter();
                let told = told.filter(|id| **id == trade.offer.id).count();
                assert_eq!(told, 1, "{what}\n{side} of {}", trade.offer.id);
            }
        }
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let (one, two) = (Run::new(7).play(), Run::new(7).play());
    assert_eq!(one.hash(), two.hash());
    assert_ne!(one.hash(), Run::new(8).play().hash());
}

/// A search of any size: `SYNOD_SEEDS` sets the number of seeds, and `SYNOD_SEEDS_FROM` shifts them.
#[test]
#[expect(clippy::disallowed_methods, reason = "the caller chooses the seeds")]
#[ignore = ".ci/search"]
fn further_seeds_decide_everything_after_healing() {
    let number = |name: &str, or: u64| {
        std::env::var(name).map_or(or, |n| n.parse().expect("a number of seeds"))
    };
    let from = 1_000 + number("SYNOD_SEEDS_FROM", 0);
    let seeds = from..from + number("SYNOD_SEEDS", 10);
    survive(seeds.clone());
    survive_in_batches(seeds);
}
