//! Sorts the offers that are made together into requests, within the limits on open trades.

use crate::negotiation::trades::{TRADES_PER_REQUEST, Usage};
use crate::{Declined, Order, negotiation::Context};
use std::collections::BTreeMap;
use synod_wire::batch::{BATCH_BYTES_MAX, BATCH_LEN_MAX, encoded_len};
use synod_wire::{Offer, Token, TradeId};

/// The offers of one request. They get their ids and their expiry when it is signed.
#[derive(Default)]
pub(super) struct Draft {
    pub offers: Vec<Offer>,
    pub tickets: Vec<Option<u64>>,
    /// For each offer, the id under which an earlier incarnation made it.
    pub replaced: Vec<Option<TradeId>>,
    bytes: usize,
}

pub(super) struct Plan {
    pub drafts: Vec<Draft>,
    /// Whether a request may hold several offers.
    batches: bool,
    open_max: usize,
    /// What the drafts add to the open trades.
    planned: usize,
    /// The position of each counterparty's last draft.
    last: BTreeMap<Token, usize>,
}

/// An offer without its id and its expiry.
pub(super) fn unnumbered(cx: &Context, order: &Order, earlier: Option<&Offer>) -> Offer {
    let first = earlier.map(Offer::order);
    Offer {
        id: TradeId {
            proposer: cx.me,
            incarnation: cx.local.me.incarnation,
            sequence: 0,
        },
        side: order.side,
        with: order.with,
        amount: order.amount,
        expires_ms: 0,
        first: first.map(|first| (first.incarnation, first.sequence)),
        terms: order.terms,
    }
}

impl Plan {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            drafts: Vec::new(),
            batches: cx.sends_batches(),
            open_max: cx.local.settings.open_per_author_max,
            planned: 0,
            last: BTreeMap::new(),
        }
    }

    /// The position of the draft that this offer would join, which may be a new one. `open` is what this node has open,
    /// and `waiting` the number of requests of earlier incarnations that are still to be offered.
    pub(super) fn place(
        &self,
        offer: &Offer,
        open: Usage,
        waiting: usize,
    ) -> Result<usize, Declined> {
        let has_room = |place: &usize| {
            let draft = &self.drafts[*place];
            self.batches
                && draft.offers.len() < BATCH_LEN_MAX
                && draft.bytes + encoded_len(offer) <= BATCH_BYTES_MAX
        };
        let place = self.last.get(&offer.with).copied().filter(has_room);
        let per_request = if self.batches { TRADES_PER_REQUEST } else { 1 };
        let others = self.planned + waiting;
        if open.offers + others >= self.open_max.saturating_mul(per_request)
            || place.is_none() && open.requests + self.drafts.len() >= self.open_max
        {
            return Err(Declined::Busy(open.undecided + others));
        }
        Ok(place.unwrap_or(self.drafts.len()))
    }

    /// `place` is what [`Self::place`] has just returned.
    pub(super) fn add(
        &mut self,
        place: usize,
        offer: Offer,
        ticket: Option<u64>,
        replaced: Option<TradeId>,
    ) {
        if place == self.drafts.len() {
            self.drafts.push(Draft::default());
            self.last.insert(offer.with, place);
        }
        self.planned += 1;
        let draft = &mut self.drafts[place];
        draft.bytes += encoded_len(&offer);
        draft.offers.push(offer);
        draft.tickets.push(ticket);
        draft.replaced.push(replaced);
    }
}
