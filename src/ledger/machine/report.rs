//! Reads new decisions from the accounts, and reports those that concern this node.

use super::Ledger;
use crate::{Accounts, Effect, News, TradeRecord};
use synod_wire::{Offer, TradeId};

/// After a restart, at most this many earlier trades are reported.
const TOLD_LATE_MAX: usize = 100;

impl Ledger {
    /// Tells people of every decided trade of ours, once and in the log's order. What the log decided before it listed
    /// this session is history, unless an earlier boot has told of trades up to there: then of those after it. Wishes of the outbox are never history.
    pub(crate) fn read_log(&mut self, accounts: &Accounts) {
        let (first, total) = (accounts.history.first(), accounts.history.total());
        if !self.listed {
            if !self.is_listed(accounts) {
                return;
            }
            (self.listed, self.lagged) = (true, true);
            let (me, ours, trades) = (self.me.token, self.me.incarnation, accounts.trades());
            self.reused = accounts.has_spoken(me, ours);
            let heard = |told| trades.partition_point(|record| record.index <= told);
            let late = trades.len().saturating_sub(TOLD_LATE_MAX);
            self.scanned = first + self.told.map_or(trades.len(), heard).max(late);
            // what follows is news also after a restart
            let newest = trades.last().map_or(0, |record| record.index);
            self.effect(Effect::Told(newest));
        }
        let evicted = match self.batching {
            true => accounts.history.unread.take(self.scanned, total),
            false => Vec::new(),
        };
        self.skipped |= self.scanned + evicted.len() < first;
        self.lagged |= self.skipped;
        let mut ended = self.history_of_restored(accounts);
        let recent = accounts.trades().get(self.scanned.saturating_sub(first)..);
        let mut told = None;
        for record in evicted.iter().chain(recent.unwrap_or_default()) {
            if self.report(record, &mut ended) {
                told = Some(record.index);
            }
        }
        self.trades.tidy();
        self.scanned = total;
        if let Some(index) = told {
            self.effect(Effect::Told(index));
        }
        self.note_removed(ended);
    }

    /// Ends the record's trade, and adds the ids that leave the outbox to `ended`. Returns whether it reported anything.
    fn report(&mut self, record: &TradeRecord, ended: &mut Vec<TradeId>) -> bool {
        let (me, id) = (self.me.token, record.offer.id);
        let known = self.trades.get(&id).map(|(_, offer, _)| offer);
        let twin = known.filter(|offer| offer.with == me && **offer != record.offer);
        let twin = twin.copied();
        if let Some(offer) = twin {
            let by = record.offer;
            self.news(News::Outdone { offer, by });
        }
        let ticket = self.trades.finish(&id);
        ended.extend(ticket.map(|_| id));
        if id.proposer == me {
            self.restored.retain(|intent| {
                let is_same = |offer: &&Offer| offer.is_wish_of(&record.offer);
                let same = intent.offered.as_ref().filter(is_same);
                ended.extend(same.map(|offer| offer.id));
                same.is_none()
            });
        }
        let is_party = id.proposer == me || record.offer.with == me;
        if is_party {
            let (ticket, record) = (ticket.flatten(), *record);
            self.news(News::Decided { ticket, record });
        }
        is_party || twin.is_some()
    }

    /// Reports the requests of an earlier incarnation whose records lie before the unread ones. Returns their ids.
    fn history_of_restored(&mut self, accounts: &Accounts) -> Vec<TradeId> {
        let (mut decided, mut ended) = (Vec::new(), Vec::new());
        self.restored.retain(|intent| {
            let old = intent.offered.as_ref().and_then(|offer| {
                let record = accounts.ending(offer)?;
                let position = accounts.position(&record.offer.id)?;
                (position < self.scanned as u64).then_some((position, record, offer.id))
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
            self.news(News::Decided { ticket, record });
        }
        ended
    }

    /// Whether an open trade may be decided although its record is neither read nor among the unread ones in memory.
    /// Only then do the open trades have to be looked up one by one.
    pub(crate) fn lags(&self, accounts: &Accounts) -> bool {
        !self.listed || self.lagged || self.scanned < accounts.history.first()
    }

    /// The sum of [`Self::promised`].
    pub(super) fn promised_wh(&self, accounts: &Accounts) -> u128 {
        if self.lags(accounts) {
            return self
                .promised(accounts)
                .map(|(_, wh)| u128::from(wh.0))
                .sum();
        }
        let groups = self.trades.groups.values();
        let promised: u128 = groups.map(|group| group.totals.promised_wh).sum();
        if promised == 0 {
            return 0;
        }
        let unread = accounts
            .trades()
            .get(self.scanned - accounts.history.first()..);
        let unread = unread.unwrap_or_default().iter();
        let decided = unread.filter_map(|record| self.trades.get(&record.offer.id));
        let freed = decided.filter(|(group, offer, trade)| group.is_promised(offer, trade));
        let freed = freed.map(|(_, offer, _)| u128::from(offer.amount.0));
        promised.saturating_sub(freed.sum())
    }
}
