//! What we say ourselves: offers, answers, the same again until the log has decided, and offers anew after a restart.
//! Each message of ours is numbered by our clock; whatever must survive us is kept before it is said.

use crate::machine::Ledger;
use crate::trades::Sent;
use crate::{
    Accounts, Declined, Effect, Intent, News, OFFER_TTL_MAX_MS, Query, Search, TradeRecord, Wish,
};
use synod_wire::message::{Kind, TradeRequest};
use synod_wire::trade::{Reply, Side, TradeRefusal};
use synod_wire::{Clock, Message, Offer, TradeId, Wh};

/// After so many copies, when an offer is answered, or for an answer that nobody asks for again, copies are this much rarer.
const SLOWER: u64 = 5;

impl Ledger {
    /// A person wants to trade.
    pub(crate) fn wish(
        &mut self,
        now: u64,
        accounts: &Accounts,
        ticket: u64,
        wish: Wish,
        search: &Search,
    ) {
        let outcome = wish.terms.name.map_or(Some(None), |key| {
            accounts.outcome(&Query::by_key(self.token(), key), search)
        });
        if let Some(offer) = self.asked_before(&wish, outcome.flatten()) {
            return self.news(News::AskedBefore { ticket, offer });
        }
        if self.undecided() >= self.settings.open_per_author_max {
            // whoever has heard how a trade ended may offer the next one before we have read of it
            self.read_log(accounts);
        }
        // The archive may hold this key. No other reason for a refusal is true then.
        let checked = outcome.ok_or(Declined::Muted);
        match checked.and_then(|_| self.check(accounts, &wish)) {
            Err(why) => self.news(News::Declined { ticket, why }),
            Ok(clock) => {
                let intent = Intent {
                    wish,
                    offered: None,
                    cancelled: false,
                };
                // The offer leaves while the disk still syncs its wish. A power failure in between loses the wish, of which nobody was told yet, and makes no second
                // trade of it: a boot is a registration, so whatever is offered after it has a higher incarnation and never this id (where a reorganisation takes a
                // registration back, another key). Nor can both settle: the log lists the new session before it may offer, this offer is void from there on, and if
                // it was settled before, its name says so to whoever asks again.
                let (offer, frame) = self.offer(now, accounts, clock, Some(ticket), intent);
                self.note();
                self.spread(frame);
                let ticket = Some(ticket);
                self.news(News::Offered { ticket, offer });
            }
        }
    }

    /// The offer that was made when its owner asked for a wish of this name first, decided or not.
    fn asked_before(&self, wish: &Wish, decided: Option<TradeRecord>) -> Option<Offer> {
        let name = wish.terms.name.filter(|_| self.facts.may_speak)?;
        let open = self.trades.open.values();
        let ours = open
            .filter(|trade| trade.proposal.is_some())
            .map(|trade| trade.offer);
        let restored = self.restored.iter().filter_map(|intent| intent.offered);
        let mut undecided = ours.chain(restored);
        let decided = decided.map(|record| record.offer);
        decided.or_else(|| undecided.find(|offer| offer.terms.name == Some(name)))
    }

    /// The clock of the request, or why there is none.
    fn check(&self, accounts: &Accounts, wish: &Wish) -> Result<Clock, Declined> {
        if wish.with == self.token() {
            return Err(Declined::SelfTrade);
        }
        if wish.amount == Wh(0) {
            return Err(Declined::Zero);
        }
        if !self.facts.may_speak {
            return Err(Declined::Muted);
        }
        if !self.is_listed(accounts) {
            return Err(Declined::NotListed);
        }
        if self.is_closed(accounts) {
            return Err(Declined::Closed);
        }
        if accounts.session(wish.with).is_none() {
            return Err(Declined::Unknown(wish.with));
        }
        let busy = self.undecided();
        if busy >= self.settings.open_per_author_max {
            return Err(Declined::Busy(busy));
        }
        let available = self.available(accounts);
        if wish.side == Side::Sell && wish.amount > available {
            return Err(Declined::Insufficient {
                amount: wish.amount,
                available,
            });
        }
        self.causal.next_own().ok_or(Declined::NoRoom)
    }

