//! Bootstrap: waiting for the founders, and who may create the log.

use crate::{recovery::owner_consent, view::View};
use synod_wire::{ChainView, Term};

/// An election waits for a member that has just registered, because it may rank higher.
pub(super) fn awaits_members(view: &View) -> bool {
    let wait_ms = match view.highest_term() {
        // No client is served before the first election, so waiting for a slow founder costs nothing.
        Term(0) => view.settings.founder_wait_ms,
        _ => view.settings.fail_ms,
    };
    let is_starting = |token| view.peers.detector.is_newcomer(view.now, token, wait_ms);
    view.chain.as_ref().is_some_and(ChainView::lacks_founders)
        || view.seats().into_iter().any(is_starting)
}

/// An empty disk proves that there is no log only if its node was present before the first election. After a restart
/// the disk must show that. If every disk is lost, the owners decide.
pub(super) fn may_create_log(view: &View, has_consent: bool) -> bool {
    match has_consent {
        true => owner_consent::every_log_is_lost(view),
        false => !view.me.restarted || view.me.founder,
    }
}
