//! Nodes, their disks, their network. Time goes in steps of 5 ms.

use crate::archive::Archive;
use crate::judge::{Checker, SentMessages};
use crate::log::{Entry, Log};
use crate::rng::TestRng;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::Arc;
use synod_ledger::{
    Accounts, Effect, Event, Facts, Heard, Hearsay, Identity, Intent, Ledger, Order, Session,
    Settings, Window,
};
use synod_wire::batch::{BatchFrame, is_batch};
use synod_wire::signed::{FrameSigner, Opener, Sessions, Windows};
use synod_wire::trade::Side;
use synod_wire::{
    Authentic, ClusterId, Hash, Incarnation, Message, SessionKey, SessionPublic, Token, Wh,
};

pub const STEP_MS: u64 = 5;
pub const CREDIT: Wh = Wh(100_000);
/// Unix milliseconds when the world begins.
const EPOCH_MS: u64 = 1_000_000;

pub fn cluster() -> ClusterId {
    ClusterId(Hash([7; 32]))
}

pub struct Node {
    pub token: Token,
    pub incarnation: Incarnation,
    pub key: Arc<SessionKey>,
    pub ledger: Option<Ledger>,
    pub accounts: Accounts,
    pub archive: Archive,
    pub applied: usize,
    /// Outlives the process.
    pub outbox: Vec<Intent>,
    /// The outbox that survives a power failure. It lags by at most one step.
    synced: Vec<Intent>,
    /// The last reported log index, as stored on its disk.
    told: Option<u64>,
    pub may_speak: bool,
    /// It applies no entries.
    pub log_paused: bool,
    pub skew_ms: u64,
    pub judge: Checker,
    skipped: u64,
    ticked_at_entry: usize,
}

#[derive(Clone)]
#[expect(
    clippy::large_enum_variant,
    reason = "a world has few of them at a time"
)]
pub enum Due {
    Frame(Token, Arc<Authentic<Message>>, Vec<u8>),
    Batch(Token, Arc<BatchFrame>),
    /// Reaches the log only if its author still leads.
    Entry(Token, Incarnation, Entry),
    /// The other members' clocks, for the node that asked.
    Clocks(Token),
}

/// How the nodes trade.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// One by one, as at feature level 1.
    Single,
    /// In batches, once the level has been raised.
    BatchesLater,
    /// In batches from the start.
    Batches,
}

pub struct World {
    pub mode: Mode,
    pub now: u64,
    pub rng: TestRng,
    pub settings: Settings,
    pub nodes: BTreeMap<Token, Node>,
    pub log: Log,
    pub leader: Option<Token>,
    pub due: BTreeMap<(u64, u64), Due>,
    counter: u64,
    pub loss_percent: u64,
    pub double_percent: u64,
    pub delay_min_ms: u64,
    pub delay_max_ms: u64,
    pub log_loss_percent: u64,
    /// The most entries that may wait for the log.
    pub log_places: usize,
    pub cut: BTreeSet<(Token, Token)>,
    pub sent_messages: SentMessages,
    pub trace: Vec<String>,
    pub tickets: u64,
    /// The trades that each node has reported as decided, in order.
    pub decided: BTreeMap<Token, Vec<synod_wire::TradeId>>,
    /// A member sends refused messages, so notifications no longer show every delivery.
    pub forged: bool,
    opened: BTreeMap<Vec<u8>, Arc<Authentic<Message>>>,
    pub batches: BTreeMap<Vec<u8>, Arc<BatchFrame>>,
    /// The node that dies after this many more effects.
    pub fuse: Option<(Token, u64)>,
    /// That node also loses power.
    pub dark: bool,
}

pub struct Only(pub Token, pub Incarnation, pub SessionPublic);

impl Sessions for Only {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        (token == self.0).then_some((self.1, self.2))
    }
}

fn key(token: Token, incarnation: Incarnation) -> Arc<SessionKey> {
    let mut secret = [1; 32];
    secret[..8].copy_from_slice(&token.0.to_be_bytes());
    secret[8..16].copy_from_slice(&incarnation.0.to_be_bytes());
    Arc::new(SessionKey::from_bytes(&secret).unwrap())
}

impl World {
    /// Nodes 1 to n run, are listed and are up to date. The highest leads.
    pub fn new(nodes: u64, seed: u64) -> Self {
        Self::with(nodes, seed, Settings::default())
    }

    pub fn with(nodes: u64, seed: u64, settings: Settings) -> Self {
        Self::in_mode(Mode::Single, nodes, seed, settings)
    }

