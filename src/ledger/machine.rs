//! The machine: events in, effects out. Its own messages are made in `speak.rs` and `answer.rs`.

mod deliver;
mod report;

use crate::causal::Causal;
use crate::gaps::{Dice, Gaps};
use crate::signed::Signed;
use crate::trades::{Bounds, Fault, TRADES_PER_REQUEST, Trades};
use crate::{
    Accounts, CausalStats, Contradiction, Effect, Event, Facts, Identity, Intent, News,
    OFFER_TTL_MAX_MS, OpenTrade, Output, Query, Search, Settings,
};
use std::collections::{BTreeSet, VecDeque};
use synod_wire::seal::Sealer;
use synod_wire::{Clock, Message, Token, TradeId, Wh};

/// The capacity that the empty queue of outputs keeps.
const OUTPUTS_KEPT: usize = 1_024;
/// Between two tries to hand on what too many others wait before. Each try judges a round of settlements.
const NO_PLACE_MS: u64 = 20;
/// Far enough away to be never.
const FAR: u64 = u64::MAX;

/// See the head of this crate.
pub struct Ledger {
    pub(crate) settings: Settings,
    pub(crate) me: Identity,
    pub(crate) sealer: Sealer,
    pub(crate) causal: Causal,
    pub(crate) trades: Trades,
    /// Wishes of earlier incarnations that are neither decided nor offered anew.
    pub(crate) restored: Vec<Intent>,
    /// Those of them that the archive has no record of.
    pub(crate) undecided: BTreeSet<Query>,
    pub(crate) facts: Facts,
    /// The caller takes every [`Output`], not only effects.
    pub(crate) batching: bool,
    /// The lowest sequence that no trade id of this session has had.
    pub(crate) next_id: u64,
    /// The caller has been given the whole outbox, so changes to it are enough.
    pub(crate) has_outbox: bool,
    gaps: Gaps,
    dice: Dice,
    /// When the facts were told; none = not yet.
    told_at: Option<u64>,
    /// What members had delivered when we joined, until the log has gone far enough to judge it.
    baseline: Option<Clock>,
    /// The log has listed this session.
    listed: bool,
    /// Decided trades that people have been told of, or that are history.
    pub(crate) scanned: usize,
    /// Records have left the memory unread since the last tick.
    skipped: bool,
    /// An open trade may have been decided without this ledger reading its record.
    lagged: bool,
    /// Up to which entry an earlier boot told them.
    told: Option<u64>,
    /// The log knows numbers of this very incarnation that another session used: a reorganisation took back the registration in between.
    reused: bool,
    /// Something of ours waits for the log, or for its listing.
    waiting: bool,
    /// The facts may be old: a tick is wanted at once.
    stale: bool,
    /// Too many settlements wait for the log: until then nothing is settled.
    full_until: Option<u64>,
    pub(crate) outputs: VecDeque<Output>,
}

impl Ledger {
    /// The first tick is wanted at once.
    pub fn new(settings: Settings, me: Identity) -> Self {
        Self {
            sealer: Sealer::new(me.cluster, me.token, me.incarnation),
            causal: Causal::new(&settings, me.token, me.incarnation),
            settings,
            me,
            trades: Trades::default(),
            restored: Vec::new(),
            undecided: BTreeSet::new(),
            facts: Facts::default(),
            batching: false,
            next_id: 0,
            has_outbox: false,
            gaps: Gaps::default(),
            dice: Dice(1),
            told_at: None,
            baseline: None,
            listed: false,
            scanned: 0,
            skipped: false,
            lagged: false,
            told: None,
            reused: false,
            waiting: true,
            stale: true,
            full_until: None,
            outputs: VecDeque::new(),
        }
    }

    /// A ledger that trades in batches once the accounts are at feature level 2. Its caller has to use
    /// [`Self::poll_output`] and [`Self::receive`].
    pub fn with_batches(settings: Settings, me: Identity) -> Self {
        Self {
            batching: true,
            ..Self::new(settings, me)
        }
    }

    /// Something happened. `accounts` is what the log says now; poll until there is nothing left to do.
    pub fn handle(&mut self, now: u64, accounts: &Accounts, event: Event) {
        self.step(now, accounts, |ledger| {
            ledger.dispatch(now, accounts, event)
        });
    }

    fn dispatch(&mut self, now: u64, accounts: &Accounts, event: Event) {
        match event {
            Event::Tick(facts) => self.tick(now, accounts, facts),
            Event::Frame { message, bytes } => self.frame(now, accounts, message, bytes),
            Event::Wish { ticket, wish } => {
                self.wishes(now, accounts, [(ticket, wish, Search::default())]);
            }
            Event::Say { id, word } => self.say(now, accounts, id, word),
            Event::Restore(intents) => {
                self.restored.extend(intents);
                self.has_outbox = false;
            }
            Event::Told(index) => self.told = Some(index),
            Event::Baseline(clock) => {
                self.baseline = Some(clock);
                self.take_over(now, accounts);
            }
        }
    }

