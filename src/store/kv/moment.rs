//! What the store knows about the entry that it applies.

use synod_log::{Context, Control, Event, FeatureLevel};

#[derive(Clone, Copy)]
pub(crate) struct Moment {
    pub time_ms: u64,
    /// The entry's index. It is 0 below feature level 3, whose snapshots are the first to store it.
    pub index: u64,
    pub term: u64,
    /// The index of the current leader's first entry. A term can have several leaders.
    pub leadership: u64,
}

impl Moment {
    pub(crate) fn of(context: &Context) -> Self {
        let log = context.log();
        Self {
            time_ms: context.time_ms(),
            index: if log.level >= FeatureLevel::V3 {
                context.index()
            } else {
                0
            },
            term: log.term.as_ref().map_or(0, |it| it.term.0),
            leadership: log.term.as_ref().map_or(0, |it| it.index),
        }
    }

    pub(crate) fn has_level_3(self) -> bool {
        self.index > 0
    }
}

/// An entry at feature level 2.
impl From<u64> for Moment {
    fn from(time_ms: u64) -> Self {
        Self {
            time_ms,
            index: 0,
            term: 0,
            leadership: 0,
        }
    }
}

/// An event of the log that changes a store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transition {
    NewTerm,
    /// A term before which the cluster may have lost writes. It follows a restore or a recovery (from feature level 3
    /// on), or any cold start (from level 6 on), because all disks may then be stale.
    PossibleLoss,
    Level3,
}

impl Transition {
    pub(crate) fn of(context: &Context, event: Event) -> Option<Self> {
        let (index, log) = (Moment::of(context).index, context.log());
        // A leader may repeat its `TermStart`, and only the first counts.
        let started = log.term.as_ref().filter(|it| it.index == index);
        let may_have_lost = started.is_some_and(|it| {
            !it.recovered.is_empty() || log.level >= FeatureLevel::V6 && !it.voted_muted.is_empty()
        });
        match event {
            Event::Control(Control::TermStart { .. }) if may_have_lost => Some(Self::PossibleLoss),
            Event::Control(Control::TermStart { .. }) => Some(Self::NewTerm),
            Event::LevelRaised(FeatureLevel::V3) => Some(Self::Level3),
            _ => None,
        }
    }
}
