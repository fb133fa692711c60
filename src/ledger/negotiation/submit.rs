//! The leader's task: it submits answered and expired offers to the log.

use super::{Context, trades::Trades};
use crate::Effect;
use crate::settlement::{Signed, is_due};

/// The pause after the log refused a settlement. Each retry validates a whole round of them.
const RETRY_MS: u64 = 20;

#[derive(Default)]
pub(crate) struct Submitter {
    /// Too many settlements wait for the log, so none is submitted until then.
    pub full_until: Option<u64>,
}

impl Submitter {
    pub(crate) fn back_off(&mut self, now: u64) {
        self.full_until = Some(now.saturating_add(RETRY_MS));
    }

    pub(crate) fn submit(&mut self, cx: &mut Context, trades: &mut Trades) {
        self.full_until = self.full_until.filter(|until| cx.now < *until);
        if !cx.local.facts.is_leading || self.full_until.is_some() {
            return;
        }
        let due = trades.settle(cx);
        cx.effects.extend(due.into_iter().map(output));
    }

    /// A leader submits offers that live too long to be answered, so that the log ends them and both sides learn it. If
    /// the entry is dropped, the next copy of the request submits it again.
    pub(crate) fn expire_overlong(&self, cx: &mut Context, trades: &Trades, request: Signed) {
        let log_now = cx.log_now();
        let leads = cx.local.facts.is_leading && self.full_until.is_none();
        // Another offer with one of these ids may be answered already.
        let is_known = trades.overlapping(&request).is_some();
        if leads
            && !is_known
            && is_due(request.first().expires_ms, false, log_now)
            && cx.accounts.review(log_now, &request).is_ok()
        {
            cx.effects.push_back(output(request));
        }
    }
}

fn output(signed: Signed) -> Effect {
    match signed {
        Signed::Single(single) => Effect::Settle(*single),
        Signed::Batch(batch) => Effect::SettleBatch(*batch),
    }
}