    /// Makes a change, and does what is due after any change.
    pub(crate) fn step(&mut self, now: u64, accounts: &Accounts, change: impl FnOnce(&mut Self)) {
        self.stale = true;
        change(self);
        self.look_for_gaps(now, accounts);
        self.settle(now, accounts);
        self.waiting = !self.facts.may_speak
            || !self.is_listed(accounts)
            || !self.restored.is_empty()
            || !self.trades.groups.is_empty()
            || self.causal.buffered() > 0;
    }

    /// Reports the wall clock, in Unix milliseconds, before an event. An idle ledger gets no ticks and extrapolates
    /// from the last one, which misses a step of the clock.
    pub fn set_wall_clock(&mut self, now: u64, wall_ms: u64) {
        let since = now.saturating_sub(self.told_at.unwrap_or(now));
        self.facts.wall_ms = wall_ms.saturating_sub(since);
    }

    /// Upon settlements that nobody took, because too many wait for the log. They come again, in their order and before all later ones: so whoever takes no
    /// [`Effect::Settle`] takes none that he polls after it either, and names them all here before he tells us anything else.
    pub fn not_taken(&mut self, now: u64, ids: &[TradeId]) {
        if !ids.is_empty() {
            self.trades.not_taken(ids);
            self.full_until = Some(now.saturating_add(NO_PLACE_MS));
        }
    }

    /// What to do next, for a ledger that was made by [`Self::new`]. It has no other outputs than effects.
    pub fn poll(&mut self) -> Option<Effect> {
        match self.poll_output()? {
            Output::Effect(effect) => Some(effect),
            _ => panic!("a ledger with batches has to be polled with `poll_output`"),
        }
    }

