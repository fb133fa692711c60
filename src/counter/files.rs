//! What lies on the disk of a log: the newest snapshot, and the entries behind it.

use crate::disk::{FILE, OpenError};
use crate::raft::outside;
use crate::snapshot::Snapshots;
use crate::store::Store;
use std::path::Path;
use std::sync::Arc;
use synod_wire::{ClusterId, Token};

/// Both, of one disk.
pub struct Files {
    pub store: Store,
    pub snapshots: Arc<Snapshots>,
}

impl Files {
    /// Opens or makes them in `dir`.
    pub fn open(dir: &Path, cluster: ClusterId, token: Token) -> Result<Self, OpenError> {
        Self::of(dir, Snapshots::open(dir), || {
            Store::open(dir, cluster, token)
        })
    }

    /// The snapshot first: who finds it damaged touches nothing. `dir` is for people.
    pub fn of(
        dir: &Path,
        snapshots: Result<Snapshots, String>,
        store: impl FnOnce() -> Result<Store, OpenError>,
    ) -> Result<Self, OpenError> {
        let damaged = |what: String| OpenError::Damaged {
            path: dir.join("snapshot"),
            what,
        };
        let snapshots = snapshots.map_err(damaged)?;
        let store = store()?;
        let last = snapshots.last().map(|(id, _)| id);
        if store.purged() > last {
            return Err(damaged(format!(
                "the log begins behind entry {}, the snapshot ends with entry {}",
                outside(store.purged()),
                outside(last)
            )));
        }
        // no entry and no snapshot comes before its leader's vote is on the disk; a new file would pass for a log that lags a little
        if last.is_some() && !store.has_vote() {
            return Err(OpenError::Damaged {
                path: dir.join(FILE),
                what: format!(
                    "expected the vote and the entries behind the snapshot of entry {}, found a file that was lost or emptied",
                    outside(last)
                ),
            });
        }
        let snapshots = Arc::new(snapshots);
        Ok(Self { store, snapshots })
    }
}