    pub fn in_mode(mode: Mode, nodes: u64, seed: u64, settings: Settings) -> Self {
        let mut world = Self {
            mode,
            batches: BTreeMap::new(),
            now: 0,
            rng: TestRng::new(seed),
            settings,
            nodes: BTreeMap::new(),
            log: Log::default(),
            leader: Some(Token(nodes)),
            due: BTreeMap::new(),
            counter: 0,
            loss_percent: 0,
            double_percent: 0,
            delay_min_ms: 1,
            delay_max_ms: 10,
            log_loss_percent: 0,
            log_places: usize::MAX,
            cut: BTreeSet::new(),
            sent_messages: SentMessages::default(),
            trace: Vec::new(),
            tickets: 0,
            decided: BTreeMap::new(),
            forged: false,
            opened: BTreeMap::new(),
            fuse: None,
            dark: false,
        };
        for token in (1..=nodes).map(Token) {
            world.add(token);
        }
        world.write_members();
        for token in world.tokens() {
            world.boot(token);
            world.catch_up(token);
        }
        world.step();
        world
    }

    pub fn tokens(&self) -> Vec<Token> {
        self.nodes.keys().copied().collect()
    }

    pub fn node(&mut self, token: Token) -> &mut Node {
        self.nodes.get_mut(&token).unwrap()
    }

    pub fn note(&mut self, line: String) {
        self.trace.push(format!("{:>6} {line}", self.now));
    }

    /// A member that has never run.
    pub fn add(&mut self, token: Token) {
        let incarnation = Incarnation(1);
        let node = Node {
            token,
            incarnation,
            key: key(token, incarnation),
            ledger: None,
            accounts: Accounts::default(),
            archive: Archive::default(),
            applied: 0,
            outbox: Vec::new(),
            synced: Vec::new(),
            told: None,
            may_speak: false,
            log_paused: false,
            skew_ms: token.0 * 3,
            judge: Checker::default(),
            skipped: 0,
            ticked_at_entry: 0,
        };
        self.nodes.insert(token, node);
    }

    /// Starts the process with empty accounts, its stored outbox and its registered session.
    pub fn boot(&mut self, token: Token) {
        let (settings, mode) = (self.settings.clone(), self.mode);
        let node = self.node(token);
        let me = Identity {
            token,
            incarnation: node.incarnation,
            cluster: cluster(),
            session: node.key.clone(),
        };
        node.accounts = Accounts::default();
        node.accounts.genesis(cluster(), CREDIT);
        if mode == Mode::Batches {
            let window = Window::new(NonZeroUsize::new(1_024).unwrap(), 2_048);
            node.accounts.start_archiving(window);
        }
        node.applied = 0;
        node.may_speak = false;
        node.log_paused = false;
        node.judge = Checker::default();
        node.skipped = 0;
        node.ticked_at_entry = 0;
        node.ledger = Some(Ledger::new(settings, me));
        let (intents, told) = (node.outbox.clone(), node.told);
        if let Some(told) = told {
            self.tell(token, Event::Reported(told));
        }
        if !intents.is_empty() {
            self.tell(token, Event::Restore(intents));
        }
    }

    pub fn kill(&mut self, token: Token) {
        self.node(token).ledger = None;
        if self.leader == Some(token) {
            self.leader = None;
        }
        self.note(format!("{token}: killed"));
    }

    /// Loses the unsynced part of the outbox.
    fn lose_power(&mut self, token: Token) {
        let node = self.node(token);
        node.outbox = node.synced.clone();
        self.note(format!("{token}: its machine loses its power"));
        self.kill(token);
    }

    /// Registers again, with a new session.
    pub fn start(&mut self, token: Token) {
        let node = self.node(token);
        node.incarnation.0 += 1;
        node.key = key(token, node.incarnation);
        let incarnation = node.incarnation;
        self.note(format!("{token}: registers, incarnation {incarnation}"));
        self.boot(token);
        self.write_members();
    }

    /// Makes a node the leader, with the whole log applied.
    pub fn lead(&mut self, token: Token) {
        self.leader = Some(token);
        self.node(token).log_paused = false;
        self.note(format!("{token}: in office"));
        let wall = self.wall(token);
        self.log.write(wall, Entry::Term);
        self.write_members();
        self.catch_up(token);
        // A leader is never recovering.
        self.node(token).may_speak = true;
    }

