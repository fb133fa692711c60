//! The ledger's interface: it passes events to the broadcast and the negotiation, and queues their effects.

use crate::broadcast::Broadcast;
use crate::negotiation::{
    Context, DecisionError, Found, Local, Negotiation, Order, TradeDecision, TradeMessage,
};
use crate::settlement::{Accounts, Query, Search};
use crate::{CausalStats, Contradiction, Effect, Event, Facts, Identity, OpenTrade, Settings};
use std::collections::VecDeque;
use synod_wire::{Clock, Message, Token, TradeId, Wh, batch::BatchFrame};

/// The capacity that the empty queue of effects keeps.
const EFFECTS_KEPT: usize = 1_024;
/// A deadline that never arrives.
const FAR: u64 = u64::MAX;

/// One node's side of the trading protocol.
pub struct Ledger {
    local: Local,
    broadcast: Broadcast<TradeMessage>,
    negotiation: Negotiation,
    /// Something waits for the log to decide it, or to list this session.
    waiting: bool,
    /// The facts may be old: a tick is wanted at once.
    stale: bool,
    effects: VecDeque<Effect>,
}

impl Ledger {
    /// The first tick is wanted at once.
    pub fn new(settings: Settings, me: Identity) -> Self {
        Self {
            broadcast: Broadcast::new(&settings, me.token, me.incarnation),
            negotiation: Negotiation::default(),
            local: Local {
                settings,
                me,
                facts: Facts::default(),
                ticked_at: None,
                reused: false,
            },
            waiting: true,
            stale: true,
            effects: VecDeque::new(),
        }
    }

    /// Handles an event against the applied `accounts`. Afterwards, poll until there is no output left.
    pub fn handle(&mut self, now: u64, accounts: &Accounts, event: Event) {
        let is_tick = matches!(event, Event::Tick(_));
        self.step(now, accounts, |negotiation, cx| match event {
            Event::Tick(facts) => {
                (cx.local.facts, cx.local.ticked_at) = (facts, Some(now));
                cx.broadcast.repair.reseed(facts.rng);
                negotiation.tick(cx);
            }
            Event::Frame { message, bytes } => negotiation.on_frame(cx, message, bytes),
            Event::Order { ticket, order } => {
                negotiation.offer(cx, [(ticket, order, Search::default())]);
            }
            Event::Decide { id, decision } => negotiation.decide(cx, id, decision),
            Event::Restore(intents) => negotiation.outbox.restore(intents),
            Event::Reported(index) => negotiation.cursor.reported = Some(index),
            Event::Baseline(clock) => {
                cx.broadcast.baseline = Some(clock);
                negotiation.adopt_baseline(cx);
            }
        });
        self.stale = !is_tick;
    }

    /// Makes a change, then repairs gaps and submits the settlements that are due.
    pub(crate) fn step(
        &mut self,
        now: u64,
        accounts: &Accounts,
        change: impl FnOnce(&mut Negotiation, &mut Context),
    ) {
        self.stale = true;
        let negotiation = &mut self.negotiation;
        let cx = &mut Context {
            now,
            me: self.local.me.token,
            local: &mut self.local,
            accounts,
            broadcast: &mut self.broadcast,
            effects: &mut self.effects,
        };
        change(negotiation, cx);
        if cx.local.ticked_at.is_some() {
            let (Broadcast { queue, repair, .. }, local) = (&mut *cx.broadcast, &cx.local);
            let emit = |effect| cx.effects.push_back(effect);
            let skipped = repair.poll(now, &local.settings, accounts, &local.facts, queue, emit);
            if !skipped.is_empty() {
                negotiation.on_skipped(cx, skipped);
            }
        }
        negotiation.submitter.submit(cx, &mut negotiation.trades);
        self.waiting = !self.local.facts.may_speak
            || !self.local.is_listed(accounts)
            || !negotiation.outbox.restored.is_empty()
            || !negotiation.trades.groups.is_empty()
            || self.buffered() > 0;
    }

    /// [`crate::Event::Frame`] for a batch. It waits until the accounts are at feature level 2.
    pub fn receive(&mut self, now: u64, accounts: &Accounts, frame: BatchFrame) {
        self.step(now, accounts, |it, cx| it.on_batch(cx, &frame));
    }

    /// [`crate::Event::Order`] with the result of [`Query::by_key`]. A request with a key is declined unless the search
    /// and the accounts together prove that the key is new.
    pub fn request(
        &mut self,
        now: u64,
        accounts: &Accounts,
        ticket: u64,
        order: Order,
        search: &Search,
    ) {
        self.request_all(now, accounts, [(ticket, order, *search)]);
    }

