//! This node's offers: new ones, their repetition until the log has decided, and those of an earlier incarnation.
//! The offers of one call are signed together and at once. The outbox has them before they are sent.

mod plan;

use crate::machine::Ledger;
use crate::signed::Signed;
use crate::trades::Sent;
use crate::{
    Accounts, Declined, Effect, Intent, News, OFFER_TTL_MAX_MS, Output, Query, Search, Settlement,
    TradeRecord, Wish,
};
use plan::{Draft, Plan, unnumbered};
use std::collections::BTreeSet;
use synod_wire::clock::SEQUENCE_MAX;
use synod_wire::message::Kind;
use synod_wire::trade::Side;
use synod_wire::{Clock, Offer, TradeId, Wh};

/// After so many copies, when an offer is answered, or for an answer that nobody asks for again, copies are this much rarer.
pub(crate) const SLOWER: u64 = 5;

impl Ledger {
    /// Offers what clients have asked for, and declines what cannot be offered.
    pub(crate) fn wishes(
        &mut self,
        now: u64,
        accounts: &Accounts,
        orders: impl IntoIterator<Item = (u64, Wish, Search)>,
    ) {
        let (me, mut plan) = (self.token(), self.plan(accounts));
        let (mut open, mut available) = (self.trades.usage(me), self.available(accounts));
        let state = self.check_state(accounts);
        let has_clock = self.causal.next_own().is_some();
        let (mut names, mut repeats) = (BTreeSet::new(), Vec::new());
        for (ticket, wish, search) in orders {
            let name = wish.terms.name;
            let outcome = name.map_or(Some(None), |key| {
                accounts.outcome(&Query::by_key(me, key), &search)
            });
            if let Some(offer) = self.asked_before(&wish, outcome.flatten()) {
                self.news(News::AskedBefore { ticket, offer });
                continue;
            }
            if let Some(name) = name.filter(|name| names.contains(name)) {
                repeats.push((ticket, name));
                continue;
            }
            let offer = unnumbered(self.own_id(0), &wish, None);
            let mut place = plan.place(&offer, open, self.restored.len());
            if place.is_err() && self.scanned != accounts.history.total() {
                // A client that has heard how a trade ended may offer the next one before this ledger has read of it.
                self.read_log(accounts);
                open = self.trades.usage(me);
                place = plan.place(&offer, open, self.restored.len());
            }
            let checked = self.check(accounts, &wish, outcome.is_some(), state);
            let place = checked.and(place).and_then(|place| {
                let left = pay(&wish, available)?;
                available = has_clock.then_some(left).ok_or(Declined::NoRoom)?;
                Ok(place)
            });
            match place {
                Ok(place) => {
                    names.extend(name);
                    plan.add(place, offer, Some(ticket), None);
                }
                Err(why) => self.news(News::Declined { ticket, why }),
            }
        }
        // The offers leave while the disk still syncs. A power failure then loses requests that no client was told of,
        // and makes no second trade of them: the next boot has a new session, these offers are void once the log lists
        // it, and a client that asks again with its idempotency key learns of one that settled before.
        let frames = self.sign_all(now, accounts, &mut plan.drafts);
        self.note_added(&plan.drafts);
        self.send(frames, plan.drafts);
        for (ticket, name) in repeats {
            if let Some(offer) = self.trades.named(name).copied() {
                self.news(News::AskedBefore { ticket, offer });
            }
        }
    }

    fn plan(&self, accounts: &Accounts) -> Plan {
        Plan::new(
            self.sends_batches(accounts),
            self.settings.open_per_author_max,
        )
    }

    pub(crate) fn sends_batches(&self, accounts: &Accounts) -> bool {
        self.batching && accounts.takes_batches()
    }

    /// Whether the format of new offers can hold this request's note.
    fn can_carry(&self, accounts: &Accounts, wish: &Wish) -> bool {
        self.sends_batches(accounts) || wish.terms.note.fits_level_1()
    }

    fn own_id(&self, sequence: u64) -> TradeId {
        TradeId {
            proposer: self.me.token,
            incarnation: self.me.incarnation,
            sequence,
        }
    }

    /// The offer that was made when its owner asked for a wish of this name first, decided or not.
    fn asked_before(&self, wish: &Wish, decided: Option<TradeRecord>) -> Option<Offer> {
        let name = wish.terms.name.filter(|_| self.facts.may_speak)?;
        let mut restored = self.restored.iter().filter_map(|it| it.offered.as_ref());
        let offer = decided.as_ref().map(|record| &record.offer);
        let offer = offer.or_else(|| self.trades.named(name));
        let offer = offer.or_else(|| restored.find(|offer| offer.terms.name == Some(name)));
        offer.copied()
    }