    /// What to do next.
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.outputs.is_empty() {
            self.outputs.shrink_to(OUTPUTS_KEPT);
        }
        self.outputs.pop_front()
    }

    /// When the next tick is wanted. Far away while nothing waits, so an idle cluster is silent.
    pub fn deadline(&self) -> u64 {
        let Some(told_at) = self.told_at else {
            return 0;
        };
        let questions = self.gaps.deadline();
        if !self.waiting && questions.is_none() {
            return FAR;
        }
        if self.stale {
            return told_at;
        }
        let groups = self.trades.groups.values();
        let sent = groups.flat_map(|group| group.proposal.iter().chain(group.said.values()));
        let copies = sent.map(|sent| sent.due);
        let regular = told_at.saturating_add(self.settings.resend_ms.max(1));
        let others = questions.into_iter().chain(self.full_until);
        copies.chain(others).fold(regular, u64::min)
    }

    /// What has been delivered so far, own messages included.
    pub fn clock(&self) -> &Clock {
        self.causal.clock()
    }

    /// Messages that are held back.
    pub fn buffered(&self) -> usize {
        self.causal.buffered()
    }

    /// The message that [`News::HeldBack`] names, if it still waits, and the messages that it waits for.
    pub fn held_back(
        &self,
        accounts: &Accounts,
        from: Token,
        sequence: u64,
    ) -> Option<(&Message, Vec<(Token, synod_wire::Tick)>)> {
        self.causal.held_back(accounts, from, sequence)
    }

    /// What has been done so far.
    pub fn stats(&self) -> CausalStats {
        self.causal.stats.clone()
    }

    /// Members that have signed two different messages under one number, with the proof; since the start.
    pub fn contradictions(&self) -> impl Iterator<Item = (Token, &Contradiction)> {
        let all = self.causal.contradictions.iter();
        all.map(|(token, proof)| (*token, proof))
    }

    /// Every undecided trade that this node has heard of, ascending by id.
    pub fn open(&self) -> impl Iterator<Item = OpenTrade> {
        self.trades.iter()
    }

    /// The number of [`Self::open`] trades, without visiting each.
    pub fn open_count(&self) -> usize {
        let groups = self.trades.groups.values();
        groups.map(|group| group.totals.open).sum()
    }

    /// One of the [`Self::open`] trades.
    pub fn open_trade(&self, id: TradeId) -> Option<OpenTrade> {
        let (_, offer, trade) = self.trades.get(&id)?;
        Some(trade.view(offer))
    }

    /// Whether an offer of this session is open.
    pub fn has_open_offers(&self) -> bool {
        self.trades.ours().next().is_some()
    }

    /// What our own undecided payments keep back; only the decision, the end of an incarnation, or for
    /// what we answered its expiry, gives it free.
    pub fn reserved(&self, accounts: &Accounts) -> Wh {
        let restored = self.restored_payments(accounts);
        let promised = u64::try_from(self.promised_wh(accounts)).unwrap_or(u64::MAX);
        Wh(restored.0.saturating_add(promised))
    }

    /// The part of [`Self::reserved`] that this boot has promised, trade by trade: each is free again as soon as the log has decided its trade.
    pub fn promised(&self, accounts: &Accounts) -> impl Iterator<Item = (TradeId, Wh)> {
        self.trades.promised(accounts)
    }

    /// The time that decides about expiry, as far as we know: no node's clock alone.
    pub(crate) fn log_now(&self, now: u64) -> u64 {
        let since = now.saturating_sub(self.told_at.unwrap_or(now));
        let wall = self.facts.wall_ms.saturating_add(since);
        wall.max(self.facts.log_time_ms)
    }

    /// What an offer has to keep that is heard now.
    pub(crate) fn bounds(&self, now: u64) -> Bounds {
        Bounds {
            open_max: self.settings.open_per_author_max,
            expires_max_ms: self.log_now(now).saturating_add(OFFER_TTL_MAX_MS),
        }
    }

    pub(crate) fn effect(&mut self, effect: Effect) {
        self.outputs.push_back(Output::Effect(effect));
    }

    pub(crate) fn news(&mut self, news: News) {
        self.effect(Effect::News(news));
    }

    pub(crate) fn refuse(&mut self, (from, why): Fault) {
        let count = self.causal.stats.refused.entry(why.label()).or_default();
        *count += 1;
        self.news(News::Refused { from, why });
    }

    fn tick(&mut self, now: u64, accounts: &Accounts, facts: Facts) {
        self.facts = facts;
        self.told_at = Some(now);
        self.dice.stir(facts.dice);
        self.read_log(accounts);
        let grace = self.settings.offer_ttl_ms;
        let log_now = self.log_now(now);
        let me = self.token();
        self.lagged = self.lags(accounts) || self.trades.has_decided(accounts);
        let times = (facts.log_time_ms, log_now);
        let void = self.trades.prune(accounts, me, grace, times, self.lagged);
        self.lagged = self.lagged && self.missed(accounts).next().is_some();
        // One of the unread records may have settled such an offer.
        if !std::mem::take(&mut self.skipped) {
            void.into_iter()
                .for_each(|offer| self.news(News::Void(offer)));
        }
        self.causal.drop_void(accounts);
        self.take_over(now, accounts);
        self.drain(now, accounts);
        self.offer_anew(now, accounts);
        self.answer_all(now, accounts);
        self.say_again(now);
        self.stale = false;
    }

    /// Once the log lists this session: before, we know too little to doubt what the leader says.
    fn take_over(&mut self, now: u64, accounts: &Accounts) {
        if !self.is_listed(accounts) {
            return;
        }
        if let Some(clock) = self.baseline.take() {
            let mut open_max = self.settings.open_per_author_max;
            if self.sends_batches(accounts) {
                // Each trade of a batch may have an answer of its own.
                open_max = open_max.saturating_mul(TRADES_PER_REQUEST);
            }
            let history = self.causal.take_over(accounts, open_max, &clock);
            self.history(now, accounts, history);
            self.drain(now, accounts);
        }
    }

    fn look_for_gaps(&mut self, now: u64, accounts: &Accounts) {
        if self.told_at.is_none() {
            return;
        }
        let looked = self.gaps.look(
            now,
            &self.settings,
            accounts,
            &self.facts,
            &mut self.causal,
            &mut self.dice,
        );
        (self.outputs).extend(looked.effects.into_iter().map(Output::Effect));
        if !looked.history.is_empty() {
            self.history(now, accounts, looked.history);
            self.drain(now, accounts);
        }
    }

    fn settle(&mut self, now: u64, accounts: &Accounts) {
        self.full_until = self.full_until.filter(|until| now < *until);
        if !self.facts.in_office || self.full_until.is_some() {
            return;
        }
        let log_now = self.log_now(now);
        let due = self.trades.settle(now, log_now, accounts);
        (self.outputs).extend(due.into_iter().map(Signed::into_output));
    }

    /// Whether the log lists this very session.
    pub fn is_listed(&self, accounts: &Accounts) -> bool {
        let (session, key) = (accounts.session(self.me.token), self.me.session.public());
        session.is_some_and(|s| s.incarnation == self.me.incarnation && s.key == key)
    }

    /// Nothing that this session says counts any more: the log has closed its messages, or knows its numbers from another one. Only a new registration
    /// may trade.
    pub fn is_closed(&self, accounts: &Accounts) -> bool {
        let closed = accounts.closed(self.me.token, self.me.incarnation);
        self.reused || closed.is_some()
    }

    pub(crate) fn token(&self) -> Token {
        self.me.token
    }
}
