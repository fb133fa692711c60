//! This node's offers: new ones, and those of an earlier incarnation. The offers of one call are signed together and at
//! once. The outbox has them before they are sent.

mod plan;

use super::{Context, Intent, Negotiation, Order};
use crate::{Declined, Effect, Notification, Query, Search};
use plan::{Draft, Plan, unnumbered};
use std::collections::BTreeSet;
use synod_wire::clock::SEQUENCE_MAX;
use synod_wire::message::Kind;
use synod_wire::trade::Side;
use synod_wire::{Offer, TradeId, Wh};

impl Negotiation {
    /// Offers what clients have asked for, and declines what cannot be offered.
    pub(crate) fn offer(
        &mut self,
        cx: &mut Context,
        orders: impl IntoIterator<Item = (u64, Order, Search)>,
    ) {
        let (me, mut plan) = (cx.me, Plan::new(cx));
        let (mut open, mut available) = (self.trades.usage(me), self.available(cx));
        let state = cx.local.check_state(cx.accounts);
        let has_clock = cx.broadcast.queue.next_clock().is_some();
        let (mut names, mut repeats) = (BTreeSet::new(), Vec::new());
        for (ticket, order, search) in orders {
            let name = order.terms.name;
            let outcome = name.map_or(Some(None), |key| {
                cx.accounts.outcome(&Query::by_key(me, key), &search)
            });
            let decided = outcome.flatten().map(|record| record.offer);
            if let Some(offer) = self.earlier_offer(cx, &order, decided) {
                cx.notify(Notification::AskedBefore { ticket, offer });
                continue;
            }
            if let Some(name) = name.filter(|name| names.contains(name)) {
                repeats.push((ticket, name));
                continue;
            }
            let offer = unnumbered(cx, &order, None);
            let mut place = plan.place(&offer, open, self.outbox.restored.len());
            if place.is_err() && self.cursor.scanned != cx.accounts.history.total() {
                // A client may learn an outcome, and offer the next trade, before this ledger has read it.
                self.read_log(cx);
                open = self.trades.usage(me);
                place = plan.place(&offer, open, self.outbox.restored.len());
            }
            let checked = check(cx, &order, outcome.is_some(), state);
            let place = checked.and(place).and_then(|place| {
                let left = pay(&order, available)?;
                available = has_clock.then_some(left).ok_or(Declined::NoRoom)?;
                Ok(place)
            });
            match place {
                Ok(place) => {
                    names.extend(name);
                    plan.add(place, offer, Some(ticket), None);
                }
                Err(why) => cx.notify(Notification::Declined { ticket, why }),
            }
        }
        // The offers leave while the disk still syncs. A power failure then loses requests that no client was told of,
        // and makes no second trade of them: the next boot has a new session, these offers are void once the log lists
        // it, and a client that asks again with its idempotency key learns of one that settled before.
        let frames = plan.drafts.iter_mut().map(|it| self.sign(cx, it)).collect();
        if !plan.drafts.is_empty() {
            let offers = plan.drafts.iter().flat_map(|draft| &draft.offers);
            let added = || Effect::Added(offers.map(|it| Intent::of(it, false)).collect());
            self.outbox.change(cx, &self.trades, added);
        }
        send(cx, frames, plan.drafts);
        for (ticket, name) in repeats {
            if let Some(offer) = self.trades.named(name).copied() {
                cx.notify(Notification::AskedBefore { ticket, offer });
            }
        }
    }