    /// Why this node can make no offer at all.
    fn check_state(&self, accounts: &Accounts) -> Result<(), Declined> {
        if !self.facts.may_speak {
            return Err(Declined::Muted);
        }
        if !self.is_listed(accounts) {
            return Err(Declined::NotListed);
        }
        if self.is_closed(accounts) {
            return Err(Declined::Closed);
        }
        Ok(())
    }

    fn check(
        &self,
        accounts: &Accounts,
        wish: &Wish,
        is_searched: bool,
        state: Result<(), Declined>,
    ) -> Result<(), Declined> {
        // The archive may hold this key. No other reason for a refusal is true then.
        if !is_searched {
            return Err(Declined::Muted);
        }
        if wish.with == self.token() {
            return Err(Declined::SelfTrade);
        }
        if wish.amount == Wh(0) {
            return Err(Declined::Zero);
        }
        state?;
        if accounts.session(wish.with).is_none() {
            return Err(Declined::Unknown(wish.with));
        }
        if !self.can_carry(accounts, wish) {
            return Err(Declined::Muted);
        }
        Ok(())
    }

    /// This node's balance, less what it has reserved.
    pub(crate) fn available(&self, accounts: &Accounts) -> Wh {
        let balance = accounts.balance(self.token()).unwrap_or_default();
        let reserved = self.reserved(accounts);
        balance.checked_sub(reserved).unwrap_or_default()
    }

    /// Returns one frame for each draft. The clock must have room for this node.
    fn sign_all(&mut self, now: u64, accounts: &Accounts, drafts: &mut [Draft]) -> Vec<Vec<u8>> {
        let sign = |draft: &mut Draft| {
            let clock = self.causal.next_own().expect("the caller has checked");
            self.sign(now, accounts, clock, draft)
        };
        drafts.iter_mut().map(sign).collect()
    }

    /// Numbers and signs a draft's offers, and delivers them to this node. They are not sent yet.
    fn sign(&mut self, now: u64, accounts: &Accounts, clock: Clock, draft: &mut Draft) -> Vec<u8> {
        let (me, cluster, session) = (self.token(), self.me.cluster, &self.me.session);
        let (tick, batches) = (clock.tick(me), self.sends_batches(accounts));
        // A batch takes one message number and many ids, so ids run ahead of message numbers.
        let first = tick.sequence.max(if batches { self.next_id } else { 0 });
        self.next_id = first + draft.offers.len() as u64;
        let ttl = self.settings.offer_ttl_ms.min(OFFER_TTL_MAX_MS);
        let expires_ms = self.log_now(now).saturating_add(ttl);
        for (offer, sequence) in draft.offers.iter_mut().zip(first..) {
            (offer.id.sequence, offer.expires_ms) = (sequence, expires_ms);
        }
        let (signed, frame) = if batches {
            let sealed = self
                .sealer
                .seal_offers(session, clock.clone(), &draft.offers);
            let sealed = sealed.expect("a draft holds valid offers, within the limits of a batch");
            (
                Signed::from(sealed.batch().clone()),
                sealed.bytes().to_vec(),
            )
        } else {
            let single = Settlement {
                offer: draft.offers[0],
                offered: draft.offers[0].sign(cluster, session),
                answer: None,
            };
            let frame = self
                .sealer
                .seal(session, None, &single.message(clock.clone()));
            (Signed::from(single), frame)
        };
        (accounts.checked).trust(signed.offer_signature(cluster), session.public());
        let sent = self.sent(now, &clock, &frame, self.settings.resend_ms);
        let bounds = self.bounds(now);
        let heard = self.trades.hear(accounts, bounds, me, tick, &signed);
        debug_assert_eq!(heard, Ok(true), "our own offers pass our own rules");
        if heard == Ok(true) {
            self.trades.adopt(signed.first().id, sent, &draft.tickets);
        } else {
            // The plan rules this out. If it happens, the requests stay in the outbox.
            let intents = draft.offers.iter().map(|offer| Intent::of(offer, false));
            self.restored.extend(intents);
        }
        frame
    }

    /// Records a new message of this node as delivered, and schedules its first copy.
    pub(crate) fn sent(&mut self, now: u64, clock: &Clock, frame: &[u8], again_ms: u64) -> Sent {
        self.causal.sent(clock, frame);
        Sent {
            frame: frame.to_vec(),
            sent_at: now,
            due: now.saturating_add(again_ms),
            copies: 0,
        }
    }

    pub(crate) fn spread(&mut self, kind: Kind, frame: Vec<u8>) {
        self.effect(Effect::Spread { kind, frame });
    }

    fn send(&mut self, frames: Vec<Vec<u8>>, drafts: Vec<Draft>) {
        for (frame, draft) in frames.into_iter().zip(drafts) {
            self.spread(Kind::TradeRequest, frame);
            let origins = draft.tickets.into_iter().zip(draft.replaced);
            for (offer, (ticket, replaced)) in draft.offers.into_iter().zip(origins) {
                self.news(match replaced {
                    Some(void) => News::OfferedAnew { void, offer },
                    None => News::Offered { ticket, offer },
                });
            }
        }
    }