    /// Wishes of ours whose end we have not read in the log.
    fn undecided(&self) -> usize {
        self.trades.proposed_by(self.token()) + self.restored.len()
    }

    fn available(&self, accounts: &Accounts) -> Wh {
        let balance = accounts.balance(self.token()).unwrap_or_default();
        let reserved = self.reserved(accounts);
        balance.checked_sub(reserved).unwrap_or_default()
    }

    /// Makes an offer of a wish and delivers it to ourselves. Not said yet.
    fn offer(
        &mut self,
        now: u64,
        accounts: &Accounts,
        clock: Clock,
        ticket: Option<u64>,
        intent: Intent,
    ) -> (Offer, (Kind, Vec<u8>)) {
        let wish = intent.wish;
        let tick = clock.tick(self.token());
        let id = TradeId {
            proposer: self.token(),
            incarnation: tick.incarnation,
            sequence: tick.sequence,
        };
        let ttl = self.settings.offer_ttl_ms.min(OFFER_TTL_MAX_MS);
        let offer = Offer {
            id,
            side: wish.side,
            with: wish.with,
            amount: wish.amount,
            expires_ms: self.log_now(now).saturating_add(ttl),
            first: intent.offered.map(|before| {
                let first = before.wish();
                (first.incarnation, first.sequence)
            }),
            terms: wish.terms,
        };
        let (cluster, session) = (self.me.cluster, &self.me.session);
        let signature = offer.sign(cluster, session);
        accounts
            .checked
            .own_offer(cluster, session.public(), &offer, &signature);
        let request = TradeRequest {
            signature,
            clock,
            offer,
        };
        let message = Message::TradeRequest(request.clone());
        let sent = self.seal(now, &message, self.settings.resend_ms, ticket);
        let said = (message.kind(), sent.frame.clone());
        let bounds = self.bounds(now);
        let heard = self
            .trades
            .hear(accounts, bounds, id.proposer, tick, &request);
        debug_assert_eq!(heard, Ok(true), "our own offers pass our own rules");
        match self.trades.open.get_mut(&id) {
            Some(trade) => trade.proposal = Some(sent),
            // cannot be: `check` asked the same. The wish stays in the outbox, and this process on its feet
            None => self.restored.push(Intent::of(&offer, false)),
        }
        (offer, said)
    }

    /// Numbers and seals a message of ours; with that it is delivered here.
    fn seal(&mut self, now: u64, message: &Message, again: u64, ticket: Option<u64>) -> Sent {
        let frame = self.sealer.seal(&self.me.session, None, message);
        if let Some(clock) = message.clock() {
            self.causal.sent(clock, &frame);
        }
        Sent {
            frame,
            sent_at: now,
            due: now.saturating_add(again),
            copies: 0,
            ticket,
        }
    }

    fn spread(&mut self, (kind, frame): (Kind, Vec<u8>)) {
        self.effect(Effect::Spread { kind, frame });
    }

    /// Upon a request to us, new or again. The answer to one id never changes; a copy of it is the same frame.
    pub(crate) fn answer(&mut self, now: u64, accounts: &Accounts, id: TradeId) {
        let pause = self.settings.resend_ms / 2;
        let log_now = self.log_now(now);
        let Some(trade) = self.trades.open.get_mut(&id) else {
            return;
        };
        let (offer, offered, word) = (trade.offer, trade.offered, trade.word);
        if let Some((_, sent)) = &mut trade.said {
            if now.saturating_sub(sent.sent_at) >= pause {
                sent.sent_at = now;
                let frame = sent.frame.clone();
                self.spread((Kind::TradeConfirm, frame));
            }
            return;
        }
        let speaks = self.speaks(accounts);
        let closed = accounts.closed(id.proposer, id.incarnation);
        let decided = accounts.is_decided(&id)
            || log_now > offer.expires_ms
            || closed.is_some_and(|last| id.sequence > last);
        if !speaks || decided {
            return;
        }
        let reply = match (self.reply(accounts, &offer), word) {
            (Reply::Accepted, None) if self.settings.owner_decides => return self.ask_owner(id),
            (Reply::Accepted, Some(false)) => Reply::Refused(TradeRefusal::Declined),
            (reply, _) => reply,
        };
        if let Some(frame) = self.confirm(now, accounts, &offer, offered, reply) {
            self.spread((Kind::TradeConfirm, frame));
            self.news(News::Answered(offer, reply));
        }
    }

