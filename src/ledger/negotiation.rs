//! Negotiation: two members exchange a signed offer and a signed answer over the causal broadcast, and the leader
//! submits both to the log. It reads the accounts and never changes a balance.

mod answer;
mod context;
mod offer;
mod outbox;
mod outcomes;
mod payload;
mod receive;
mod signer;
mod submit;
mod trades;

pub use answer::{DecisionError, TradeDecision};
pub(crate) use context::{Context, Local};
pub(crate) use outbox::Found;
pub use outbox::{Intent, Order};
pub(crate) use payload::TradeMessage;

use crate::{Accounts, Query};
use synod_wire::{Token, Wh, message::Kind};

/// Answers, answered offers and offers after `resend_count` copies are resent this many times less often.
const BACKOFF_FACTOR: u64 = 5;

#[derive(Default)]
pub(crate) struct Negotiation {
    pub trades: trades::Trades,
    pub outbox: outbox::Outbox,
    pub cursor: outcomes::Cursor,
    pub submitter: submit::Submitter,
    signer: signer::Signer,
}

impl Negotiation {
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        self.read_log(cx);
        self.cursor.prune(cx, &mut self.trades);
        cx.broadcast.queue.drop_void(cx.accounts);
        self.adopt_baseline(cx);
        self.drain(cx);
        self.reoffer(cx);
        self.answer_all(cx);
        self.resend(cx);
    }

    fn read_log(&mut self, cx: &mut Context) {
        self.cursor.read(cx, &mut self.trades, &mut self.outbox);
    }

    /// Resends frames until the log has decided their trades. That includes expired offers, which the leader must know.
    fn resend(&mut self, cx: &mut Context) {
        let interval = cx.local.settings.resend_ms.max(1);
        let count = cx.local.settings.resend_count;
        for group in self.trades.groups.values_mut() {
            let answered = group.totals.unanswered == 0;
            let proposal = group.proposal.as_mut();
            let proposal = proposal.map(|sent| (Kind::TradeRequest, sent));
            let replies = group.replies_sent.values_mut();
            let replies = replies.map(|sent| (Kind::TradeConfirm, sent));
            for (kind, sent) in proposal.into_iter().chain(replies) {
                if sent.due > cx.now {
                    continue;
                }
                sent.copies = sent.copies.saturating_add(1);
                // An answered offer only waits for the log. A due copy is still sent, because it makes the counterparty
                // repeat its answer, which the leader may have missed.
                let fast = kind == Kind::TradeRequest && !answered && sent.copies < count;
                let pause = interval.saturating_mul(if fast { 1 } else { BACKOFF_FACTOR });
                sent.due = cx.now.saturating_add(pause);
                sent.sent_at = cx.now;
                cx.spread(kind, sent.frame.clone());
            }
        }
    }

    pub(crate) fn reserved(&self, accounts: &Accounts) -> Wh {
        let restored = self.outbox.restored_payments(accounts).0;
        let promised = self.cursor.promised_wh(accounts, &self.trades);
        Wh(restored.saturating_add(u64::try_from(promised).unwrap_or(u64::MAX)))
    }

    /// This node's balance, less what it has reserved.
    fn available(&self, cx: &Context) -> Wh {
        let balance = cx.accounts.balance(cx.me).unwrap_or_default();
        let reserved = self.reserved(cx.accounts);
        balance.checked_sub(reserved).unwrap_or_default()
    }

    pub(crate) fn queries(&self, accounts: &Accounts, me: Token) -> Vec<Query> {
        let restored = self.outbox.restored.iter();
        let restored = restored.filter(|intent| self.outbox.needs_search(accounts, me, intent));
        let mut queries: Vec<_> = restored.map(|intent| intent.query(me)).collect();
        if self.cursor.lags(accounts) {
            queries.extend(outcomes::missed(accounts, &self.trades).map(Query::of));
        }
        queries
    }

    pub(crate) fn resolve(&mut self, cx: &mut Context, found: &Found) {
        // Recent trades are reported there, and must not be reported twice.
        self.read_log(cx);
        self.outbox.resolve(cx, &self.trades, found);
        outcomes::resolve_missed(cx, &mut self.trades, &mut self.outbox, found);
    }
}
