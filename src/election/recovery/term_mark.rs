//! The *term mark* is the index and Merkle root of an earlier `TermStart`, which each election stores in the membership
//! contract. A majority had that entry then, so a recovering candidate must have it too. Released types and fields call
//! it `anchor`, but it has nothing to do with the anchor contract.

use super::Context;
use crate::view::View;
use synod_wire::Anchor as TermMark;

pub(crate) fn on_contract(view: &View) -> TermMark {
    view.chain.as_ref().map(|it| it.anchor).unwrap_or_default()
}

pub(crate) fn is_in_log(view: &View) -> bool {
    on_contract(view).index == 0 || view.raft.held_anchor == Some(on_contract(view))
}

/// A voter signs only a mark that it can verify: the contract's, or the newest in its own log.
pub(crate) fn is_known(view: &View, mark: TermMark) -> bool {
    mark == on_contract(view) || view.raft.begun.is_some_and(|(_, newest)| newest == mark)
}

/// A candidate proposes its newest mark only if enough of the voters that may sign can verify it.
pub(crate) fn to_propose(cx: Context) -> TermMark {
    let (view, known, is_cold) = (cx.view, on_contract(cx.view), cx.is_cold_start());
    let Some((at, newest)) = view.raft.begun.filter(|(_, it)| it.index > known.index) else {
        return known;
    };
    let holds = |it| view.peers.heartbeat(it).is_some_and(|b| b.committed >= at);
    let signs = |token| holds(token) && (is_cold || view.peers.is_up_to_date(token));
    let signers = 1 + view.seated_peers().filter(|(it, _)| signs(*it)).count();
    // A cold start may need more ballots than the contract does.
    let verifies = |token| token == view.me.token || holds(token);
    let suffice = 2 * signers > view.seats().len()
        && (!is_cold || cx.forecast.cold_start_could_finish_with(verifies));
    if suffice { newest } else { known }
}

/// After a failure the candidate tries the contract's mark, which every voter accepts, if its own may be the cause:
///
/// - A voter that has applied more than the candidate may have a newer mark, and then refuses the candidate's.
/// - A voter that lacks the mark is needed if one that has it cannot vote, for example without access to the chain.
pub(crate) fn to_propose_after(cx: Context, failed: Option<TermMark>) -> TermMark {
    let (view, preferred) = (cx.view, to_propose(cx));
    let same_mark = view.raft.begun.map_or(0, |(at, _)| at)..=view.raft.applied;
    let may_refuse = |token| {
        !view.peers.has_failed(token)
            && view
                .peers
                .heartbeat(token)
                .is_some_and(|it| !same_mark.contains(&it.committed))
    };
    match failed == Some(preferred) && view.all_voters().into_iter().any(may_refuse) {
        true => on_contract(view),
        false => preferred,
    }
}