    /// The leader lists the sessions that are registered now.
    pub fn write_members(&mut self) {
        let Some(leader) = self.leader else {
            return;
        };
        let listed = |node: &Node| {
            let session = Session {
                incarnation: node.incarnation,
                key: node.key.public(),
            };
            (node.token, session)
        };
        let members: BTreeMap<Token, Session> = self.nodes.values().map(listed).collect();
        let wall = self.wall(leader);
        self.log.write(wall, Entry::Members(members));
    }

    fn wall(&self, token: Token) -> u64 {
        EPOCH_MS + self.now + self.nodes[&token].skew_ms
    }

    /// Applies every entry at once.
    pub fn catch_up(&mut self, token: Token) {
        while self.nodes[&token].applied < self.log.entries.len() {
            self.apply_one(token);
        }
    }

    fn apply_one(&mut self, token: Token) {
        let node = self.nodes.get_mut(&token).unwrap();
        self.log.apply(node.applied, &mut node.accounts);
        node.accounts
            .archive(|n, block| node.archive.store(n, block));
        node.applied += 1;
        let sum: u64 = node.accounts.balances().map(|(_, wh)| wh.0).sum();
        assert_eq!(
            sum,
            node.accounts.issued().0,
            "{token}: the sum of all credits"
        );
        let listed = node.accounts.session(token).map(|s| s.incarnation);
        let unmuted = !node.may_speak
            && listed == Some(node.incarnation)
            && node.applied == self.log.entries.len();
        if unmuted {
            node.may_speak = true;
            let leader = self.leader.filter(|leader| *leader != token);
            let clock =
                leader.and_then(|l| self.nodes[&l].ledger.as_ref().map(|l| l.clock().clone()));
            if let Some(clock) = clock {
                self.node(token).judge.take_over(&clock);
                self.tell(token, Event::Baseline(clock));
            }
        }
    }

    pub fn advance(&mut self, ms: u64) {
        let end = self.now + ms;
        while self.now < end {
            self.step();
        }
    }

    pub fn step(&mut self) {
        self.now += STEP_MS;
        while let Some(entry) = self.due.first_entry() {
            if entry.key().0 > self.now {
                break;
            }
            let due = entry.remove();
            self.arrive(due);
        }
        for node in self.nodes.values_mut() {
            node.synced.clone_from(&node.outbox);
        }
        for token in self.tokens() {
            let lag = self
                .log
                .entries
                .len()
                .saturating_sub(self.nodes[&token].applied);
            let node = &self.nodes[&token];
            if node.ledger.is_none() || node.log_paused {
                continue;
            }
            let fast = lag > 20 || self.leader == Some(token);
            if lag > 0 && (fast || self.rng.percent(50)) {
                let some = if fast { lag } else { 1 };
                (0..some).for_each(|_| self.apply_one(token));
            }
            self.tick(token);
        }
    }

    /// As the driver does, it ticks at the ledger's deadline or when the log has advanced.
    fn tick(&mut self, token: Token) {
        let node = &self.nodes[&token];
        let Some(ledger) = &node.ledger else {
            return;
        };
        if self.now < ledger.deadline() && node.ticked_at_entry == node.applied {
            return;
        }
        let is_leading = self.leader == Some(token) && node.may_speak;
        let facts = Facts {
            wall_ms: self.wall(token),
            log_time_ms: self.log.time(node.applied),
            leader: self.leader,
            is_leading,
            may_speak: node.may_speak,
            rng: self.rng.between(0, u64::from(u32::MAX)),
        };
        let applied = node.applied;
        self.node(token).ticked_at_entry = applied;
        self.tell(token, Event::Tick(facts));
    }

    fn arrive(&mut self, due: Due) {
        match due {
            Due::Frame(to, message, bytes) => {
                let current = self.nodes[&message.from()].incarnation == message.incarnation();
                if current && self.nodes[&to].ledger.is_some() {
                    let message = Authentic::clone(&message);
                    self.tell(to, Event::Frame { message, bytes });
                }
            }
            Due::Batch(to, frame) => self.receive(to, &frame),
            Due::Entry(author, incarnation, entry) => {
                let same = self.nodes[&author].incarnation == incarnation;
                if self.leader == Some(author) && same {
                    let wall = self.wall(author);
                    self.log.write(wall, entry);
                }
            }
            Due::Clocks(to) => self.tell_clocks(to),
        }
    }