    /// Once an offer.
    fn ask_owner(&mut self, id: TradeId) {
        let Some(trade) = self.trades.open.get_mut(&id) else {
            return;
        };
        let offer = trade.offer;
        if !std::mem::replace(&mut trade.asked, true) {
            self.news(News::Asks(offer));
        }
    }

    /// May we say something new?
    pub(crate) fn speaks(&self, accounts: &Accounts) -> bool {
        self.facts.may_speak && self.is_listed(accounts) && !self.is_closed(accounts)
    }

    /// An answer: nobody waits for its copies as for an offer's.
    pub(crate) fn seal_slowly(&mut self, now: u64, message: &Message) -> Sent {
        let slow = self.settings.resend_ms.saturating_mul(SLOWER);
        self.seal(now, message, slow, None)
    }

    fn reply(&self, accounts: &Accounts, offer: &Offer) -> Reply {
        let me = self.token();
        let balance = accounts.balance(me).unwrap_or_default();
        // one who offers a thousand trades takes nobody else's place
        let proposer = offer.id.proposer;
        let said = self.trades.open.values();
        let said = said.filter(|t| t.said.is_some() && t.offer.id.proposer == proposer);
        if said.count() >= self.settings.open_per_author_max {
            return Reply::Refused(TradeRefusal::Busy);
        }
        if offer.payer() == me && offer.amount > self.available(accounts) {
            return Reply::Refused(TradeRefusal::InsufficientCredits);
        }
        if offer.payee() == me && balance.checked_add(offer.amount).is_none() {
            return Reply::Refused(TradeRefusal::TooMuch);
        }
        Reply::Accepted
    }

    /// Requests that came while we could not answer.
    pub(crate) fn answer_all(&mut self, now: u64, accounts: &Accounts) {
        let me = self.token();
        let open = self.trades.open.values();
        let waiting = open.filter(|trade| trade.offer.with == me && trade.said.is_none());
        let ids: Vec<TradeId> = waiting.map(|trade| trade.offer.id).collect();
        ids.into_iter()
            .for_each(|id| self.answer(now, accounts, id));
    }

    /// The same frames, until the log has decided: also of an offer that has expired, for the leader must know it.
    pub(crate) fn say_again(&mut self, now: u64) {
        let (rhythm, count) = (self.settings.resend_ms.max(1), self.settings.resend_count);
        let mut again = Vec::new();
        for trade in self.trades.open.values_mut() {
            let answered = trade.is_answered();
            let proposal = trade.proposal.as_mut();
            let proposal = proposal.map(|sent| (Kind::TradeRequest, sent));
            let said = trade.said.as_mut();
            let said = said.map(|(_, sent)| (Kind::TradeConfirm, sent));
            for (kind, sent) in proposal.into_iter().chain(said) {
                if sent.due > now {
                    continue;
                }
                sent.copies = sent.copies.saturating_add(1);
                // only the log is waited for then. The copy that is due goes out all the same: it has the answer said again, which the leader may have missed
                let fast = kind == Kind::TradeRequest && !answered && sent.copies < count;
                let pause = if fast {
                    rhythm
                } else {
                    rhythm.saturating_mul(SLOWER)
                };
                sent.due = now.saturating_add(pause);
                sent.sent_at = now;
                again.push((kind, sent.frame.clone()));
            }
        }
        again.into_iter().for_each(|frame| self.spread(frame));
    }

    /// The outbox: exactly our undecided wishes, and those taken back that the log may still settle.
    fn outbox(&self) -> Vec<Intent> {
        let mine = self.trades.open.values();
        let mine = mine.filter(|trade| trade.proposal.is_some());
        let mine = mine.map(|trade| Intent::of(&trade.offer, trade.is_cancelled()));
        self.restored.iter().copied().chain(mine).collect()
    }

