//! Reads new decisions from the accounts, and reports those that concern this node.

use super::Ledger;
use crate::{Accounts, Effect, News};

/// After a restart, at most this many earlier trades are reported.
const TOLD_LATE_MAX: usize = 100;

impl Ledger {
    /// Tells people of every decided trade of ours, once and in the log's order. What the log decided before it listed
    /// this session is history, unless an earlier boot has told of trades up to there: then of those after it. Wishes of the outbox are never history.
    pub(crate) fn read_log(&mut self, accounts: &Accounts) {
        let first = accounts.history.first();
        if !self.listed {
            if !self.is_listed(accounts) {
                return;
            }
            self.listed = true;
            let (me, ours, trades) = (self.me.token, self.me.incarnation, accounts.trades());
            self.reused = accounts.has_spoken(me, ours);
            let heard = |told| trades.partition_point(|record| record.index <= told);
            let late = trades.len().saturating_sub(TOLD_LATE_MAX);
            self.scanned = first + self.told.map_or(trades.len(), heard).max(late);
            // what follows is news also after a restart
            let newest = trades.last().map_or(0, |record| record.index);
            self.effect(Effect::Told(newest));
        }
        self.skipped |= self.scanned < first;
        let read = self.scanned.saturating_sub(first);
        let mut changed = self.history_of_restored(accounts, read);
        let me = self.me.token;
        let mut told = None;
        for record in accounts.trades().get(read..).unwrap_or_default() {
            let id = record.offer.id;
            let known = self.trades.open.remove(&id);
            let twin = known.as_ref().map(|trade| trade.offer);
            if let Some(offer) = twin.filter(|offer| offer.with == me && *offer != record.offer) {
                told = Some(record.index);
                let by = record.offer;
                self.effects
                    .push_back(Effect::News(News::Outdone { offer, by }));
            }
            let proposal = known.and_then(|trade| trade.proposal);
            let before = self.restored.len();
            self.restored.retain(|intent| {
                let same = |offer: synod_wire::Offer| offer.is_wish_of(&record.offer);
                !intent.offered.is_some_and(same)
            });
            changed |= proposal.is_some() || self.restored.len() < before;
            if id.proposer == me || record.offer.with == me {
                let ticket = proposal.and_then(|sent| sent.ticket);
                told = Some(record.index);
                let record = *record;
                self.effects
                    .push_back(Effect::News(News::Decided { ticket, record }));
            }
        }
        self.scanned = accounts.history.total();
        self.effects.extend(told.map(Effect::Told));
        if changed {
            self.note();
        }
    }
}