    /// [`Self::request`] for many tickets, in order. At feature level 2 the offers to one member share a signature.
    pub fn request_all(
        &mut self,
        now: u64,
        accounts: &Accounts,
        orders: impl IntoIterator<Item = (u64, Order, Search)>,
    ) {
        self.step(now, accounts, |it, cx| it.offer(cx, orders));
    }

    /// Whether [`crate::Event::Decide`] would do something.
    pub fn may_say(
        &self,
        accounts: &Accounts,
        id: TradeId,
        decision: TradeDecision,
    ) -> Result<(), DecisionError> {
        self.negotiation
            .may_decide(&self.local, accounts, id, decision)
    }

    /// This node's requests whose outcome only the archive can tell: those in the outbox of an earlier incarnation, and
    /// those that were decided while this node lagged. Pass each result to [`Self::resolve`].
    pub fn queries(&self, accounts: &Accounts) -> Vec<Query> {
        if !self.is_listed(accounts) {
            return Vec::new();
        }
        self.negotiation.queries(accounts, self.local.me.token)
    }

    /// Takes the result of one of [`Self::queries`]. A search that did not go far enough changes nothing.
    pub fn resolve(&mut self, now: u64, accounts: &Accounts, query: &Query, search: &Search) {
        self.resolve_all(now, accounts, [(*query, *search)]);
    }

    /// [`Self::resolve`] for many results, with one pass over the open requests.
    pub fn resolve_all(
        &mut self,
        now: u64,
        accounts: &Accounts,
        results: impl IntoIterator<Item = (Query, Search)>,
    ) {
        let outcome =
            |(query, search): (Query, Search)| Some((query, accounts.outcome(&query, &search)?));
        let outcomes: Found = results.into_iter().filter_map(outcome).collect();
        if outcomes.is_empty() || !self.is_listed(accounts) {
            return;
        }
        self.step(now, accounts, |it, cx| it.resolve(cx, &outcomes));
    }

    /// Reports the wall clock, in Unix milliseconds, before an event. An idle ledger gets no ticks and extrapolates
    /// from the last one, which misses a step of the clock.
    pub fn set_wall_clock(&mut self, now: u64, wall_ms: u64) {
        let since = now.saturating_sub(self.local.ticked_at.unwrap_or(now));
        self.local.facts.wall_ms = wall_ms.saturating_sub(since);
    }

    /// Reports settlements that were dropped because too many wait for the log. They are repeated in order, before all
    /// later ones. A caller that drops one [`Effect::Settle`] must also drop those after it, and report them all here
    /// before the next event.
    pub fn not_taken(&mut self, now: u64, ids: &[TradeId]) {
        if !ids.is_empty() {
            self.negotiation.trades.not_taken(ids);
            self.negotiation.submitter.back_off(now);
        }
    }

    /// What to do next.
    pub fn poll(&mut self) -> Option<Effect> {
        if self.effects.is_empty() {
            self.effects.shrink_to(EFFECTS_KEPT);
        }
        self.effects.pop_front()
    }

    /// When the next tick is wanted. Far away while nothing waits, so an idle cluster is silent.
    pub fn deadline(&self) -> u64 {
        let Some(ticked_at) = self.local.ticked_at else {
            return 0;
        };
        let repair = self.broadcast.repair.deadline();
        if !self.waiting && repair.is_none() {
            return FAR;
        }
        if self.stale {
            return ticked_at;
        }
        let groups = self.negotiation.trades.groups.values();
        let sent =
            groups.flat_map(|group| group.proposal.iter().chain(group.replies_sent.values()));
        let copies = sent.map(|sent| sent.due);
        let regular = ticked_at.saturating_add(self.local.settings.resend_ms.max(1));
        let retry = self.negotiation.submitter.full_until;
        copies.chain(repair).chain(retry).fold(regular, u64::min)
    }

    /// What has been delivered so far, own messages included.
    pub fn clock(&self) -> &Clock {
        self.broadcast.queue.clock()
    }

    /// Messages that are held back.
    pub fn buffered(&self) -> usize {
        self.broadcast.queue.buffered()
    }

    /// The message that [`crate::Notification::HeldBack`] names, if it still waits, and the messages that it waits for.
    pub fn held_back(
        &self,
        accounts: &Accounts,
        from: Token,
        sequence: u64,
    ) -> Option<(&Message, Vec<(Token, synod_wire::Tick)>)> {
        let (held, missing) = self.broadcast.queue.held_back(accounts, from, sequence)?;
        Some((&held.message, missing))
    }

    /// The broadcast's counters.
    pub fn stats(&self) -> CausalStats {
        self.broadcast.queue.stats.clone()
    }