    /// Gives a node the baseline that two members confirm, or one if no other responds.
    fn tell_clocks(&mut self, to: Token) {
        let mut hearsay = Hearsay::default();
        let speak = self.nodes.iter().filter(|(_, node)| node.may_speak);
        for (token, node) in speak.filter(|(token, _)| **token != to) {
            if let Some(ledger) = &node.ledger {
                hearsay.receive_from_leader(self.now, *token, ledger.clock().clone());
            }
        }
        let heard = hearsay.look(self.now, 1);
        if let (Heard::Baseline(clock), true) = (heard, self.nodes[&to].may_speak) {
            // Messages that are skipped in this step cannot be told apart from delivered ones.
            self.node(to).skipped = u64::MAX;
            self.tell(to, Event::Baseline(clock));
        }
    }

    pub fn order(&mut self, from: Token, side: Side, with: Token, amount: Wh) {
        let terms = synod_wire::Terms::default();
        let order = Order {
            side,
            with,
            amount,
            terms,
        };
        self.ask(from, order);
    }

    pub fn ask(&mut self, from: Token, order: Order) {
        if self.nodes[&from].ledger.is_none() {
            return;
        }
        self.tickets += 1;
        let ticket = self.tickets;
        self.tell(from, Event::Order { ticket, order });
    }

    pub fn tell(&mut self, token: Token, event: Event) {
        self.act(token, |world| world.deliver(token, event));
    }

    /// Lets `input` call a running node's ledger, and carries out what that wants.
    pub fn act(&mut self, token: Token, input: impl FnOnce(&mut Self)) {
        let (now, wall_ms) = (self.now, self.wall(token));
        let node = self.nodes.get_mut(&token).unwrap();
        let Some(ledger) = &mut node.ledger else {
            return;
        };
        ledger.set_wall_clock(now, wall_ms);
        input(self);
        let node = self.nodes.get_mut(&token).unwrap();
        let ledger = node.ledger.as_mut().unwrap();
        let effects: Vec<Effect> = std::iter::from_fn(|| ledger.poll()).collect();
        let (clock, skipped) = (ledger.clock().clone(), ledger.stats().skipped);
        // A gap was skipped in this step, so its messages cannot be told apart from delivered ones.
        let blind = node.skipped != skipped || self.forged;
        node.skipped = skipped;
        if blind {
            node.judge.take_over(&clock);
        }
        let mut not_taken = Vec::new();
        for output in effects {
            if let (Effect::Notification(notification), false) = (&output, blind) {
                let node = self.nodes.get_mut(&token).unwrap();
                let me = (token, node.incarnation);
                node.judge
                    .check(me, &self.sent_messages, &node.accounts, notification);
            }
            if self.burns_out(token) {
                return match self.dark {
                    true => self.lose_power(token),
                    false => self.kill(token),
                };
            }
            // As in the driver, no settlement overtakes one that was dropped.
            let is_full = !not_taken.is_empty() || !self.has_place();
            match output {
                Effect::Settle(s) if is_full => not_taken.push(s.offer.id),
                Effect::SettleBatch(batch) if is_full => not_taken.extend(batch.ids()),
                effect => self.perform(token, effect),
            }
        }
        self.check_totals(token);
        let node = self.node(token);
        if let Some(ledger) = &mut node.ledger {
            ledger.not_taken(now, &not_taken);
        }
        assert_eq!(
            *node.judge.delivered(),
            clock,
            "{token}: what it said it delivered"
        );
    }

    fn burns_out(&mut self, token: Token) -> bool {
        match &mut self.fuse {
            Some((who, left)) if *who == token => match left.checked_sub(1) {
                Some(less) => *left = less,
                None => {
                    self.fuse = None;
                    return true;
                }
            },
            _ => {}
        }
        false
    }

