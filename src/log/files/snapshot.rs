//! Gets a start a snapshot from which its entries continue: its own again, or one that the other voters confirm.

use super::entries::Entries;
use crate::format::snapshot::{SnapshotError, SnapshotId};
use crate::format::types::log_index;
use crate::machines::State;
use crate::raft::repair::Sources;
use crate::runtime::run_blocking;
use crate::snapshot::file::Partial;
use crate::snapshot::{Snapshots, is_snapshot_file};
use crate::storage::quarantine;
use crate::util::lock;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use synod_wire::Hash;

/// The number of unusable snapshots that are remembered, so that they are not fetched again.
const REFUSED_MAX: usize = 16;

pub(super) struct SnapshotRepair {
    snapshots: Arc<Snapshots>,
    entries: Arc<Entries>,
    schema: State,
    refused: Mutex<Vec<Hash>>,
}

/// Who vouches for a copy, from the least to the most trusted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// The voter that has supplied it, which could have forged it.
    OneVoter,
    /// More than half of the other voters.
    Confirmed,
    /// This node has recorded its hash.
    Own,
}

impl SnapshotRepair {
    pub(super) fn new(snapshots: Arc<Snapshots>, entries: Arc<Entries>, schema: State) -> Self {
        Self {
            snapshots,
            entries,
            schema,
            refused: Mutex::default(),
        }
    }

    /// The number of entries that the intact snapshot covers.
    fn covered(&self) -> u64 {
        log_index(self.snapshots.last().map(|(id, _)| id))
    }

    /// Whether the snapshot is damaged, or ends before the log begins.
    pub(super) fn is_needed(&self) -> bool {
        self.snapshots.damaged().is_some() || self.covered() < self.entries.purged()
    }

    /// Returns whether this node has its own snapshot again.
    pub(super) async fn restore(self: &Arc<Self>, sources: &mut Sources<'_>) -> io::Result<bool> {
        let Some(damaged) = self.snapshots.damaged() else {
            return Ok(false);
        };
        let (repair, own) = (Arc::clone(self), Arc::clone(&damaged));
        let adopt = move |copy| repair.adopt(copy, Origin::Own);
        for hash in damaged.hashes().into_iter().filter(|it| self.may_fit(it)) {
            let wanted = (hash, damaged.recorded_len(hash));
            let fetching = sources.fetch_snapshot(&self.snapshots, wanted, adopt.clone());
            if fetching.await? {
                return Ok(true);
            }
        }
        let ids = run_blocking(move || own.ids()).await?;
        for id in ids.into_iter().filter(|it| self.may_fit(&it.hash)) {
            let rebuilding =
                sources.rebuild_snapshot(&self.snapshots, (&damaged, id), adopt.clone());
            if rebuilding.await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A peer's snapshot that could make up for the damaged one and for these gaps.
    pub(super) async fn find_other(
        &self,
        sources: &mut Sources<'_>,
        gaps: &[Range<u64>],
    ) -> Option<(SnapshotId, Origin)> {
        let gap_end = gaps.last().map_or(0, |it| it.end);
        if !self.is_needed() && gap_end <= self.covered() {
            return None;
        }
        // The last entry of a gap may be intact, and lack only the chain hash before it.
        let needed = (self.entries.purged().max(self.covered() + 1)).max(gap_end.saturating_sub(1));
        let fits = |it: &SnapshotId| it.index >= needed && self.may_fit(&it.hash);
        Some(match sources.find_snapshot(fits).await? {
            (id, true) => (id, Origin::Confirmed),
            (id, false) => (id, Origin::OneVoter),
        })
    }

    /// Returns whether this snapshot of a peer has replaced the node's own.
    pub(super) async fn take_other(
        self: &Arc<Self>,
        sources: &mut Sources<'_>,
        id: SnapshotId,
        origin: Origin,
    ) -> io::Result<bool> {
        let repair = Arc::clone(self);
        let adopt = move |mut copy: Partial| {
            copy.id.index = id.index;
            repair.adopt(copy, origin)
        };
        sources
            .fetch_snapshot(&self.snapshots, (id.hash, Some(id.len)), adopt)
            .await
    }

    fn may_fit(&self, hash: &Hash) -> bool {
        !lock(&self.refused).contains(hash)
    }

    /// Stores a copy that has the expected hash, unless the log cannot continue from it. It blocks.
    fn adopt(&self, copy: Partial, origin: Origin) -> io::Result<bool> {
        let hash = copy.id.hash;
        let is_adopted = self.store(copy, origin)?;
        if !is_adopted {
            let mut refused = lock(&self.refused);
            refused.insert(0, hash);
            refused.truncate(REFUSED_MAX);
        }
        Ok(is_adopted)
    }

    fn store(&self, mut copy: Partial, origin: Origin) -> io::Result<bool> {
        let decoded = match self.schema.decode(&mut copy.reader(), copy.id.hash) {
            Ok(decoded) => decoded,
            Err(SnapshotError::Io(why)) => return Err(why),
            Err(_) => return Ok(false),
        };
        let (id, header) = (decoded.id, decoded.header.clone());
        let Some(last) = header.last.filter(|_| id.index >= self.entries.purged()) else {
            return Ok(false);
        };
        let level = decoded.state.log.level;
        if origin != Origin::Own {
            if id != copy.id || decoded.check().is_err() {
                return Ok(false);
            }
            if let Entries::InPlace(log) = &*self.entries {
                if !log.continues((last, header.chain))? {
                    return Ok(false);
                }
                log.prepare_for(last, level)?;
            }
            // This node may never have applied the entries before the snapshot.
            self.snapshots.leaves.miss(id.index)?;
            tracing::info!(index = id.index, "continuing from a peer's snapshot");
        }
        self.keep_replaced(origin)?;
        copy.id = id;
        self.snapshots.adopt_copy(copy.finish(header)?)?;
        Ok(true)
    }

    /// Sets the node's own snapshot aside, unless its replacement is known to be as good.
    fn keep_replaced(&self, origin: Origin) -> io::Result<()> {
        let folder = self.snapshots.folder();
        let set = match (&*self.entries, origin) {
            (Entries::InPlace(_), Origin::OneVoter) => quarantine::unused_set(folder)?,
            (Entries::SetAside(set, _), Origin::OneVoter) => *set,
            // Without the manifest, nothing shows that the damaged snapshot is not the newer one.
            (Entries::SetAside(set, _), _) if self.snapshots.damaged().is_some() => *set,
            (_, Origin::Confirmed | Origin::Own) => return Ok(()),
        };
        if origin == Origin::OneVoter {
            set.mark_unconfirmed(folder)?;
        }
        quarantine::keep(folder, set, is_snapshot_file)
    }
}