    /// Members that have signed two different messages under one number, with the proof; since the start.
    pub fn contradictions(&self) -> impl Iterator<Item = (Token, &Contradiction)> {
        let all = self.broadcast.queue.contradictions.iter();
        all.map(|(token, proof)| (*token, proof))
    }

    /// Every undecided trade that this node has heard of, ascending by id.
    pub fn open(&self) -> impl Iterator<Item = OpenTrade> {
        self.negotiation.trades.iter()
    }

    /// The number of [`Self::open`] trades, without visiting each.
    pub fn open_count(&self) -> usize {
        let groups = self.negotiation.trades.groups.values();
        groups.map(|group| group.totals.open).sum()
    }

    /// Whether an offer of this session is open.
    pub fn has_open_offers(&self) -> bool {
        self.negotiation.trades.ours().next().is_some()
    }

    /// The credits reserved for this node's undecided payments. A reservation ends with the decision, with the end of
    /// an incarnation or, for an offer that this node answered, with its expiry.
    pub fn reserved(&self, accounts: &Accounts) -> Wh {
        self.negotiation.reserved(accounts)
    }

    /// The part of [`Self::reserved`] that this boot has promised, trade by trade: each is free again as soon as the
    /// log has decided its trade.
    pub fn promised(&self, accounts: &Accounts) -> impl Iterator<Item = (TradeId, Wh)> {
        self.negotiation.trades.promised(accounts)
    }

    /// Whether the log lists this very session.
    pub fn is_listed(&self, accounts: &Accounts) -> bool {
        self.local.is_listed(accounts)
    }

    /// Whether this node must register again to trade: the log has closed its session, or another has used its ids.
    pub fn is_closed(&self, accounts: &Accounts) -> bool {
        self.local.is_closed(accounts)
    }

    /// If this node needs a new session to trade: the members whose sessions are closed, in ascending order.
    pub fn closed_sessions(&self, accounts: &Accounts) -> Option<Vec<Token>> {
        let sessions = accounts.sessions();
        let closed = sessions.filter(|(t, s)| accounts.closed(*t, s.incarnation).is_some());
        let ours = self.is_closed(accounts) && self.is_listed(accounts);
        ours.then(|| closed.map(|(token, _)| token).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Session, Settlement};
    use std::sync::Arc;
    use synod_wire::trade::Side;
    use synod_wire::{ClusterId, Hash, Incarnation, Offer, SessionKey, Terms, TradeId, Wh};

    const CLUSTER: ClusterId = ClusterId(Hash::ZERO);
    const BOOT: Incarnation = Incarnation(1);

    fn key() -> SessionKey {
        SessionKey::from_bytes(&[7; 32]).expect("a key")
    }

    fn accounts() -> Accounts {
        let session = Session {
            incarnation: BOOT,
            key: key().public(),
        };
        let mut accounts = Accounts::default();
        accounts.genesis(CLUSTER, Wh(10));
        accounts.members((1..=3).map(|token| (Token(token), session)));
        accounts
    }

    #[test]
    fn an_expiry_is_written_once_and_not_early() {
        let offer = Offer {
            id: TradeId {
                proposer: Token(1),
                incarnation: BOOT,
                sequence: 1,
            },
            side: Side::Sell,
            with: Token(2),
            amount: Wh(1),
            expires_ms: 1_000,
            first: None,
            terms: Terms::default(),
        };
        let expiry = Settlement {
            offer,
            offered: offer.sign(CLUSTER, &key()),
            answer: None,
        };
        let mut accounts = accounts();
        assert!(!accounts.awaits(&expiry, 1_000));
        assert!(accounts.awaits(&expiry, 1_001));
        accounts.settle(5, 1_001, &expiry);
        assert!(!accounts.awaits(&expiry, 1_002));
    }

    #[test]
    fn only_listed_sessions_are_closed_and_only_their_owners_restart() {
        let me = Identity {
            token: Token(2),
            incarnation: BOOT,
            cluster: CLUSTER,
            session: Arc::new(key()),
        };
        let (ledger, mut accounts) = (Ledger::new(Settings::default(), me), accounts());
        assert!(accounts.may_close(Token(3), BOOT));
        assert!(!accounts.may_close(Token(3), Incarnation(2)));
        assert!(!accounts.may_close(Token(4), BOOT));
        accounts.close(Token(3), BOOT, 0);
        assert_eq!(ledger.closed_sessions(&accounts), None);
        accounts.close(Token(2), BOOT, 0);
        let closed = ledger.closed_sessions(&accounts);
        assert_eq!(closed, Some(vec![Token(2), Token(3)]));
    }
}
