//! A ballot's deadline comes from the block time of the last view. A node that polls the chain rarely must therefore
//! refresh its view before it stands or signs. A steady node, on the other hand, needs neither polls nor frequent ticks.

use crate::join::Joined;
use crate::{Cluster, Health};
use synod_wire::Hash;

/// The longest time between two ticks. It bounds the age of Raft's lease and progress as seen here.
const IDLE_TICK_MS: u64 = 100;

impl Cluster {
    /// While the view is outdated, this node neither stands nor signs.
    pub fn set_view_outdated(&mut self, outdated: bool) {
        if std::mem::replace(&mut self.view_outdated, outdated) {
            self.extend_window();
        }
    }

    /// Whether an election or a hand-over is due and enough voters are reachable to decide it.
    pub fn expects_election(&self) -> bool {
        let Some(view) = &self.chain else {
            return false;
        };
        let due = self.leader_gone() || self.handed_to().is_some() || self.is_calling();
        let present = self.seated().filter(|m| self.is_present(m.token));
        due && !view.lacks_founders() && present.count() as u64 >= view.quorum()
    }

    /// True before the leader is suspected, so that the view is recent by the time an election starts.
    pub fn doubts_leader(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        if leader == self.me.token {
            return !self.in_office();
        }
        let mut peers = self.peers();
        peers.any(|(token, _, silent_ms, _)| token == leader && silent_ms >= self.late_ms())
            || !self.claims_its_quorum(leader)
    }

    /// Whether a registration, a seat or a removal is waiting for a transaction or for confirmations. `logged` is the
    /// log's roster.
    pub fn awaits_membership(&self, logged: Option<Hash>) -> bool {
        self.chain.as_ref().is_none_or(|view| {
            let own = view.member(self.me.token);
            own.is_none_or(|m| m.incarnation != self.me.incarnation)
                || view.members.iter().any(|m| m.active && !m.seated)
                || logged.is_some_and(|roster| roster != view.roster_hash())
        })
    }

    /// Replaces [`Self::deadline`] while nothing has happened since the last tick, here or in Raft. It is later if a
    /// leader works, no election is under way and no peer can become late meanwhile.
    pub fn idle_deadline(&self) -> u64 {
        let has_leader = self.leader().is_some() && !self.doubts_leader() && !self.leader_gone();
        let has_joined =
            self.mute.may_speak() && self.joined == Joined::Done && self.joins_left == 0;
        let is_electing = self.promise.is_some_and(|p| self.now < p.until_ms)
            || self.is_calling()
            || self.handed_to().is_some()
            || self.unpaid.is_some()
            || !self.handed.is_empty()
            || self.probing_since.is_some();
        let is_late = |(_, health, silent_ms, _): (_, _, u64, _)| {
            health != Health::Failed && silent_ms.saturating_add(IDLE_TICK_MS) >= self.late_ms()
        };
        match has_leader && has_joined && !is_electing && !self.peers().any(is_late) {
            true => (self.ticked + IDLE_TICK_MS).clamp(self.deadline(), self.heartbeat_due),
            false => self.deadline(),
        }
    }

    fn late_ms(&self) -> u64 {
        let settings = &self.settings;
        settings.heartbeat_ms.midpoint(settings.suspect_ms)
    }
}
