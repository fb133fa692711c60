//! The ancestry of a volume's data. It tells without a clock whether one copy has all the writes of another.

use crate::cipher;
use crate::id::{RootId, RunId, Version};
use crate::image::encode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const RUNS_MAX: usize = 256;
const SAME_FILES_MAX: usize = 256;
pub(crate) const GIVEN_UP_MAX: usize = 1_024;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// The newest runs that have written, oldest first, each with the number of operations before its first.
    runs: Vec<(RunId, u64)>,
    /// What the owner has given up, oldest first. Each entry also stands for the earlier versions of its run.
    given_up: Vec<Version>,
    /// The hashed names of the unreadable roots that the owner has given up, oldest first. Such a name may be forged,
    /// so its version must not enter `given_up`, where it would stand for real data.
    unreadable: Vec<[u8; 8]>,
    /// The newest operations that have written nothing, such as a restore. Each maps to the last write in its files.
    same_files: BTreeMap<u64, u64>,
}

fn hash_name(root: RootId) -> [u8; 8] {
    *cipher::hash(&encode(&root))
        .first_chunk()
        .expect("8 of 32 bytes")
}

impl Lineage {
    /// Has a different value in each field.
    #[cfg(test)]
    pub(crate) fn sample() -> Self {
        Self {
            runs: vec![([1; 8], 2)],
            given_up: vec![Version {
                ops: 3,
                run: [4; 8],
            }],
            unreadable: vec![[5; 8]],
            same_files: [(7, 6)].into(),
        }
    }

    /// Starts a run after `ops` operations, and drops the runs that have contributed none of them.
    pub(crate) fn begin_run(&mut self, run: RunId, ops: u64) {
        self.runs.retain(|(_, before)| *before < ops);
        self.same_files.retain(|op, _| *op <= ops);
        self.runs.push((run, ops));
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX));
    }

    pub(crate) fn at(&self, ops: u64) -> Ancestry<'_> {
        Ancestry { lineage: self, ops }
    }

    /// Records that the files after operation `op` are those after the operation `earlier`.
    pub(crate) fn note_same_files(&mut self, op: u64, earlier: u64) {
        self.same_files.insert(op, self.at(earlier).files().ops);
        if self.same_files.len() > SAME_FILES_MAX {
            self.same_files.pop_first();
        }
    }

    pub(crate) fn give_up(&mut self, version: Version) {
        if !self.given_up.contains(&version) {
            self.given_up.push(version);
            let excess = self.given_up.len().saturating_sub(GIVEN_UP_MAX);
            self.given_up.drain(..excess);
        }
    }

    pub(crate) fn give_up_unreadable(&mut self, root: RootId) {
        self.unreadable.push(hash_name(root));
        let excess = self.unreadable.len().saturating_sub(GIVEN_UP_MAX);
        self.unreadable.drain(..excess);
    }
}

/// A lineage up to a number of operations.
#[derive(Clone, Copy)]
pub(crate) struct Ancestry<'a> {
    lineage: &'a Lineage,
    ops: u64,
}

impl Ancestry<'_> {
    /// The last version of each run, newest first.
    fn ends(self) -> impl Iterator<Item = Version> {
        let mut ops = self.ops;
        let runs = self.lineage.runs.iter().rev();
        runs.filter_map(move |&(run, before)| {
            let end = (before < ops).then_some(Version { run, ops });
            ops = ops.min(before);
            end
        })
    }

    pub(crate) fn version(self) -> Version {
        self.ends().next().unwrap_or_default()
    }

    /// The version of the last write to these files. After a restore, it is the snapshot's.
    pub(crate) fn files(self) -> Version {
        let ops = self.lineage.same_files.get(&self.ops).unwrap_or(&self.ops);
        self.lineage.at(*ops).version()
    }

    /// Whether this data has every write of that version.
    pub(crate) fn contains(self, version: Version) -> bool {
        self.ends().any(|end| end.includes(version))
    }

    pub(crate) fn has_given_up(self, version: Version) -> bool {
        self.lineage.given_up.iter().any(|it| it.includes(version))
    }

    /// Whether the owner has approved a start without this root while it was unreadable.
    pub(crate) fn has_given_up_unreadable(self, root: RootId) -> bool {
        self.lineage.unreadable.contains(&hash_name(root))
    }

    /// Whether that version is the last one before a restore or a loss, to which the owner may want to return.
    pub(crate) fn has_left(self, version: Version) -> bool {
        self.lineage.given_up.contains(&version)
    }

    /// Whether this data contains that version, and no later restore or accepted loss may have undone its writes.
    pub(crate) fn builds_on(self, version: Version) -> bool {
        let mut left = self.lineage.given_up.iter();
        self.contains(version) && !left.any(|it| it.ops >= version.ops && self.contains(*it))
    }

    /// Whether the owner has nothing to decide about that version.
    pub(crate) fn covers(self, version: Version) -> bool {
        self.contains(version) || self.has_given_up(version)
    }

    /// Whether that version precedes all the runs that the lineage still lists.
    pub(crate) fn has_forgotten(self, version: Version) -> bool {
        let oldest = self.lineage.runs.first();
        oldest.is_some_and(|(_, before)| version.ops <= *before)
    }

    /// What the owner gives up by choosing this data over the other, including what the other had given up.
    pub(crate) fn lacks_of(self, other: Ancestry) -> Vec<Version> {
        let diverged = other.ends().take_while(|it| !self.contains(*it));
        let earlier = other.lineage.given_up.iter().copied();
        let earlier = earlier.filter(|it| !self.contains(*it));
        earlier.chain(diverged).collect()
    }
}
