//! The format marker of the log file: its format, its feature level and the program's own state machines. The level
//! is recorded before its entry is stored, so a program that does not support it refuses the file. Truncating an entry
//! that was never committed lowers the level again.

use crate::format::level::FeatureLevel;
use crate::format::types::LogId;
use crate::format::{LOG_FORMAT, LOG_FORMAT_WITH_LEVEL, LOG_FORMAT_WITH_SEGMENTS};
use crate::storage::damage::OpenError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// Where a log keeps its entries.
#[derive(Clone, Copy)]
pub(super) enum Entries {
    InTable,
    InSegments,
}

/// The feature levels that the directory holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredLevels {
    /// The level of snapshots and of compacted entries.
    floor: FeatureLevel,
    /// The level entries in the file, by Raft's index. Each is higher than the one before.
    entries: BTreeMap<u64, FeatureLevel>,
}

impl StoredLevels {
    pub(super) fn level(&self) -> FeatureLevel {
        let levels = self.entries.values().copied();
        levels.fold(self.floor, Ord::max)
    }

    pub(super) fn has_entry_up_to(&self, index: u64) -> bool {
        self.entries.range(..=index).next().is_some()
    }

    pub(super) fn appended(&mut self, raised: &[(LogId, FeatureLevel)]) {
        for (id, level) in raised {
            if *level > self.level() {
                self.entries.insert(id.index, *level);
            }
        }
    }

    pub(super) fn truncated(&mut self, from: u64) {
        self.entries.retain(|index, _| *index < from);
    }

    /// Entries that a received snapshot replaces need not be committed. That snapshot has recorded its own level.
    pub(super) fn purged(&mut self, upto: u64, are_committed: bool) {
        let kept = self.entries.split_off(&upto.saturating_add(1));
        let gone = std::mem::replace(&mut self.entries, kept);
        if are_committed {
            self.floor = gone.into_values().fold(self.floor, Ord::max);
        }
    }

    pub(super) fn raise_floor(&mut self, level: FeatureLevel) {
        self.floor = self.floor.max(level);
    }

    pub(super) fn marker(&self, layout: &str) -> Vec<u8> {
        let head = [LOG_FORMAT_WITH_SEGMENTS, self.level().get()];
        [&head, layout.as_bytes()].concat()
    }
}

/// Checks that a program with this highest level and layout can use a file with this marker.
pub(super) fn check(
    path: &Path,
    marker: &[u8],
    highest: FeatureLevel,
    layout: &str,
) -> Result<Entries, OpenError> {
    let path = path.to_owned();
    let parsed = match marker {
        [LOG_FORMAT] => return Ok(Entries::InTable),
        [LOG_FORMAT_WITH_LEVEL, level, rest @ ..] => {
            Some((Entries::InTable, FeatureLevel::new(*level), rest))
        }
        [LOG_FORMAT_WITH_SEGMENTS, level, rest @ ..] => {
            Some((Entries::InSegments, FeatureLevel::new(*level), rest))
        }
        _ => None,
    };
    let Some((entries, Some(level), recorded)) = parsed else {
        let found = marker.to_vec();
        return Err(OpenError::Format { path, found });
    };
    if level > highest {
        let why = level.too_high_for(highest);
        return Err(OpenError::Disk { path, why });
    }
    // A program's own state machines begin at level 2.
    if level == FeatureLevel::V1 || recorded == layout.as_bytes() {
        return Ok(entries);
    }
    let describe = |layout: &str| match layout {
        "" => "only the built-in application".to_owned(),
        _ => format!("the state machines {layout}"),
    };
    let (found, own) = (
        describe(&String::from_utf8_lossy(recorded)),
        describe(layout),
    );
    let why = format!(
        "the log was written by a program that runs {found}, but this program runs {own}. Start the program that wrote it, or use another data directory"
    );
    Err(OpenError::Disk { path, why })
}
