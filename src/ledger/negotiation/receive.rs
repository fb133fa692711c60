//! Passes other members' frames through the causal broadcast, and records the trades in those that it returns.

use super::payload::{TradeMessage, baseline_bound};
use super::{Context, Negotiation, trades::TRADES_PER_REQUEST};
use crate::broadcast::{Arrival, Broadcast, Envelope};
use crate::settlement::Signed;
use crate::{Effect, Notification, Refusal};
use synod_wire::batch::{BatchFrame, fits_datagram};
use synod_wire::{Authentic, Message, Tick};

impl Negotiation {
    pub(crate) fn on_batch(&mut self, cx: &mut Context, frame: &BatchFrame) {
        let (digest, signature, key) = frame.verified();
        cx.accounts.signatures.trust((digest, signature), key);
        self.relay_copy(cx, frame);
        let (message, batch) = (frame.summary().clone(), Some(frame.batch().clone()));
        let (from, tick, body) = (frame.from(), frame.tick(), TradeMessage { message, batch });
        self.arrive(cx, Envelope { from, tick, body }, frame.bytes().to_vec());
    }

    pub(crate) fn on_frame(
        &mut self,
        cx: &mut Context,
        message: Authentic<Message>,
        bytes: Vec<u8>,
    ) {
        let from = message.from();
        match *message.value() {
            Message::CausalAsk(range) => {
                let Broadcast { queue, repair, .. } = cx.broadcast;
                match repair.respond(cx.now, &cx.local.settings, queue, from, range) {
                    Ok(relay) => cx.effects.extend(relay),
                    Err(why) => cx.refuse(from, why),
                }
            }
            Message::CausalBase { incarnation, first } => {
                let skipped = cx.broadcast.queue.accept_base(from, incarnation, first);
                self.on_skipped(cx, skipped);
            }
            Message::TradeRequest(_) | Message::TradeConfirm(_) => {
                let tick = Tick {
                    incarnation: message.incarnation(),
                    sequence: message.sequence(),
                };
                let (message, batch) = (message.into_value(), None);
                let body = TradeMessage { message, batch };
                self.arrive(cx, Envelope { from, tick, body }, bytes);
            }
            _ => {}
        }
    }

    /// A frame that fits no datagram travels over links alone. If its author repeats it, one of them may be down, so
    /// this node passes the copy on to the leader, and a request also to a counterparty that has not answered.
    fn relay_copy(&mut self, cx: &mut Context, frame: &BatchFrame) {
        let (from, tick, batch) = (frame.from(), frame.tick(), frame.batch());
        let is_copy = tick.sequence <= cx.broadcast.queue.delivered(from, tick.incarnation);
        if !is_copy || fits_datagram(frame.bytes()) {
            return;
        }
        let (offer, is_answer) = (&batch.offers()[0], batch.answerer().is_some());
        let Some(group) = self.trades.groups.get_mut(&offer.id) else {
            return;
        };
        let due = &mut group.relay_at[usize::from(is_answer)];
        if cx.now < *due {
            return;
        }
        *due = cx.now.saturating_add(cx.local.settings.resend_ms);
        let with = (!is_answer && group.totals.unanswered > 0).then_some(offer.with);
        let leader = cx.local.facts.leader.filter(|leader| Some(*leader) != with);
        for to in with.into_iter().chain(leader) {
            if to != from && to != cx.me {
                let frames = vec![frame.bytes().to_vec()];
                cx.effect(Effect::Relay { to, frames });
            }
        }
    }

    fn arrive(&mut self, cx: &mut Context, arrived: Envelope<TradeMessage>, bytes: Vec<u8>) {
        let (from, sequence) = (arrived.from, arrived.tick.sequence);
        let is_answer = matches!(arrived.body.message, Message::TradeConfirm(_));
        let queue = &mut cx.broadcast.queue;
        match queue.receive(cx.now, cx.accounts, &arrived, bytes) {
            Ok(Arrival::Held) => {
                self.drain(cx);
                if cx.broadcast.queue.report_held(from, sequence) {
                    cx.notify(Notification::HeldBack { from, sequence });
                }
            }
            Ok(Arrival::Closed) if is_answer => {}
            Ok(Arrival::Duplicate | Arrival::Closed) => self.learn(cx, arrived, false),
            Ok(Arrival::Ignored) => {}
            Err(why) => cx.refuse(from, why),
        }
    }

    /// Delivers every message whose dependencies are met.
    pub(crate) fn drain(&mut self, cx: &mut Context) {
        while let Some(delivery) = cx.broadcast.queue.next(cx.accounts) {
            self.learn(cx, delivery, true);
        }
    }

    /// Adopts the baseline once the log lists this session. Before that, the accounts are too old to check it.
    pub(crate) fn adopt_baseline(&mut self, cx: &mut Context) {
        if !cx.local.is_listed(cx.accounts) {
            return;
        }
        if let Some(clock) = cx.broadcast.baseline.take() {
            let mut open_max = cx.local.settings.open_per_author_max;
            if cx.sends_batches() {
                // Each trade of a batch may have an answer of its own.
                open_max = open_max.saturating_mul(TRADES_PER_REQUEST);
            }
            let bound = |token, of| baseline_bound(cx.accounts, open_max, token, of);
            let skipped = cx.broadcast.queue.adopt_baseline(&clock, bound);
            self.on_skipped(cx, skipped);
        }
    }

    /// Skipped messages are not reported as delivered, but may still start or end a negotiation.
    pub(crate) fn on_skipped(&mut self, cx: &mut Context, skipped: Vec<Envelope<TradeMessage>>) {
        for delivery in skipped {
            self.learn(cx, delivery, false);
        }
        self.drain(cx);
    }

    fn learn(&mut self, cx: &mut Context, delivery: Envelope<TradeMessage>, is_delivered: bool) {
        let Envelope { from, tick, body } = delivery;
        let batch = body.batch.map(Signed::from);
        let Some(body) = batch.or_else(|| Signed::of(&body.message)) else {
            return;
        };
        let is_request = body.answerer().is_none();
        let message = Envelope { from, tick, body };
        let learnt = match is_request {
            true => self.trades.on_request(cx, &message),
            false => self.trades.on_answer(cx, &message),
        };
        let signed = message.body;
        if let Err((culprit, why)) = learnt {
            if is_request && why == Refusal::Offer {
                self.submitter.expire_overlong(cx, &self.trades, signed);
            }
            return cx.refuse(culprit, why);
        }
        if is_delivered {
            cx.announce(&signed);
        }
        if is_request && signed.first().with == cx.me {
            self.repeat_answers(cx, signed.first().id);
            self.answer(cx, &[signed.first().id]);
        }
    }
}