    /// Before something leaves that a restart must not contradict.
    pub(crate) fn keep(&mut self) {
        let kept = self.outbox();
        self.effect(Effect::Keep(kept));
    }

    /// For what the log would tell us after a restart: that a wish is decided, or was offered before under another id.
    pub(crate) fn note(&mut self) {
        let noted = self.outbox();
        self.effect(Effect::Note(noted));
    }

    /// Wishes of an earlier incarnation whose id the log had decided before we looked.
    pub(crate) fn history_of_restored(&mut self, accounts: &Accounts, scanned: usize) -> bool {
        let history = accounts.trades().get(..scanned).unwrap_or_default();
        let mut decided = Vec::new();
        self.restored.retain(|intent| {
            let record = intent.offered.and_then(|o| accounts.ending(&o));
            let old =
                record.filter(|record| history.last().is_some_and(|l| record.index <= l.index));
            decided.extend(old.copied());
            old.is_none()
        });
        decided.sort_unstable_by_key(|record| record.index);
        let changed = !decided.is_empty();
        for record in decided {
            let ticket = None;
            self.news(News::Decided { ticket, record });
        }
        changed
    }

    /// Once the log lists this session, an id of an earlier one can never settle: its wish goes out under a new id,
    /// whatever the balance says now: the log will tell.
    pub(crate) fn offer_anew(&mut self, now: u64, accounts: &Accounts) {
        let listed = self.is_listed(accounts) && !self.is_closed(accounts);
        if self.restored.is_empty() || !self.facts.may_speak || !listed {
            return;
        }
        let room = self
            .settings
            .open_per_author_max
            .saturating_sub(self.trades.proposed_by(self.token()));
        let ours = self.me.incarnation;
        let (mut anew, mut rest, mut ended) = (Vec::new(), Vec::new(), Vec::new());
        for intent in std::mem::take(&mut self.restored) {
            let void = intent.offered.is_none_or(|o| o.id.incarnation < ours);
            let with = intent.wish.with;
            let sane = with != self.token() && intent.wish.amount > Wh(0);
            // the other side may have been a member of a log that was lost
            let lives = sane && !intent.cancelled && accounts.balance(with).is_some();
            match (void, anew.len() < room) {
                _ if self.needs_search(accounts, &intent) => rest.push(intent),
                (true, true) if lives => anew.push(intent),
                (true, _) if !lives => ended.extend(intent.offered),
                // no prompt made this line; it would never be decided
                (false, _) if !sane => {}
                _ => rest.push(intent),
            }
        }
        self.restored = rest;
        let mut said = Vec::new();
        for intent in anew {
            let Some(clock) = self.causal.next_own() else {
                self.restored.push(intent);
                continue;
            };
            let (offer, frame) = self.offer(now, accounts, clock, None, intent);
            said.push((intent, offer, frame));
        }
        // An older line still names the first id, which the new offer carries: the log decides both once. It knows nothing of what is called void, which a power
        // failure must not bring back: its other side may be a member by then.
        if ended.is_empty() {
            self.note();
        } else {
            self.keep();
        }
        ended
            .into_iter()
            .for_each(|offer| self.news(News::Void(offer)));
        for (intent, offer, frame) in said {
            self.spread(frame);
            self.news(match intent.offered {
                Some(void) => News::OfferedAnew {
                    void: void.id,
                    offer,
                },
                None => News::Offered {
                    ticket: None,
                    offer,
                },
            });
        }
    }

    /// What wishes of earlier incarnations would pay.
    pub(crate) fn restored_payments(&self, accounts: &Accounts) -> Wh {
        let undecided = self.restored.iter().filter(|intent| {
            let decided = intent.offered.and_then(|o| accounts.ending(&o));
            intent.wish.side == Side::Sell && decided.is_none()
        });
        Wh(undecided.fold(0, |sum, intent| sum.saturating_add(intent.wish.amount.0)))
    }
}

impl Intent {
    fn of(offer: &Offer, cancelled: bool) -> Self {
        Self {
            wish: Wish {
                side: offer.side,
                with: offer.with,
                amount: offer.amount,
                terms: offer.terms,
            },
            offered: Some(*offer),
            cancelled,
        }
    }
}
