//! The format marker of the log file. At feature level 1 it is the one of release 0.1.0. The transaction that stores
//! a level entry changes it, so an older program refuses the file. Truncating that entry changes it back.

use super::{META, read_meta};
use crate::format::level::FeatureLevel;
use crate::format::types::LogId;
use crate::format::{LOG_FORMAT, LOG_FORMAT_WITH_LEVEL, extend};
use crate::storage::damage::OpenError;
use redb::{ReadableTable, WriteTransaction};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

const KEY: &str = "levels";

/// The feature levels that the directory holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredLevels {
    /// The level of snapshots and of compacted entries.
    floor: FeatureLevel,
    /// The level entries in the file, by Raft's index. Each is higher than the one before.
    entries: BTreeMap<u64, FeatureLevel>,
}

impl StoredLevels {
    pub fn read(
        meta: &impl ReadableTable<&'static str, &'static [u8]>,
    ) -> Result<Self, redb::Error> {
        Ok(read_meta(meta, KEY, "feature level")?.unwrap_or_default())
    }

    pub fn level(&self) -> FeatureLevel {
        let levels = self.entries.values().copied();
        levels.fold(self.floor, Ord::max)
    }

    pub fn appended(&mut self, id: LogId, level: FeatureLevel) {
        if level > self.level() {
            self.entries.insert(id.index, level);
        }
    }

    pub fn truncated(&mut self, from: u64) {
        self.entries.retain(|index, _| *index < from);
    }

    /// Entries that a received snapshot replaces need not be committed. That snapshot has recorded its own level.
    pub fn purged(&mut self, upto: u64, are_committed: bool) {
        let kept = self.entries.split_off(&upto.saturating_add(1));
        let gone = std::mem::replace(&mut self.entries, kept);
        if are_committed {
            self.floor = gone.into_values().fold(self.floor, Ord::max);
        }
    }

    pub fn raise_floor(&mut self, level: FeatureLevel) {
        self.floor = self.floor.max(level);
    }

    /// `layout` is recorded from level 2 on, where a program's own state machines begin.
    pub fn write(&self, txn: &WriteTransaction, layout: &str) -> Result<(), redb::Error> {
        let mut meta = txn.open_table(META)?;
        if self.level() == FeatureLevel::V1 {
            meta.insert("format", [LOG_FORMAT].as_slice())?;
            meta.remove(KEY)?;
        } else {
            let head = [LOG_FORMAT_WITH_LEVEL, self.level().get()];
            meta.insert("format", [&head, layout.as_bytes()].concat().as_slice())?;
            meta.insert(KEY, extend(Vec::new(), self).as_slice())?;
        }
        Ok(())
    }
}

/// Checks that a program with this highest level and layout can use a file with this marker.
pub fn check(
    path: &Path,
    marker: &[u8],
    highest: FeatureLevel,
    layout: &str,
) -> Result<(), OpenError> {
    let path = path.to_owned();
    let parsed = match marker {
        [LOG_FORMAT] => return Ok(()),
        [LOG_FORMAT_WITH_LEVEL, level, rest @ ..] => FeatureLevel::new(*level).zip(Some(rest)),
        _ => None,
    };
    let Some((level, recorded)) = parsed else {
        let found = marker.to_vec();
        return Err(OpenError::Format { path, found });
    };
    if level > highest {
        let why = level.too_high_for(highest);
        return Err(OpenError::Disk { path, why });
    }
    if recorded == layout.as_bytes() {
        return Ok(());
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
