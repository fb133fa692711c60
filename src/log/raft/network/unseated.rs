//! Keeps a member without a seat from getting ahead of the seated followers.
//!
//! Such a member can be a Raft voter, but the contract does not accept it as a candidate. If only it had the leader's
//! last entry, no seated node could win its vote, and four voters would need the dead leader back.

use super::{CallError, Outbound};
use crate::format::rpc::AppendRequest;
use crate::format::types::LogId;
use synod_wire::Token;
use tokio::sync::watch;

/// The newest entry that a seated follower has acknowledged while some member had no seat.
#[derive(Default)]
pub(in crate::raft) struct SeatedMatch(watch::Sender<Option<LogId>>);

impl Outbound {
    pub(super) fn on_match(&self, from: Token, last: Option<LogId>) {
        let counts = self
            .fence
            .read(|it| it.seated.len() < it.incarnations.len() && it.seated.contains(&from));
        if counts {
            self.seated_match.0.send_modify(|it| *it = last.max(*it));
        }
    }

    /// Returns when these entries may be sent to this member.
    pub(super) async fn await_seated(
        &self,
        to: Token,
        request: &AppendRequest,
    ) -> Result<(), CallError> {
        let (is_unseated, seats, members) = self.fence.read(|it| {
            let is_unseated = it.incarnations.contains_key(&to) && !it.seated.contains(&to);
            (is_unseated, it.seated.len(), it.incarnations.len())
        });
        let last = request.entries.last().map(|it| it.log_id);
        // Fewer than three seats cannot replace a dead leader anyway.
        if !is_unseated || seats < 3 || last <= request.leader_commit {
            return Ok(());
        }
        let mut matches = self.seated_match.0.subscribe();
        let is_stored = tokio::time::timeout(self.lease, matches.wait_for(|it| *it >= last));
        // If the leader and the unseated members could commit alone, silent followers must not stop that.
        if is_stored.await.is_ok() || 2 * (1 + members.saturating_sub(seats)) > members {
            return Ok(());
        }
        Err(CallError::Refused(format!(
            "token {to} has no seat, and no seated follower has these entries yet"
        )))
    }
}
