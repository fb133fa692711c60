//! Samples of the revision over log time. They are replicated, so a new leader can compact by age at once.

use crate::moment::Moment;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The last write of each period is sampled.
const PERIOD_MS: u64 = 10_000;
/// The samples are thinned out at this number.
pub(crate) const SAMPLES_MAX: usize = 1_024;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    time_ms: u64,
    revision: i64,
}

#[derive(Clone, Default)]
pub(crate) struct Timeline {
    /// Oldest first.
    closed: Arc<Vec<Sample>>,
    /// The last write, which is kept apart so that most writes copy nothing after a clone.
    newest: Option<Sample>,
}

impl Timeline {
    pub(crate) fn record(&mut self, at: Moment, revision: i64) {
        let time_ms = at.time_ms;
        let previous = self.newest.replace(Sample { time_ms, revision });
        if let Some(previous) = previous.filter(|it| it.time_ms / PERIOD_MS != time_ms / PERIOD_MS)
        {
            let closed = Arc::make_mut(&mut self.closed);
            if closed.len() + 1 >= SAMPLES_MAX && at.has_level_3() {
                // Leaving the smallest gap keeps the samples evenly spread, however long the retention is.
                let gap_ms = |at: &usize| closed[at + 1].time_ms - closed[at - 1].time_ms;
                closed.remove((1..closed.len() - 1).min_by_key(gap_ms).unwrap_or(0));
            } else if closed.len() + 1 >= SAMPLES_MAX {
                *closed = closed.iter().copied().step_by(2).collect();
            }
            closed.push(previous);
        }
    }

    pub(crate) fn forget_up_to(&mut self, revision: i64) {
        Arc::make_mut(&mut self.closed).retain(|sample| sample.revision > revision);
    }

    /// A revision that had been reached by `time_ms`, or 0.
    pub(crate) fn revision_at(&self, time_ms: u64) -> i64 {
        let found = self.samples().rfind(|sample| sample.time_ms <= time_ms);
        found.map_or(0, |sample| sample.revision)
    }

    pub(crate) fn samples(&self) -> impl DoubleEndedIterator<Item = Sample> {
        self.closed.iter().copied().chain(self.newest)
    }

    /// The inverse of [`Self::samples`], for a store at `revision`.
    pub(crate) fn load(mut samples: Vec<Sample>, revision: i64) -> Result<Self, &'static str> {
        let rises = samples.is_sorted_by(|a, b| a.time_ms <= b.time_ms && a.revision < b.revision);
        let newest = samples.pop();
        if !rises || samples.len() >= SAMPLES_MAX || newest.map_or(1, |it| it.revision) != revision
        {
            return Err("the times of the revisions are inconsistent");
        }
        let closed = Arc::new(samples);
        Ok(Self { closed, newest })
    }
}
