//! Decides when the watcher polls a real chain. It has no clock: times are monotonic milliseconds.
//!
//! An idle node polls every [`IDLE_MS`]. A hint asks for one more poll. A concern asks for polls while it lasts, at
//! growing intervals. Each reason has its own request budget, so one that is abused cannot delay the others.

use std::collections::BTreeMap;

/// Between the starts of two routine polls. It bounds how late a node notices a sale or a deactivation.
pub(crate) const IDLE_MS: u64 = 25_000;
/// Shortest interval while a concern lasts, however fast the chain is.
const PACE_MIN_MS: u64 = 1_000;
/// Longest interval at the start of an election, and between hints that keep coming.
const PACE_MAX_MS: u64 = 2_000;
/// A concern's interval is at least this many times the duration of the last poll, up to [`SLOW_PACE_MAX_MS`]. This
/// leaves most of a rate-limited endpoint's capacity to the transaction that the node is waiting for.
const SLOW_FACTOR: u64 = 3;
const SLOW_PACE_MAX_MS: u64 = 3_000;
/// A concern's interval is at least its age divided by this.
const BACKOFF_DIVISOR: u64 = 8;
/// Interval after a hint's poll. It doubles while hints keep coming and polls find no change.
const HINT_GAP_MS: u64 = 50;
/// The same at most while an election is due, because its winner waits for this node to see it.
const ELECTION_HINT_GAP_MS: u64 = 250;
/// Hints that are further apart than this start again at [`HINT_GAP_MS`].
const HINT_QUIET_MS: u64 = 2 * PACE_MAX_MS;
/// Requests that one reason may cause in a burst.
const BURST_REQUESTS: u64 = 400;
/// After the burst, a reason earns one request in this time: 4,320 a day.
const REFILL_MS: u64 = 20_000;

/// Why the watcher polls early, least important first. The first two are hints, and the others are concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    /// An unauthenticated frame or handshake named a registration that this node does not know.
    UnknownPeer,
    /// An admitted member, or a transaction of this node, suggests that the view is out of date.
    Member,
    /// A membership change is under way.
    Membership,
    /// The last poll failed, or the endpoint lags.
    Endpoint,
    /// The leader is late or does not claim to lead.
    Suspicion,
    /// An election or a hand-over is due, and a quorum is reachable.
    Election,
}

/// Whether a poll for this reason must deliver the newest block even if the contract has not changed. `None` is a
/// routine poll.
pub(crate) fn needs_newest_block(reason: Option<Reason>) -> bool {
    reason > Some(Reason::UnknownPeer)
}

/// A finished poll.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Poll {
    pub reason: Option<Reason>,
    pub started: u64,
    pub ended: u64,
    /// Requests to one endpoint.
    pub requests: u64,
    /// The term or the membership has changed.
    pub progress: bool,
}

/// The state of one reason.
#[derive(Clone, Copy, Default)]
struct Lane {
    hinted: bool,
    /// Interval after the last poll for a hint.
    gap_ms: u64,
    polled: u64,
    /// When the budget is full again.
    refilled: u64,
}

impl Lane {
    fn affordable_at(&self) -> u64 {
        self.refilled.saturating_sub(BURST_REQUESTS * REFILL_MS)
    }
}

#[derive(Default)]
pub(crate) struct Schedule {
    idle_ms: u64,
    /// Shortest block time seen. A chain that mines on demand has long pauses that say nothing about its speed.
    block_ms: Option<u64>,
    last_started: u64,
    last_duration_ms: u64,
    /// End of the last poll that had to deliver the newest block.
    last_full: u64,
    /// The concern and its start.
    concern: Option<(Reason, u64)>,
    lanes: BTreeMap<Reason, Lane>,
}

impl Schedule {
    pub(super) fn new(idle_ms: u64) -> Self {
        Self {
            idle_ms,
            ..Self::default()
        }
    }

