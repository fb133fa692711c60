//! Avoids futile elections. Like Raft's pre-vote, but from heartbeats and link probes, a candidate predicts whether it
//! could win the Raft vote before it asks for ballots or pays the contract.

use crate::failure_detection::Link;
use crate::recovery::{Context, rollback_tolerance::Votes};
use crate::view::{View, majority};
use synod_wire::{LogPosition, Token};

/// A candidate waits this long for the results of its probes. The node gives up on a probe sooner.
const PROBE_WAIT_MS: u64 = 3_500;

/// Whether a majority of the seats and of the Raft voters can be reached. Otherwise a ballot for this node would only
/// make its signer reject the leader's appends.
pub(super) fn reaches_majority(view: &View) -> bool {
    majority(&view.seats(), |token| view.is_present(token))
        && view.raft_majority(|token| view.is_reachable(token))
}

pub(super) fn could_win_raft_vote(cx: Context, votes: &Votes) -> bool {
    let (view, forecast, seats) = (cx.view, cx.forecast, cx.view.seats());
    // They grant their vote when the winner asks (`unseated_voters.rs`).
    let asks_unseated = forecast.trusts_every_disk() && cx.is_cold_start();
    let is_asked_later = |token| {
        let has_log = view.position_of(token) != LogPosition::default();
        asks_unseated && !seats.contains(&token) && has_log && !cx.has_stale_disk(token)
    };
    let would_vote = |token| {
        (forecast.has_raft_vote(token) || is_asked_later(token))
            // The election unseats an expired voter. If that got ahead meanwhile, no seated node could win any more.
            && (view.may_elect(token) || !seats.contains(&token))
            // A voter that cannot read the chain never learns who won.
            && view.peers.heartbeat(token).is_none_or(|beat| beat.term >= view.highest_term())
            && forecast.could_vote_for(token, view.raft.position)
    };
    view.raft_majority(|it| link_counts(cx, it) && (votes.contains_key(&it) || would_vote(it)))
}

/// Members that send heartbeats are not probed just after the leader has crashed, so a failover waits for no probe.
pub(crate) fn links_to_probe(cx: Context) -> Vec<Token> {
    let (view, late_ms) = (cx.view, cx.view.settings.gather_ms);
    let is_late = view.unstarted_term().is_some() && view.now - view.term_since >= late_ms
        || cx.recovery.cold_start.is_leaderless_for(view, late_ms);
    let doubts_members = is_late || leader_is_gone_but_present(cx) || will_preempt(cx);
    if !doubts_members && !cx.leader_gone() {
        return Vec::new();
    }
    let mut voters = view.raft_voters();
    voters.remove(&view.me.token);
    voters.retain(|token| !view.is_member(*token) || doubts_members && view.is_present(*token));
    voters.into_iter().collect()
}

/// Whether too few links are confirmed yet for this node to stand.
pub(super) fn awaits_probes(cx: Context) -> bool {
    let counts = |it| link_counts(cx, it) && (cx.forecast.has_raft_vote(it) || cx.is_cold_start());
    needs_confirmed_links(cx) && !cx.view.raft_majority(counts)
}

/// Whether a candidate may rely on its link to this voter.
pub(super) fn link_counts(cx: Context, token: Token) -> bool {
    match cx.view.peers.links.get(&token) {
        Some(link) => *link == Link::Up,
        None => token == cx.view.me.token || !needs_confirmed_links(cx),
    }
}

/// Links can fail while heartbeats pass. So a candidate checks its own before it replaces a leader that it hears.
fn needs_confirmed_links(cx: Context) -> bool {
    matches!(cx.view.peers.probing_since, Some(at) if cx.view.now - at < PROBE_WAIT_MS)
        && (leader_is_gone_but_present(cx) || cx.is_successor())
}

fn leader_is_gone_but_present(cx: Context) -> bool {
    let is_present = |leader| cx.view.is_elected(leader) && cx.view.is_present(leader);
    cx.view.leader().is_some_and(is_present) && cx.leader_gone()
}

/// Whether the leader will transfer to this node without being asked.
fn will_preempt(cx: Context) -> bool {
    let (view, me) = (cx.view, cx.view.me.token);
    let keeps_up = |token: &Token| cx.leadership.transfer.keeps_up(view, *token);
    view.settings.preempt_after_ms.is_some()
        && !cx.is_recovering()
        && view.leader().is_some_and(|leader| leader < me)
        && view.seats().into_iter().rfind(keeps_up) == Some(me)
}
