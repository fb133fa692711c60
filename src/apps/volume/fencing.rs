//! What a reading of the counter means for a copy that starts, and for one that runs.

use crate::note::{Note, State};
use crate::ports::{Entry, History, Reading};

/// Which losses the application accepts without its owner.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    /// `None` accepts every cold start.
    pub max_cold_starts: Option<u64>,
    /// The term of a recovery, or 0.
    pub accepted_recovery: u64,
}

/// Why the owner has to decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Recovery,
    ColdStart,
    /// The counter lacks a write that this copy has made or seen.
    Rollback,
    /// The last write has a wrong MAC.
    Forgery,
    /// A restore was interrupted.
    Unfinished,
}

/// What a running copy does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Continue,
    /// Continue if the cluster has anchors. Every successor has then anchored its takeover before it served, and a cold
    /// start keeps what is anchored. So a copy that finds its own last write has had no successor that served.
    ContinueIfAnchored,
    /// Another copy has all that this one acknowledged.
    Superseded,
    Blocked(Obstacle),
}

impl Rules {
    /// Whether this copy's successor must anchor its takeover. A running copy relies on that after a cold start, unless
    /// it accepts every cold start anyway.
    pub(crate) fn needs_anchor(&self) -> bool {
        self.max_cold_starts.is_some()
    }

    /// `seen` is the newest note that this copy has read.
    pub(crate) fn obstacle(&self, found: &Reading, seen: Option<&Note>) -> Option<Obstacle> {
        let note = found.counter.as_ref().and_then(Note::of);
        if found.counter.as_ref().is_some_and(|it| !it.is_authentic) {
            return Some(Obstacle::Forgery);
        }
        if seen.is_some_and(|seen| note.unwrap_or_default().position() < seen.position()) {
            return Some(Obstacle::Rollback);
        }
        if note.is_some_and(|it| it.state == State::Restoring) {
            return Some(Obstacle::Unfinished);
        }
        // An event is harmless if the counter was written after it, because the writer has accepted it.
        self.loss(found.counter.as_ref().map(|it| it.written), found.history)
    }

    /// `own` is this run's last write, `note` its note, and `history` the one that the run has accepted.
    pub(crate) fn verdict(
        &self,
        own: Option<&Entry>,
        note: &Note,
        history: History,
        found: &Reading,
    ) -> Verdict {
        let identity = |entry: &Entry| (entry.value, entry.digest, entry.is_authentic);
        if found.counter.as_ref().map(identity) == own.map(identity) {
            return match self.loss(Some(history), found.history) {
                None => Verdict::Continue,
                Some(Obstacle::ColdStart) => Verdict::ContinueIfAnchored,
                Some(obstacle) => Verdict::Blocked(obstacle),
            };
        }
        if found.counter.as_ref().is_some_and(|it| !it.is_authentic) {
            return Verdict::Blocked(Obstacle::Forgery);
        }
        let value = own.map_or(0, |it| it.value);
        let is_successor = |other: Note| {
            let (run, from_value) = other.from;
            // After a loss, only a direct successor shows that it began with all of this run's writes.
            match run == note.run {
                true => from_value >= value,
                false => from_value > value && found.history == history,
            }
        };
        let other = found.counter.as_ref().and_then(Note::of);
        match other.is_some_and(|it| it.run != note.run && is_successor(it)) {
            true => Verdict::Superseded,
            false => Verdict::Blocked(Obstacle::Rollback),
        }
    }

    fn loss(&self, known: Option<History>, now: History) -> Option<Obstacle> {
        let is_recovery = now.recovery_term < self.accepted_recovery
            || now.recovery_term > self.accepted_recovery
                && known.is_none_or(|it| it.recovery_term != now.recovery_term)
            || known.is_some_and(|it| it.recovery_term > now.recovery_term);
        let is_cold_start = self
            .max_cold_starts
            .is_some_and(|max| now.cold_starts > max)
            && known.is_none_or(|it| it.cold_starts != now.cold_starts);
        match (is_recovery, is_cold_start) {
            (true, _) => Some(Obstacle::Recovery),
            (false, true) => Some(Obstacle::ColdStart),
            (false, false) => None,
        }
    }
}
