//! A ballot's deadline comes from the block time of the last view. A node that polls the chain rarely must therefore
//! refresh its view before it stands or signs. A steady node, on the other hand, needs neither polls nor frequent ticks.

use crate::{Cluster, Health};
use synod_wire::Hash;

/// The longest time between two ticks. It bounds the age of Raft's lease and progress as seen here.
const IDLE_TICK_MS: u64 = 100;

impl Cluster {
    /// Whether an election or a hand-over is due and enough voters are reachable to decide it.
    pub fn expects_election(&self) -> bool {
        let Some(view) = &self.view.chain else {
            return false;
        };
        let due = self.leader_gone()
            || self.context().successor().is_some()
            || self.is_calling()
            || self.rounds.recording.is_due(&self.view);
        let present = self.view.seated().filter(|m| self.view.is_present(m.token));
        due && !view.lacks_founders() && present.count() as u64 >= view.quorum()
    }

    /// True before the leader is suspected, so that the view is recent by the time an election starts.
    pub fn doubts_leader(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        if leader == self.view.me.token {
            return !self.is_leading();
        }
        let mut peers = self.peers();
        peers.any(|(token, _, silent_ms, _)| token == leader && silent_ms >= self.late_ms())
            || !self.view.claims_quorum(leader)
    }

    /// Whether a registration, a seat or a removal is waiting for a transaction or for confirmations. `logged` is the
    /// hash of the log's membership.
    pub fn awaits_membership(&self, logged: Option<Hash>) -> bool {
        self.view.chain.as_ref().is_none_or(|view| {
            let own = view.member(self.view.me.token);
            own.is_none_or(|m| m.incarnation != self.view.me.incarnation)
                || view.members.iter().any(|m| m.active && !m.seated)
                || logged.is_some_and(|member_list| member_list != view.member_list_hash())
        })
    }

    /// Replaces [`Self::deadline`] while nothing has happened since the last tick, here or in Raft. It is later if a
    /// leader works, no election is under way and no peer can become late meanwhile.
    pub fn idle_deadline(&self) -> u64 {
        let (view, mute) = (&self.view, self.mute());
        let has_leader = self.leader().is_some() && !self.doubts_leader() && !self.leader_gone();
        let has_joined = mute.may_speak() && !self.recovery.join.is_sending(view, mute);
        let is_electing = self.promise().is_some_and(|p| view.now < p.until_ms)
            || self.is_calling()
            || self.context().successor().is_some()
            || self.election.relay.is_busy()
            || view.peers.probing_since.is_some();
        let is_late = |(_, health, silent_ms, _): (_, _, u64, _)| {
            health != Health::Failed && silent_ms.saturating_add(IDLE_TICK_MS) >= self.late_ms()
        };
        match has_leader && has_joined && !is_electing && !self.peers().any(is_late) {
            true => (view.last_tick + IDLE_TICK_MS).clamp(self.deadline(), self.heartbeat_due),
            false => self.deadline(),
        }
    }

    fn late_ms(&self) -> u64 {
        let settings = &self.view.settings;
        settings.heartbeat_ms.midpoint(settings.suspect_ms) + self.view.peers.detector.slack_ms()
    }
}
