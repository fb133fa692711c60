//! Reads new decisions from the accounts, ends their trades, and reports those that concern this node.

use super::Context;
use super::outbox::{Found, Outbox};
use super::trades::{Group, Trades};
use crate::{Accounts, Effect, Notification, Query, TradeRecord};
use synod_wire::{Offer, TradeId};

/// After a restart, at most this many earlier trades are reported.
const REPLAY_MAX: usize = 100;

/// This node's position among the decided trades.
#[derive(Default)]
pub(crate) struct Cursor {
    /// The log has listed this session.
    listed: bool,
    /// The number of decided trades that were reported or left out.
    pub scanned: usize,
    /// Records have left the memory unread since the last tick.
    skipped: bool,
    /// An open trade may have been decided without this ledger reading its record.
    lagged: bool,
    /// The last log index that an earlier boot reported.
    pub reported: Option<u64>,
}

impl Cursor {
    /// Reports each decided trade of this node once, in log order. It leaves out those from before the log listed this
    /// session, unless they are in the outbox or follow the last one that an earlier boot reported.
    pub(crate) fn read(&mut self, cx: &mut Context, trades: &mut Trades, outbox: &mut Outbox) {
        let accounts = cx.accounts;
        let (first, total) = (accounts.history.first(), accounts.history.total());
        if !self.listed {
            if !cx.local.is_listed(accounts) {
                return;
            }
            (self.listed, self.lagged) = (true, true);
            let (me, ours, records) = (cx.me, cx.local.me.incarnation, accounts.trades());
            cx.local.reused = accounts.has_spoken(me, ours);
            let after = |reported| records.partition_point(|record| record.index <= reported);
            let late = records.len().saturating_sub(REPLAY_MAX);
            self.scanned = first + self.reported.map_or(records.len(), after).max(late);
            // Later trades are reported even after a restart.
            let newest = records.last().map_or(0, |record| record.index);
            cx.effect(Effect::Reported(newest));
        }
        let evicted = accounts.history.unread.take(self.scanned, total);
        self.skipped |= self.scanned + evicted.len() < first;
        self.lagged |= self.skipped;
        let mut ended = outbox.report_before(cx, self.scanned);
        let recent = accounts.trades().get(self.scanned.saturating_sub(first)..);
        let mut reported = None;
        for record in evicted.iter().chain(recent.unwrap_or_default()) {
            if report(cx, trades, outbox, record, &mut ended) {
                reported = Some(record.index);
            }
        }
        trades.tidy();
        self.scanned = total;
        if let Some(index) = reported {
            cx.effect(Effect::Reported(index));
        }
        outbox.remove(cx, trades, ended);
    }

    /// Ends other members' trades that are decided or never can be, and reports the void ones.
    pub(crate) fn prune(&mut self, cx: &mut Context, trades: &mut Trades) {
        self.lagged = self.lags(cx.accounts) || trades.has_decided(cx.accounts);
        let void = trades.prune(cx, self.lagged);
        self.lagged = self.lagged && missed(cx.accounts, trades).next().is_some();
        // One of the unread records may have settled such an offer.
        if !std::mem::take(&mut self.skipped) {
            void.into_iter()
                .for_each(|it| cx.notify(Notification::Void(it)));
        }
    }

    /// Whether an open trade may be decided although its record is neither read nor among the unread ones in memory.
    /// Only then do the open trades have to be looked up one by one.
    pub(crate) fn lags(&self, accounts: &Accounts) -> bool {
        !self.listed || self.lagged || self.scanned < accounts.history.first()
    }

    /// The sum of [`Trades::promised`].
    pub(crate) fn promised_wh(&self, accounts: &Accounts, trades: &Trades) -> u128 {
        if self.lags(accounts) {
            let promised = trades.promised(accounts);
            return promised.map(|(_, wh)| u128::from(wh.0)).sum();
        }
        let groups = trades.groups.values();
        let promised: u128 = groups.map(|group| group.totals.promised_wh).sum();
        if promised == 0 {
            return 0;
        }
        let read = self.scanned - accounts.history.first();
        let unread = accounts.trades().get(read..).unwrap_or_default().iter();
        let decided = unread.filter_map(|record| trades.get(&record.offer.id));
        let freed = decided.filter(|(group, offer, trade)| group.is_promised(offer, trade));
        let freed = freed.map(|(_, offer, _)| u128::from(offer.amount.0));
        promised.saturating_sub(freed.sum())
    }
}

/// Ends the record's trade, and adds the ids that leave the outbox to `ended`. Returns whether it reported anything.
fn report(
    cx: &mut Context,
    trades: &mut Trades,
    outbox: &mut Outbox,
    record: &TradeRecord,
    ended: &mut Vec<TradeId>,
) -> bool {
    let (me, id) = (cx.me, record.offer.id);
    let known = trades.get(&id).map(|(_, offer, _)| offer);
    let twin = known.filter(|offer| offer.with == me && **offer != record.offer);
    let twin = twin.copied();
    if let Some(offer) = twin {
        let by = record.offer;
        cx.notify(Notification::Outdone { offer, by });
    }
    let ticket = trades.finish(&id);
    ended.extend(ticket.map(|_| id));
    if id.proposer == me {
        outbox.restored.retain(|intent| {
            let is_same = |offer: &&Offer| offer.is_order_of(&record.offer);
            let same = intent.offered.as_ref().filter(is_same);
            ended.extend(same.map(|offer| offer.id));
            same.is_none()
        });
    }
    let is_party = id.proposer == me || record.offer.with == me;
    if is_party {
        let (ticket, record) = (ticket.flatten(), *record);
        cx.notify(Notification::Decided { ticket, record });
    }
    is_party || twin.is_some()
}

/// This session's open offers that the log will not decide again, and whose records are not in memory.
pub(super) fn missed<'a>(
    accounts: &'a Accounts,
    trades: &'a Trades,
) -> impl Iterator<Item = &'a Offer> {
    let offers = trades.ours().flat_map(Group::open).map(|(offer, _)| offer);
    offers.filter(|offer| accounts.is_decided(&offer.id) && accounts.decision(&offer.id).is_none())
}

/// Applies the results of archive searches to the [`missed`] offers.
pub(super) fn resolve_missed(
    cx: &mut Context,
    trades: &mut Trades,
    outbox: &mut Outbox,
    found: &Found,
) {
    let missed = missed(cx.accounts, trades);
    let found = missed.filter_map(|it| Some((*it, found.get(&Query::of(it))?)));
    let (mut ended, mut void) = (Vec::new(), Vec::new());
    for (offer, record) in found.collect::<Vec<_>>() {
        let ticket = trades.finish(&offer.id).flatten();
        if let Some(record) = *record {
            cx.notify(Notification::Decided { ticket, record });
            ended.push(offer.id);
        } else {
            void.push(offer);
        }
    }
    trades.tidy();
    if void.is_empty() {
        return outbox.remove(cx, trades, ended);
    }
    // They expired so long ago that the log records nothing about them. A restart must not offer them again.
    outbox.sync(cx, trades);
    for offer in void {
        cx.notify(Notification::Void(offer));
    }
}
