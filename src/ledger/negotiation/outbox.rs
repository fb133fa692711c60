//! The trade requests that are kept on disk until the log has decided them.

use super::{Context, trades::Trades};
use crate::{Accounts, Effect, Notification, Query, TradeRecord};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use synod_wire::trade::Side;
use synod_wire::{Offer, Terms, Token, TradeId, Wh};

/// The record that each query found, if any.
pub(crate) type Found = BTreeMap<Query, Option<TradeRecord>>;

/// A client's trade request. It becomes an offer when it gets an id and a signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// Whether this node buys or sells.
    pub side: Side,
    /// The counterparty.
    pub with: Token,
    /// How much.
    pub amount: Wh,
    /// The price, the note and the idempotency key.
    pub terms: Terms,
}

impl Order {
    /// Whether the offer has this request's content.
    pub fn is_of(&self, offer: &Offer) -> bool {
        Intent::of(offer, false).order == *self
    }
}

/// A line of the outbox: a request, and the last offer that was made for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The request.
    pub order: Order,
    /// Its last offer, or `None` if it was never offered.
    pub offered: Option<Offer>,
    /// A cancelled request is not offered again, but its outcome is still reported.
    #[serde(default)]
    pub cancelled: bool,
}

impl Intent {
    pub(super) fn of(offer: &Offer, cancelled: bool) -> Self {
        Self {
            order: Order {
                side: offer.side,
                with: offer.with,
                amount: offer.amount,
                terms: offer.terms,
            },
            offered: Some(*offer),
            cancelled,
        }
    }

    pub(super) fn query(&self, proposer: Token) -> Query {
        Query {
            proposer,
            first_id: self.offered.map(|offer| offer.order()),
            key: self.order.terms.name,
        }
    }
}

#[derive(Default)]
pub(crate) struct Outbox {
    /// Requests of earlier incarnations that are neither decided nor offered again.
    pub restored: Vec<Intent>,
    /// Those of them that the archive has no record of.
    undecided: BTreeSet<Query>,
    /// The caller has been given the whole outbox, so changes to it are enough.
    is_written: bool,
}

impl Outbox {
    pub(crate) fn restore(&mut self, intents: Vec<Intent>) {
        self.restored.extend(intents);
        self.is_written = false;
    }

    /// This node's undecided requests, including cancelled ones that the log may still settle.
    fn lines(&mut self, trades: &Trades) -> Vec<Intent> {
        self.is_written = true;
        let mine = trades.ours().flat_map(|group| group.open());
        let mine = mine.map(|(offer, trade)| Intent::of(offer, trade.is_cancelled()));
        self.restored.iter().copied().chain(mine).collect()
    }

    /// Writes and syncs the outbox. This must precede any output that a restart must not contradict.
    pub(crate) fn sync(&mut self, cx: &mut Context, trades: &Trades) {
        cx.effect(Effect::Keep(self.lines(trades)));
    }

    /// Writes without waiting for the disk. After a restart, the log shows what was decided, and under which id.
    pub(crate) fn write(&mut self, cx: &mut Context, trades: &Trades) {
        cx.effect(Effect::Note(self.lines(trades)));
    }

    pub(crate) fn remove(&mut self, cx: &mut Context, trades: &Trades, ids: Vec<TradeId>) {
        if !ids.is_empty() {
            self.change(cx, trades, || Effect::Removed(ids));
        }
    }

    /// A change needs a whole outbox to apply it to.
    pub(crate) fn change(
        &mut self,
        cx: &mut Context,
        trades: &Trades,
        change: impl FnOnce() -> Effect,
    ) {
        match self.is_written {
            true => cx.effects.push_back(change()),
            false => self.write(cx, trades),
        }
    }

    /// What the undecided requests of earlier incarnations would pay.
    pub(crate) fn restored_payments(&self, accounts: &Accounts) -> Wh {
        let undecided = self.restored.iter().filter(|intent| {
            let decided = intent.offered.as_ref().and_then(|o| accounts.ending(o));
            intent.order.side == Side::Sell && decided.is_none()
        });
        Wh(undecided.fold(0, |sum, intent| sum.saturating_add(intent.order.amount.0)))
    }

    /// Whether a request of an earlier incarnation may have a record that is not in memory.
    pub(crate) fn needs_search(&self, accounts: &Accounts, me: Token, intent: &Intent) -> bool {
        let is_archiving = !accounts.archived(me).positions.is_empty();
        is_archiving && !self.undecided.contains(&intent.query(me))
    }

    /// Reports the requests of an earlier incarnation whose records lie before the unread ones. Returns their ids.
    pub(crate) fn report_before(&mut self, cx: &mut Context, scanned: usize) -> Vec<TradeId> {
        let (mut decided, mut ended) = (Vec::new(), Vec::new());
        self.restored.retain(|intent| {
            let old = intent.offered.as_ref().and_then(|offer| {
                let record = cx.accounts.ending(offer)?;
                let position = cx.accounts.position(&record.offer.id)?;
                (position < scanned as u64).then_some((position, record, offer.id))
            });
            if let Some((position, record, id)) = old {
                decided.push((position, record));
                ended.push(id);
            }
            old.is_none()
        });
        decided.sort_unstable_by_key(|(position, _)| *position);
        for (_, record) in decided {
            let (ticket, record) = (None, *record);
            cx.notify(Notification::Decided { ticket, record });
        }
        ended
    }

    /// Applies the results of archive searches to the restored requests.
    pub(crate) fn resolve(&mut self, cx: &mut Context, trades: &Trades, outcomes: &Found) {
        let mut ended = Vec::new();
        self.restored.retain(|intent| {
            let query = intent.query(cx.me);
            match outcomes.get(&query) {
                Some(Some(record)) => {
                    let (ticket, record) = (None, *record);
                    cx.notify(Notification::Decided { ticket, record });
                    ended.push(intent.offered.map(|offer| offer.id));
                    return false;
                }
                Some(None) => self.undecided.extend([query]),
                None => {}
            }
            true
        });
        // A line that was never offered has no id by which to remove it.
        match ended.into_iter().collect::<Option<Vec<_>>>() {
            Some(ids) => self.remove(cx, trades, ids),
            None => self.write(cx, trades),
        }
    }
}