    /// May we say something new?
    pub(crate) fn speaks(&self, accounts: &Accounts) -> bool {
        self.check_state(accounts).is_ok()
    }

    /// The same frames, until the log has decided: also of an offer that has expired, for the leader must know it.
    pub(crate) fn say_again(&mut self, now: u64) {
        let (rhythm, count) = (self.settings.resend_ms.max(1), self.settings.resend_count);
        let mut again = Vec::new();
        for group in self.trades.groups.values_mut() {
            let answered = group.totals.unanswered == 0;
            let proposal = group.proposal.as_mut();
            let proposal = proposal.map(|sent| (Kind::TradeRequest, sent));
            let said = group.said.values_mut();
            let said = said.map(|sent| (Kind::TradeConfirm, sent));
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
        for (kind, frame) in again {
            self.spread(kind, frame);
        }
    }

    /// The outbox: exactly our undecided wishes, and those taken back that the log may still settle.
    fn outbox(&mut self) -> Vec<Intent> {
        self.has_outbox = true;
        let mine = self.trades.ours().flat_map(|group| group.open());
        let mine = mine.map(|(offer, trade)| Intent::of(offer, trade.is_cancelled()));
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

    fn note_added(&mut self, drafts: &[Draft]) {
        let offers = drafts.iter().flat_map(|draft| &draft.offers);
        if !drafts.is_empty() {
            self.note_change(|| Output::Added(offers.map(|it| Intent::of(it, false)).collect()));
        }
    }

    pub(crate) fn note_removed(&mut self, ids: Vec<TradeId>) {
        if !ids.is_empty() {
            self.note_change(|| Output::Removed(ids));
        }
    }

    /// A change needs a caller that understands it, and a whole outbox to apply it to.
    fn note_change(&mut self, change: impl FnOnce() -> Output) {
        match self.batching && self.has_outbox {
            true => self.outputs.push_back(change()),
            false => self.note(),
        }
    }

    /// Once the log lists this session, an id of an earlier one can never settle: its wish goes out under a new id,
    /// whatever the balance says now: the log will tell.
    pub(crate) fn offer_anew(&mut self, now: u64, accounts: &Accounts) {
        if self.restored.is_empty() || !self.speaks(accounts) {
            return;
        }
        let (me, ours, before) = (self.token(), self.me.incarnation, self.restored.len());
        let (mut plan, open) = (self.plan(accounts), self.trades.usage(me));
        let has_clock = self.causal.next_own().is_some();
        let mut ended = Vec::new();
        let mut restored = std::mem::take(&mut self.restored);
        restored.retain(|intent| {
            let (wish, earlier) = (&intent.wish, intent.offered.as_ref());
            let is_numbered = |id: TradeId| (1..=SEQUENCE_MAX).contains(&id.sequence);
            let is_sane = wish.with != me
                && wish.amount > Wh(0)
                && earlier.is_none_or(|it| it.check().is_ok() && is_numbered(it.wish()));
            // The counterparty, or the feature level that the note needs, may be those of a log that was lost.
            let lives = is_sane
                && !intent.cancelled
                && accounts.balance(wish.with).is_some()
                && self.can_carry(accounts, wish);
            if self.needs_search(accounts, intent) {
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
            let offer = unnumbered(self.own_id(0), wish, earlier);
            let place = plan.place(&offer, open, 0).ok().filter(|_| has_clock);
            if let Some(place) = place {
                plan.add(place, offer, None, earlier.map(|void| void.id));
            }
            place.is_none()
        });
        self.restored = restored;
        if self.restored.len() == before {
            return;
        }
        let frames = self.sign_all(now, accounts, &mut plan.drafts);
        // An older line still names the first id, which the new offer carries: the log decides both once. It knows nothing of what is called void, which a power
        // failure must not bring back: its other side may be a member by then.
        if ended.is_empty() {
            self.note();
        } else {
            self.keep();
        }
        for offer in ended {
            self.news(News::Void(offer));
        }
        self.send(frames, plan.drafts);
    }

    /// What wishes of earlier incarnations would pay.
    pub(crate) fn restored_payments(&self, accounts: &Accounts) -> Wh {
        let undecided = self.restored.iter().filter(|intent| {
            let decided = intent.offered.as_ref().and_then(|o| accounts.ending(o));
            intent.wish.side == Side::Sell && decided.is_none()
        });
        Wh(undecided.fold(0, |sum, intent| sum.saturating_add(intent.wish.amount.0)))
    }
}

/// What is available after this request has reserved its payment.
fn pay(wish: &Wish, available: Wh) -> Result<Wh, Declined> {
    let amount = wish.amount;
    let left = match wish.side {
        Side::Sell => available.checked_sub(amount),
        Side::Buy => Some(available),
    };
    left.ok_or(Declined::Insufficient { amount, available })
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
