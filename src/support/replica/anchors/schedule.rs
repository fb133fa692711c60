//! Decides when the leader sends an anchor, and when one is overdue. It has no clock and does no I/O.
//!
//! A host can stop the local clock or freeze the view of the chain, so every age is the larger of what the two show.

use std::collections::VecDeque;
use synod_wire::Term;

/// Entries that arrive within this fraction of the overdue time share a timer.
const BATCHES_PER_OVERDUE: u64 = 64;
const BATCHES_MAX: usize = 128;
/// The pause after too few voters have signed, which costs no RPC request.
const UNSIGNED_PAUSE_MS: u64 = 500;
/// The pause after a failed transaction doubles between these, and is never longer than the interval.
const FAILED_PAUSE_MIN_MS: u64 = 1_000;
const FAILED_PAUSE_MAX_MS: u64 = 300_000;
/// How long a mined anchor may be missing from the view before it is sent again.
const MINED_PAUSE_MS: u64 = 60_000;

/// A point in the cluster's history, in the order of the anchor contract.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub recovery_term: Term,
    pub size: u64,
}

/// What the node knows at one moment. Times are Unix seconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub block_s: u64,
    /// The default before the first anchor.
    pub anchored: Position,
    /// When the anchor was mined. Before the first one, when the log began.
    pub anchored_s: u64,
    pub applied: Position,
    /// The entry that records the last cold start, or 0.
    pub cold_start_index: u64,
    /// The node has restarted and has not caught up.
    pub is_recovering: bool,
}

/// How an attempt to anchor ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    Mined,
    Unsigned,
    Failed,
}

/// Entries that were applied at about the same time.
struct Batch {
    last: Position,
    since_ms: u64,
    /// The time of the first block that was seen afterwards. The block before may be much older than the entries.
    since_s: Option<u64>,
}

/// Local times are monotonic milliseconds.
#[derive(Default)]
pub(super) struct Schedule {
    interval_ms: u64,
    overdue_ms: u64,
    facts: Facts,
    /// When the anchor was first seen, and its age then.
    anchor_seen: (u64, u64),
    /// This process did not see the entries up to here arrive. They count as being as old as the anchor, so that a
    /// restart resets no timer.
    inherited: Position,
    /// The unanchored entries after those, oldest first. A host could release one old transaction after another, so the
    /// anchor's own age does not bound theirs.
    batches: VecDeque<Batch>,
    paused_until: u64,
    /// The applied log when the last attempt began, unless that failed.
    sent: Option<Position>,
    failed_pause_ms: u64,
}

fn ms_between(from_s: u64, to_s: u64) -> u64 {
    to_s.saturating_sub(from_s).saturating_mul(1_000)
}

impl Schedule {
    pub(super) fn new(interval_ms: u64, overdue_ms: u64) -> Self {
        Self {
            interval_ms,
            overdue_ms,
            ..Self::default()
        }
    }

    pub(super) fn observe(&mut self, now: u64, facts: Facts) {
        let before = std::mem::replace(&mut self.facts, facts);
        if (facts.anchored, facts.anchored_s) != (before.anchored, before.anchored_s) {
            self.anchor_seen = (now, ms_between(facts.anchored_s, facts.block_s));
            self.failed_pause_ms = 0;
        }
        // A reorganisation can remove an anchor.
        self.inherited = self.inherited.max(before.anchored);
        if facts.is_recovering || before.is_recovering {
            self.inherited = self.inherited.max(facts.applied);
        }
        self.batches.retain(|batch| batch.last > facts.anchored);
        if facts.block_s > before.block_s {
            for batch in &mut self.batches {
                batch.since_s.get_or_insert(facts.block_s);
            }
        }
        if facts.applied > before.applied.max(facts.anchored).max(self.inherited) {
            self.add(now, facts.applied);
        }
    }

    fn add(&mut self, now: u64, last: Position) {
        let is_full = self.batches.len() == BATCHES_MAX;
        let span_ms = self.overdue_ms / BATCHES_PER_OVERDUE;
        match self.batches.back_mut() {
            Some(batch) if is_full || now - batch.since_ms < span_ms => batch.last = last,
            Some(_) | None => self.batches.push_back(Batch {
                last,
                since_ms: now,
                since_s: None,
            }),
        }
    }

    /// How long the oldest unanchored entry has waited. `None` if every applied entry is anchored.
    pub(super) fn waited_ms(&self, now: u64) -> Option<u64> {
        let Facts {
            anchored,
            applied,
            block_s,
            ..
        } = self.facts;
        let inherited = (self.inherited > anchored).then(|| self.anchor_age_ms(now));
        let oldest = self.batches.front().map(|batch| {
            let by_blocks = batch.since_s.map_or(0, |since| ms_between(since, block_s));
            by_blocks.max(now - batch.since_ms)
        });
        (applied > anchored).then(|| inherited.max(oldest).unwrap_or_default())
    }

    fn anchor_age_ms(&self, now: u64) -> u64 {
        let (seen_at, age_ms) = self.anchor_seen;
        ms_between(self.facts.anchored_s, self.facts.block_s)
            .max(age_ms.saturating_add(now - seen_at))
    }

    pub(super) fn is_overdue(&self, now: u64) -> bool {
        self.waited_ms(now).is_some_and(|ms| ms >= self.overdue_ms)
    }

    /// Whether the next anchor waits neither for the interval nor for funds beyond the reserve. Until the first one, and
    /// until a recovery is anchored, a host could bring back another log. A second rollback could undo the entry of a
    /// cold start, and clients would see the same count of cold starts.
    pub(super) fn is_urgent(&self) -> bool {
        let Facts {
            anchored, applied, ..
        } = self.facts;
        anchored.size == 0
            || applied.recovery_term > anchored.recovery_term
            || self.facts.cold_start_index > anchored.size
    }

    /// Whether a leader should send an anchor now.
    pub(super) fn is_due(&self, now: u64) -> bool {
        let is_due = |waited_ms: u64| {
            self.is_urgent() || waited_ms.max(self.anchor_age_ms(now)) >= self.interval_ms
        };
        now >= self.paused_until && self.waited_ms(now).is_some_and(is_due)
    }

    /// Whether an anchor that is not due may be sent. It need not wait once the view shows the last one.
    pub(super) fn is_ready(&self, now: u64) -> bool {
        now >= self.paused_until || self.sent.is_some_and(|it| it <= self.facts.anchored)
    }

    pub(super) fn begin(&mut self) {
        self.sent = Some(self.facts.applied);
    }

    pub(super) fn attempted(&mut self, now: u64, attempt: Attempt) {
        self.sent.take_if(|_| attempt != Attempt::Mined);
        let pause_ms = match attempt {
            Attempt::Mined => MINED_PAUSE_MS,
            Attempt::Unsigned => UNSIGNED_PAUSE_MS,
            Attempt::Failed => {
                self.failed_pause_ms =
                    (2 * self.failed_pause_ms).clamp(FAILED_PAUSE_MIN_MS, FAILED_PAUSE_MAX_MS);
                self.failed_pause_ms
            }
        };
        self.paused_until = now + pause_ms.min(self.interval_ms);
    }
}

#[cfg(test)]
mod tests;
