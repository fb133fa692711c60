//! What lies on the disk of a log: the newest snapshot, and the entries behind it.

use crate::damage;
use crate::disk::{FILE, OpenError};
use crate::raft::outside;
use crate::snapshot::Snapshots;
use crate::store::Store;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use synod_wire::{ClusterId, Token};

/// Snapshot and entries of one disk, open and compared with their checksums; [`crate::Engine::on`] goes on from them.
pub struct Files {
    pub(crate) store: Store,
    pub(crate) snapshots: Arc<Snapshots>,
}

impl Files {
    /// Opens or makes them in `dir`, on a thread that may block. Refuses what is damaged, of another format, or another node's.
    pub async fn open(dir: PathBuf, cluster: ClusterId, token: Token) -> Result<Self, OpenError> {
        let opening = tokio::task::spawn_blocking(move || {
            let store = || Store::open(&dir, cluster, token);
            Self::of(&dir, Snapshots::open(&dir), store)
        });
        let opened = opening.await;
        opened.map_err(|why| OpenError::Engine(why.to_string()))?
    }

    /// The snapshot first: who finds it damaged touches nothing. `dir` is for people.
    pub(crate) fn of(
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
                "the log starts after entry {}, but the snapshot ends at entry {}",
                outside(store.purged()),
                outside(last)
            )));
        }
        // no entry and no snapshot comes before its leader's vote is on the disk; a new file would pass for a log that lags a little
        if last.is_some() && !store.has_vote() {
            return Err(OpenError::Damaged {
                path: dir.join(FILE),
                what: format!(
                    "the log file is missing or empty, although there is a snapshot at entry {}",
                    outside(last)
                ),
            });
        }
        if let Some((last, hash)) = snapshots.last() {
            let held = store.at(last.index);
            let held = held.map_err(|why| damage::told(&dir.join(FILE), why.into()))?;
            if let Some((id, found)) = held.filter(|held| *held != (last, hash)) {
                return Err(damaged(format!(
                    "the snapshot and the log come from different disks: at entry {}, expected {last} with hash {hash}, found {id} with hash {found}",
                    outside(Some(last))
                )));
            }
        }
        let snapshots = Arc::new(snapshots);
        Ok(Self { store, snapshots })
    }
}