    pub(super) fn hint(&mut self, now: u64, reason: Reason) {
        let lane = self.lanes.entry(reason).or_default();
        if !lane.hinted && now > lane.polled + HINT_QUIET_MS {
            lane.gap_ms = 0;
        }
        lane.hinted = true;
    }

    pub(super) fn set_concern(&mut self, now: u64, concern: Option<Reason>) {
        if concern != self.concern.map(|(reason, _)| reason) {
            self.concern = concern.map(|reason| (reason, now));
        }
    }

    pub(super) fn observe_block_time(&mut self, block_ms: u64) {
        self.block_ms = Some(self.block_ms.map_or(block_ms, |known| known.min(block_ms)));
    }

    pub(super) fn record(&mut self, poll: Poll) {
        self.last_started = poll.started;
        self.last_duration_ms = poll.ended - poll.started;
        let full = needs_newest_block(poll.reason);
        if full {
            self.last_full = poll.ended;
        }
        for (reason, lane) in &mut self.lanes {
            lane.hinted &= !full && needs_newest_block(Some(*reason));
        }
        if poll.progress {
            // Only a transaction causes progress, so gas limits how often the budgets are restored.
            self.lanes.retain(|_, lane| lane.hinted);
            for lane in self.lanes.values_mut() {
                (lane.gap_ms, lane.refilled) = (0, 0);
            }
            self.concern = self.concern.map(|(reason, _)| (reason, poll.ended));
        } else if let Some(reason) = poll.reason {
            let lane = self.lanes.entry(reason).or_default();
            lane.polled = poll.ended;
            lane.gap_ms = (2 * lane.gap_ms).clamp(HINT_GAP_MS, PACE_MAX_MS);
            lane.refilled = lane.refilled.max(poll.ended) + poll.requests * REFILL_MS;
        }
    }

    /// The time of the next poll, not before `now`, and its reason.
    pub(super) fn next(&self, now: u64) -> (u64, Option<Reason>) {
        let hints = self.lanes.iter().filter(|(_, lane)| lane.hinted);
        let gap_max_ms = |reason| match (reason, self.concern) {
            (Reason::Member, Some((Reason::Election, _))) => {
                ELECTION_HINT_GAP_MS.max(SLOW_FACTOR * self.last_duration_ms)
            }
            _ => PACE_MAX_MS,
        };
        let hints = hints.map(|(it, lane)| (lane.polled + lane.gap_ms.min(gap_max_ms(*it)), *it));
        let mut next = (now.max(self.last_started + self.idle_ms), None);
        for (wanted, reason) in hints.chain(self.concern_due()) {
            let affordable = self.lanes.get(&reason).map_or(0, Lane::affordable_at);
            let at = wanted.max(affordable).max(now);
            if at < next.0 || at == next.0 && Some(reason) > next.1 {
                next = (at, Some(reason));
            }
        }
        next
    }

    /// `None` once the concern has lasted so long that routine polls are as frequent.
    fn concern_due(&self) -> Option<(u64, Reason)> {
        let (reason, since) = self.concern?;
        let block_ms = self.block_ms.unwrap_or_default();
        let pace_ms = match reason {
            // Confirmations come one block at a time.
            Reason::Membership => block_ms.min(self.idle_ms / 2).max(PACE_MIN_MS),
            Reason::UnknownPeer
            | Reason::Member
            | Reason::Endpoint
            | Reason::Suspicion
            | Reason::Election => (block_ms / 2).clamp(PACE_MIN_MS, PACE_MAX_MS),
        };
        let pace_ms = pace_ms.max(SLOW_PACE_MAX_MS.min(SLOW_FACTOR * self.last_duration_ms));
        let gap_ms = pace_ms.max(self.last_full.saturating_sub(since) / BACKOFF_DIVISOR);
        (gap_ms < self.idle_ms).then_some((self.last_full + gap_ms, reason))
    }
}

#[cfg(test)]
mod tests;
