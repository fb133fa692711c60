//! Paces the attempts to fetch damaged bytes, and decides when to do without them.

use super::sources::Answers;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A refusal must last this long, because the peer may be repairing the same bytes, or has just found its damage.
const SETTLE: Duration = Duration::from_secs(3);
/// How long a silent minority is waited for, where doing without its bytes loses nothing.
const MINORITY_WAIT: Duration = Duration::from_secs(15);

/// The failed attempts since the last progress.
#[derive(Default)]
pub(crate) struct Attempts {
    pub answers: Answers,
    gaps: Vec<Range<u64>>,
    pause: Duration,
    since: Option<Instant>,
    /// Since when every voter, or an intact leader, has answered.
    refused_since: Option<Instant>,
    majority_since: Option<Instant>,
    /// Since when every majority has had an intact voter that has answered.
    overlap_since: Option<Instant>,
}

impl Attempts {
    pub(crate) fn failed(&mut self, gaps: &[Range<u64>], answers: Answers) {
        if self.gaps != gaps {
            *self = Self {
                gaps: gaps.to_vec(),
                ..Self::default()
            };
        }
        let since = |before: Option<Instant>, holds: bool| {
            holds.then(|| before.unwrap_or_else(Instant::now))
        };
        self.since = since(self.since, true);
        self.refused_since = since(
            self.refused_since,
            answers.silent.is_empty() || answers.has_leader,
        );
        self.majority_since = since(self.majority_since, answers.is_majority);
        self.overlap_since = since(self.overlap_since, answers.meets_every_majority);
        self.answers = answers;
    }

    /// The time until the next attempt. Each reads all files, which took `reading`, and must not keep the disk busy.
    pub(crate) fn next_pause(&mut self, reading: Duration) -> Duration {
        self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        self.pause.max(4 * reading)
    }

    pub(crate) fn keep_failing(&self) -> bool {
        has_lasted(self.since, SETTLE)
    }

    /// Whether waiting is useless. An older release does not say whether it leads, so a majority suffices then.
    pub(crate) fn are_futile(&self) -> bool {
        has_lasted(self.refused_since, SETTLE)
            || self.answers.has_older_release && has_lasted(self.majority_since, MINORITY_WAIT)
    }

    /// Whether a start stops waiting. It also does so beside silent voters, if the intact ones have every committed
    /// write.
    pub(crate) fn end_start(&self) -> bool {
        self.are_futile() || has_lasted(self.overlap_since, SETTLE)
    }

    /// Whether a purge should have removed the covered gaps by now.
    pub(crate) fn have_outlasted_purge(&self) -> bool {
        has_lasted(self.majority_since, 2 * MINORITY_WAIT)
    }

    /// Whether to purge a gap that the snapshot covers. A member that lacks those entries then needs the snapshot.
    pub(crate) fn allow_purge(&self) -> bool {
        self.are_futile() || has_lasted(self.majority_since, MINORITY_WAIT)
    }
}

fn has_lasted(since: Option<Instant>, time: Duration) -> bool {
    since.is_some_and(|it| it.elapsed() >= time)
}