    /// Offers restored requests under new ids. Once the log lists this session, the old ids can never settle. The
    /// balance is not checked here, because the log checks it.
    pub(crate) fn reoffer(&mut self, cx: &mut Context) {
        if self.outbox.restored.is_empty() || cx.local.check_state(cx.accounts).is_err() {
            return;
        }
        let (me, ours, before) = (cx.me, cx.local.me.incarnation, self.outbox.restored.len());
        let (mut plan, open) = (Plan::new(cx), self.trades.usage(me));
        let has_clock = cx.broadcast.queue.next_clock().is_some();
        let mut ended = Vec::new();
        let mut restored = std::mem::take(&mut self.outbox.restored);
        restored.retain(|intent| {
            let (order, earlier) = (&intent.order, intent.offered.as_ref());
            let is_numbered = |id: TradeId| (1..=SEQUENCE_MAX).contains(&id.sequence);
            let is_sane = order.with != me
                && order.amount > Wh(0)
                && earlier.is_none_or(|it| it.check().is_ok() && is_numbered(it.order()));
            // The counterparty, or the feature level that the terms need, may be those of a log that was lost.
            let lives = is_sane
                && !intent.cancelled
                && cx.accounts.balance(order.with).is_some()
                && can_carry(cx, order);
            if self.outbox.needs_search(cx.accounts, me, intent) {
                return true;
            }
            if earlier.is_some_and(|offer| offer.id.incarnation >= ours) {
                // No client made a line that is not sane, and it would never be decided.
                return is_sane;
            }
            if !lives {
                ended.extend(intent.offered);
                return false;
            }
            let offer = unnumbered(cx, order, earlier);
            let place = plan.place(&offer, open, 0).ok().filter(|_| has_clock);
            if let Some(place) = place {
                plan.add(place, offer, None, earlier.map(|void| void.id));
            }
            place.is_none()
        });
        self.outbox.restored = restored;
        if self.outbox.restored.len() == before {
            return;
        }
        let frames = plan.drafts.iter_mut().map(|it| self.sign(cx, it)).collect();
        // A new offer needs no sync: it carries the first id, as the old line does, so the log decides both once. The
        // log knows nothing of a void request. A power failure must not restore one, because its counterparty may be a
        // member by then.
        if ended.is_empty() {
            self.outbox.write(cx, &self.trades);
        } else {
            self.outbox.sync(cx, &self.trades);
        }
        for offer in ended {
            cx.notify(Notification::Void(offer));
        }
        send(cx, frames, plan.drafts);
    }

    /// The first offer with this request's idempotency key, decided or not.
    fn earlier_offer(&self, cx: &Context, order: &Order, decided: Option<Offer>) -> Option<Offer> {
        let name = order.terms.name.filter(|_| cx.local.facts.may_speak)?;
        let mut restored = self.outbox.restored.iter().flat_map(|it| &it.offered);
        let pending = || restored.find(|offer| offer.terms.name == Some(name));
        decided.or_else(|| self.trades.named(name).or_else(pending).copied())
    }

    /// Signs a draft and records its offers, but does not send them. The clock must have room for this node.
    fn sign(&mut self, cx: &mut Context, draft: &mut Draft) -> Vec<u8> {
        let outgoing = self.signer.offers(cx, &mut draft.offers);
        let (message, sent) = outgoing.expect("the caller has checked");
        let (first, frame) = (message.body.first().id, sent.frame.clone());
        let recorded = self.trades.on_request(cx, &message);
        debug_assert_eq!(recorded, Ok(true), "our own offers pass our own rules");
        if recorded == Ok(true) {
            self.trades.adopt(first, sent, &draft.tickets);
        } else {
            // The plan rules this out. If it happens, the requests stay in the outbox.
            let intents = draft.offers.iter().map(|offer| Intent::of(offer, false));
            self.outbox.restored.extend(intents);
        }
        frame
    }
}

/// Whether the format of new offers can hold this request's note and price.
fn can_carry(cx: &Context, order: &Order) -> bool {
    match cx.sends_batches() {
        true => cx.accounts.takes_precise_prices || order.terms.fits_level_2(),
        false => order.terms.fits_level_1(),
    }
}

fn check(
    cx: &Context,
    order: &Order,
    is_searched: bool,
    state: Result<(), Declined>,
) -> Result<(), Declined> {
    // The archive may hold this key. No other reason for a refusal is true then.
    if !is_searched {
        return Err(Declined::Muted);
    }
    if order.with == cx.me {
        return Err(Declined::SelfTrade);
    }
    if order.amount == Wh(0) {
        return Err(Declined::Zero);
    }
    state?;
    if cx.accounts.session(order.with).is_none() {
        return Err(Declined::Unknown(order.with));
    }
    if !can_carry(cx, order) {
        return Err(Declined::Muted);
    }
    Ok(())
}

fn send(cx: &mut Context, frames: Vec<Vec<u8>>, drafts: Vec<Draft>) {
    for (frame, draft) in frames.into_iter().zip(drafts) {
        cx.spread(Kind::TradeRequest, frame);
        let origins = draft.tickets.into_iter().zip(draft.replaced);
        for (offer, (ticket, replaced)) in draft.offers.into_iter().zip(origins) {
            cx.notify(match replaced {
                Some(void) => Notification::OfferedAnew { void, offer },
                None => Notification::Offered { ticket, offer },
            });
        }
    }
}

/// What is available after this request has reserved its payment.
fn pay(order: &Order, available: Wh) -> Result<Wh, Declined> {
    let amount = order.amount;
    let left = match order.side {
        Side::Sell => available.checked_sub(amount),
        Side::Buy => Some(available),
    };
    left.ok_or(Declined::Insufficient { amount, available })
}
