//! At rollback tolerance 0, the winner of a cold start asks the log's unseated voters for their Raft vote. It sends a
//! BALLOT_REQUEST for the term that has begun, and nothing is signed. Unseated voters are newcomers that the leader has
//! not seated yet, and members that registered again after their registration ended.
//!
//! Their disks may be stale. So both sides must see the cold start, a winner that is behind another voter does not
//! ask, and the term must have begun after the voter's registration. At any other tolerance they vote only by a ballot
//! before the election (`tally.rs`), which nodes of release 0.1.0 do not give.

use super::{voter, winner::Winner};
use crate::events::Outbox;
use crate::recovery::{Context, anchor::AnchorCheck, term_mark};
use synod_wire::{Token, message::Cold};

/// Call with each heartbeat. Only a winner that does not lead Raft yet asks.
pub(crate) fn request_votes(cx: Context, winner: &mut Winner, out: &mut Outbox) {
    let (view, forecast) = (cx.view, cx.forecast);
    let (Some(term), Some(time)) = (view.won(), view.block_time()) else {
        return;
    };
    let mut voters = view.raft_voters();
    voters.retain(|token| view.is_present(*token));
    let log_of = |token: &Token| Some(view.peers.heartbeat(*token)?.position);
    let may_ask = cx.recovery.voting.state().may_vote()
        && !cx.leadership.leads_raft(view)
        && cx.is_cold_start()
        && forecast.trusts_every_disk()
        && !view.raft_majority(|it| forecast.is_ready(it))
        && (cx.recovery.anchor == AnchorCheck::Passed || winner.has_consent())
        && voters.iter().filter_map(log_of).max() <= Some(view.raft.position);
    let ballot = view.me.ballot(term, term_mark::on_contract(view), time);
    for &token in voters.difference(&view.seats()) {
        if may_ask && !forecast.is_up_to_date(token) && !cx.has_stale_disk(token) {
            winner.recovering_voters.insert(token);
            out.send(token, voter::request(view, ballot, Cold::Yes));
        }
    }
}
