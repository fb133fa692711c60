//! Takes the frames of other members, delivers them in causal order, and learns the trades in them.

use super::Ledger;
use crate::accounts::is_due;
use crate::causal::{Arrival, Delivery};
use crate::signed::Signed;
use crate::{Accounts, Effect, News, Output, Refusal};
use synod_wire::batch::{BatchFrame, fits_datagram};
use synod_wire::{Authentic, Message, Tick};

impl Ledger {
    /// [`crate::Event::Frame`] for a batch. It waits until the accounts are at feature level 2. A ledger that was not
    /// made by [`Self::with_batches`] ignores it.
    pub fn receive(&mut self, now: u64, accounts: &Accounts, frame: BatchFrame) {
        if !self.batching {
            return;
        }
        let (digest, signature, key) = frame.verified();
        accounts.checked.trust((digest, signature), key);
        let arrived = Delivery {
            from: frame.from(),
            tick: frame.tick(),
            message: frame.summary().clone(),
            batch: Some(frame.batch().clone()),
        };
        self.step(now, accounts, |ledger| {
            ledger.relay_copy(now, &frame);
            ledger.arrive(now, accounts, arrived, frame.bytes().to_vec());
        });
    }

    /// A frame that fits no datagram travels over links alone. If its author repeats it, one of them may be down, so
    /// this node passes the copy on to the leader, and a request also to a counterparty that has not answered.
    fn relay_copy(&mut self, now: u64, frame: &BatchFrame) {
        let (from, tick, batch) = (frame.from(), frame.tick(), frame.batch());
        let is_copy = tick.sequence <= self.causal.delivered(from, tick.incarnation);
        if !is_copy || fits_datagram(frame.bytes()) {
            return;
        }
        let (offer, is_answer) = (&batch.offers()[0], batch.answerer().is_some());
        let Some(group) = self.trades.groups.get_mut(&offer.id) else {
            return;
        };
        let due = &mut group.relay_at[usize::from(is_answer)];
        if now < *due {
            return;
        }
        *due = now.saturating_add(self.settings.resend_ms);
        let with = (!is_answer && group.totals.unanswered > 0).then_some(offer.with);
        let leader = self.facts.leader.filter(|leader| Some(*leader) != with);
        for to in with.into_iter().chain(leader) {
            if to != from && to != self.me.token {
                let frames = vec![frame.bytes().to_vec()];
                self.effect(Effect::Relay { to, frames });
            }
        }
    }

    pub(super) fn frame(
        &mut self,
        now: u64,
        accounts: &Accounts,
        message: Authentic<Message>,
        bytes: Vec<u8>,
    ) {
        let from = message.from();
        match *message.value() {
            Message::CausalAsk(range) => {
                let (settings, causal) = (&self.settings, &mut self.causal);
                match self.gaps.answer(now, settings, causal, from, range) {
                    Ok(relay) => self.outputs.extend(relay.map(Output::Effect)),
                    Err(why) => self.refuse((from, why)),
                }
            }
            Message::CausalBase { incarnation, first } => {
                let history = self.causal.begin_with(from, incarnation, first);
                self.history(now, accounts, history);
                self.drain(now, accounts);
            }
            Message::TradeRequest(_) | Message::TradeConfirm(_) => {
                let tick = Tick {
                    incarnation: message.incarnation(),
                    sequence: message.sequence(),
                };
                let arrived = Delivery {
                    from,
                    tick,
                    message: message.into_value(),
                    batch: None,
                };
                self.arrive(now, accounts, arrived, bytes);
            }
            _ => {}
        }
    }

    fn arrive(&mut self, now: u64, accounts: &Accounts, arrived: Delivery, bytes: Vec<u8>) {
        let (from, sequence) = (arrived.from, arrived.tick.sequence);
        let is_answer = matches!(arrived.message, Message::TradeConfirm(_));
        match self.causal.receive(now, accounts, &arrived, bytes) {
            Ok(Arrival::Waits) => {
                self.drain(now, accounts);
                if self.causal.tell_held(from, sequence) {
                    self.news(News::HeldBack { from, sequence });
                }
            }
            Ok(Arrival::Closed) if is_answer => {}
            Ok(Arrival::Again | Arrival::Closed) => self.learn(now, accounts, arrived, false),
            Ok(Arrival::Ignored) => {}
            Err(why) => self.refuse((from, why)),
        }
    }

    /// Delivers everything whose turn has come.
    pub(super) fn drain(&mut self, now: u64, accounts: &Accounts) {
        while let Some(delivery) = self.causal.next(accounts) {
            self.learn(now, accounts, delivery, true);
        }
    }

    /// Messages that are no news in causal order, but may still begin or end a negotiation.
    pub(super) fn history(&mut self, now: u64, accounts: &Accounts, history: Vec<Delivery>) {
        for delivery in history {
            self.learn(now, accounts, delivery, false);
        }
    }

    fn learn(&mut self, now: u64, accounts: &Accounts, delivery: Delivery, is_news: bool) {
        let (from, tick, bounds) = (delivery.from, delivery.tick, self.bounds(now));
        let batch = delivery.batch.map(Signed::from);
        let Some(signed) = batch.or_else(|| Signed::of(&delivery.message)) else {
            return;
        };
        let is_request = signed.answerer().is_none();
        let learnt = match is_request {
            true => self.trades.hear(accounts, bounds, from, tick, &signed),
            false => self.trades.answered(accounts, bounds, from, tick, &signed),
        };
        for (token, proof) in self.trades.proofs.drain(..) {
            self.causal.contradictions.entry(token).or_insert(proof);
        }
        if let Err(fault) = learnt {
            if is_request && fault.1 == Refusal::Offer {
                self.end_endless(now, accounts, signed);
            }
            return self.refuse(fault);
        }
        if is_news {
            self.announce(&signed);
        }
        if is_request && signed.first().with == self.me.token {
            self.repeat_answers(now, signed.first().id);
            self.answer(now, accounts, &[signed.first().id]);
        }
    }

    /// Reports each trade of a message that was delivered.
    pub(crate) fn announce(&mut self, signed: &Signed) {
        let offers = signed.offers();
        if signed.answerer().is_none() {
            offers
                .iter()
                .for_each(|offer| self.news(News::Heard(*offer)));
        }
        for (place, reply) in signed.replies() {
            self.news(News::Answered(offers[place], reply));
        }
    }

    /// A leader has the log end offers that live for too long to be answered, which tells both sides. If the entry
    /// finds no place, the next copy of the request brings it again.
    fn end_endless(&mut self, now: u64, accounts: &Accounts, request: Signed) {
        let log_now = self.log_now(now);
        let leads = self.facts.in_office && self.full_until.is_none();
        // Another offer with one of these ids may be answered already.
        let is_known = self.trades.overlapping(&request).is_some();
        if leads
            && !is_known
            && is_due(request.first().expires_ms, false, log_now)
            && accounts.review(log_now, &request).is_ok()
        {
            self.outputs.push_back(request.into_output());
        }
    }
}