    fn perform(&mut self, token: Token, effect: Effect) {
        match effect {
            Effect::Keep(intents) => {
                let node = self.node(token);
                node.synced.clone_from(&intents);
                node.outbox = intents;
            }
            Effect::Note(intents) => self.node(token).outbox = intents,
            Effect::Reported(index) => self.node(token).told = Some(index),
            Effect::Spread { frame, .. } => {
                if is_batch(&frame) {
                    let is_raised = self.mode == Mode::Batches || self.log.is_raised();
                    assert!(is_raised, "{token} sent a batch at level 1");
                    let opened = self.open_batch(token, &frame);
                    self.sent_messages.note_batch(&opened);
                } else {
                    let message = self.open(token, &frame);
                    self.sent_messages.note(token, message.value());
                }
                for to in self.tokens().into_iter().filter(|to| *to != token) {
                    self.send(token, to, &frame);
                }
            }
            Effect::Relay { to, frames } => {
                self.note(format!("{token}: hands {} to {to}", frames.len()));
                frames.iter().for_each(|frame| self.send(token, to, frame));
            }
            Effect::Ask { to, range } => {
                let (author, first, last) = (range.author, range.first, range.last);
                self.note(format!("{token}: asks {to} for {author}:{first}..{last}"));
                let node = &self.nodes[&token];
                let mut frame_signer = FrameSigner::new(cluster(), token, node.incarnation);
                let frame = frame_signer.sign(&node.key, Some(to), &Message::CausalAsk(range));
                self.send(token, to, &frame);
            }
            Effect::AskClocks => {
                self.note(format!("{token}: asks how far the others are"));
                self.later(10, Due::Clocks(token));
            }
            Effect::Base {
                to,
                incarnation,
                first,
            } => {
                self.note(format!("{token}: tells {to} that it begins with {first}"));
                let node = &self.nodes[&token];
                let mut frame_signer = FrameSigner::new(cluster(), token, node.incarnation);
                let base = Message::CausalBase { incarnation, first };
                let frame = frame_signer.sign(&node.key, Some(to), &base);
                self.send(token, to, &frame);
            }
            Effect::Added(intents) => self.node(token).outbox.extend(intents),
            Effect::Removed(ids) => self
                .node(token)
                .outbox
                .retain(|line| line.offered.is_none_or(|offer| !ids.contains(&offer.id))),
            Effect::SettleBatch(batch) => self.propose(token, Entry::Batches(vec![batch])),
            Effect::Settle(settlement) => self.propose(token, Entry::Settle(settlement)),
            Effect::Close {
                token: author,
                incarnation,
                last,
            } => {
                self.note(format!("{token}: closes {author} after {last}"));
                self.propose(token, Entry::Close(author, incarnation, last));
            }
            Effect::Notification(notification) => self.hear(token, &notification),
        }
    }

    fn has_place(&self) -> bool {
        let entries = self
            .due
            .values()
            .filter(|due| matches!(due, Due::Entry(..)));
        self.log_places == usize::MAX || entries.count() < self.log_places
    }

    pub fn propose(&mut self, token: Token, entry: Entry) {
        if self.rng.percent(self.log_loss_percent) {
            return;
        }
        let incarnation = self.nodes[&token].incarnation;
        self.later(10, Due::Entry(token, incarnation, entry));
    }

    pub fn open(&mut self, from: Token, frame: &[u8]) -> Arc<Authentic<Message>> {
        if let Some(message) = self.opened.get(frame) {
            return message.clone();
        }
        let node = &self.nodes[&from];
        let only = Only(from, node.incarnation, node.key.public());
        let opener = Opener {
            cluster: cluster(),
            me: Token(u64::MAX),
        };
        // A retransmission request is addressed to one member.
        let to = u64::from_be_bytes(frame[56..64].try_into().unwrap());
        let me = if to == 0 { opener.me } else { Token(to) };
        let opened = Opener { me, ..opener }.open(frame, &only, &mut Windows::default());
        let message = Arc::new(opened.expect("what was sealed opens"));
        if self.opened.len() > 4_000 {
            self.opened.clear();
        }
        self.opened.insert(frame.to_vec(), message.clone());
        message
    }

    /// Sends a datagram, which may be lost, duplicated or delayed. The sender `by` need not be its author.
    pub fn send(&mut self, by: Token, to: Token, frame: &[u8]) {
        let author = Token(u64::from_be_bytes(frame[40..48].try_into().unwrap()));
        let incarnation = u64::from_be_bytes(frame[48..56].try_into().unwrap());
        if self.nodes[&author].incarnation.0 != incarnation {
            return;
        }
        if self.cut.contains(&(by, to)) || self.rng.percent(self.loss_percent) {
            return;
        }
        let due = match is_batch(frame) {
            true => Due::Batch(to, self.open_batch(author, frame)),
            false => Due::Frame(to, self.open(author, frame), frame.to_vec()),
        };
        let copies = if self.rng.percent(self.double_percent) {
            2
        } else {
            1
        };
        for _ in 0..copies {
            let delay = self.rng.between(self.delay_min_ms, self.delay_max_ms);
            self.later(delay, due.clone());
        }
    }

    fn later(&mut self, delay: u64, due: Due) {
        self.counter += 1;
        self.due.insert((self.now + delay, self.counter), due);
    }
}
