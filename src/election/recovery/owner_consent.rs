//! `synod recover`. By itself, a cold start neither counts the vote of a node that lost its log, nor continues from a
//! log without the term mark. Each owner can accept such a loss for its own node, and the log records that forever.

use super::{Context, term_mark};
use crate::events::{Loss, Notice, Outbox};
use crate::view::View;
use synod_wire::LogPosition;

/// The decision of this node's owner. It lasts until the node has recovered.
#[derive(Default)]
pub(crate) struct OwnerConsent {
    pub is_given: bool,
    reported: Option<Loss>,
}

impl OwnerConsent {
    /// The consent covers only the longest log present, so that what is left is not lost too.
    pub(crate) fn covers(&self, view: &View, log: LogPosition) -> bool {
        self.is_given && view.is_longest(log)
    }

    pub(crate) fn report(&mut self, loss: Option<Loss>, out: &mut Outbox) {
        if let Some(loss) = loss.filter(|_| !self.is_given && loss != self.reported) {
            self.reported = Some(loss);
            out.notify(Notice::Lost(loss));
        }
    }
}

/// A node with a stale or empty log may not know that its vote is needed, so a long time without a leader is enough.
pub(crate) fn may_be_given(cx: Context) -> bool {
    let (cold_start, wait_ms) = (&cx.recovery.cold_start, cx.view.settings.cold_start_wait_ms);
    cx.is_recovering() && (cx.is_cold_start() || cold_start.is_leaderless_for(cx.view, wait_ms))
}

pub(crate) fn loss(cx: Context) -> Option<Loss> {
    if !cx.recovery.cold_start.is_overdue(cx) {
        return None;
    }
    if cx.view.me.lost {
        return Some(Loss::NoLog);
    }
    let (view, mark) = (cx.view, term_mark::on_contract(cx.view).index);
    let lengths = view.seated_peers().map(|(_, beat)| beat.position.index);
    let found = lengths.fold(view.raft.position.index, u64::max);
    let peer_has_mark = view.seated_peers().any(|(_, beat)| beat.committed >= mark);
    (!term_mark::is_in_log(view) && !peer_has_mark).then_some(Loss::Short { found })
}

/// An absent member might still have the log, so it must return or lose its seat before a new log is created.
pub(crate) fn every_log_is_lost(view: &View) -> bool {
    let all_present = view.seated_peers().count() + 1 == view.seats().len();
    !view.raft.bootstrapped && all_present && view.is_longest(LogPosition::default())
}
