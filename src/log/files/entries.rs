//! The entries of a log that awaits a repair. They are still in place, unless the manifest is lost. All methods block.

use crate::format::record::Record;
use crate::format::types::{LogId, Vote};
use crate::storage::disk::{DamagedSegment, GappedLog, Remains, purge_point};
use crate::storage::quarantine::KeptSet;
use crate::util::lock;
use std::io;
use std::ops::Range;
use std::sync::Mutex;
use synod_wire::Hash;

pub(super) enum Entries {
    InPlace(Box<GappedLog>),
    /// They are copied into a new log when the repair ends.
    SetAside(KeptSet, Mutex<Remains>),
}

impl Entries {
    fn in_place(&self) -> Option<&GappedLog> {
        match self {
            Self::InPlace(log) => Some(log),
            Self::SetAside(..) => None,
        }
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        self.in_place()?.vote
    }

    pub(super) fn committed(&self) -> Option<LogId> {
        match self {
            Self::InPlace(log) => log.committed,
            Self::SetAside(_, remains) => lock(remains).committed,
        }
    }

    /// The number of purged entries, which a snapshot has to cover. Only the manifest records it.
    pub(super) fn purged(&self) -> u64 {
        self.in_place().map_or(0, |it| it.segments().first)
    }

    pub(super) fn end_index(&self) -> u64 {
        match self {
            Self::InPlace(log) => log.segments().end_index(),
            Self::SetAside(_, remains) => lock(remains).end_index(),
        }
    }

    /// `snapshot` is the last entry of the snapshot, if that is intact.
    pub(super) fn find_damage(
        &self,
        snapshot: Option<(LogId, Hash)>,
    ) -> io::Result<Vec<DamagedSegment>> {
        match self {
            Self::InPlace(log) => log.find_damage(),
            Self::SetAside(_, remains) => {
                let gap = lock(remains).first_gap(snapshot)?;
                let segments = gap
                    .map(|it| vec![it])
                    .map(|gaps| DamagedSegment { number: 0, gaps });
                Ok(Vec::from_iter(segments))
            }
        }
    }

    /// Stores the gaps that are filled.
    pub(super) fn replace(&self, segment: &DamagedSegment) -> io::Result<()> {
        match self {
            Self::InPlace(log) => log.replace(segment)?,
            Self::SetAside(_, remains) => segment.gaps.iter().for_each(|it| lock(remains).add(it)),
        }
        Ok(())
    }

    /// Purges the gaps that the snapshot covers. Returns whether there were any.
    pub(super) fn purge(
        &self,
        gaps: &[Range<u64>],
        snapshot: Option<(LogId, Hash)>,
    ) -> io::Result<bool> {
        let Some(log) = self.in_place() else {
            return Ok(false);
        };
        let segments = log.segments();
        let read = |index| Ok(segments.get(index)?.map(|it| (it.id, it.hash)));
        let upto = purge_point(gaps, snapshot, read);
        Ok(upto.map(|it| log.purge(it)).transpose()?.is_some())
    }

    /// Some entries for a peer. The supplier itself reads the files that have been set aside.
    pub(super) fn supply(&self, next: (u64, Hash)) -> io::Result<Vec<Record>> {
        let read = |it: &GappedLog| it.segments().read_past_damage(next);
        self.in_place().map_or(Ok(Vec::new()), read)
    }

    /// False once the log is closed, or a write has failed.
    pub(super) fn is_open(&self) -> bool {
        self.in_place().is_none_or(GappedLog::is_open)
    }
}
