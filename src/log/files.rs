//! Opens a log's directory, checks that its snapshot and entries belong together, and starts the log on them.

use crate::application::Application;
use crate::fencing::Fence;
use crate::format::snapshot::{Decoded, SnapshotError};
use crate::format::types::log_index;
use crate::machines::State;
use crate::raft::{Log, Settings, Transport};
use crate::runtime;
use crate::snapshot::Snapshots;
use crate::storage::disk::{FILE, Owner};
use crate::storage::{LogStore, OpenError, told};
use futures_util::future::BoxFuture;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use synod_wire::{ClusterId, Token};

/// The snapshot and entries of one directory, open and verified.
pub struct Files {
    store: LogStore,
    snapshots: Arc<Snapshots>,
    /// The content of the newest snapshot.
    restored: Option<Decoded<State>>,
    application: Application,
}

impl Files {
    /// Opens or creates the files in `dir`. It refuses a log that is damaged, has another format, or belongs to another
    /// node or application.
    pub async fn open(
        dir: PathBuf,
        cluster: ClusterId,
        token: Token,
        application: Application,
    ) -> Result<Self, OpenError> {
        let opening = runtime::spawn_blocking(move || {
            let owner = owner(cluster, token, &application);
            crate::backup::activate(&dir, &owner)?;
            let store = || LogStore::open(&dir, &owner);
            Self::of(&dir, Snapshots::open(&dir), store, application)
        });
        let opened = opening.await;
        opened.map_err(|why| OpenError::Engine(why.to_string()))?
    }

    /// As [`Self::open`], on a simulated disk.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn simulated(
        folder: Arc<dyn crate::storage::folder::Folder>,
        settings: &Settings,
        application: Application,
    ) -> Result<Self, OpenError> {
        use crate::storage::disk::{Disk, Options};
        let (dir, owner) = (
            &settings.dir,
            owner(settings.cluster, settings.token, &application),
        );
        let snapshots = Snapshots::within(Arc::clone(&folder), dir);
        // Short runs must reach the end of a segment too.
        let options = Options {
            segment_bytes: 32 << 10,
            ..Options::DEFAULT
        };
        let store =
            || LogStore::with(|durable| Disk::within(folder, dir, &owner, options, durable));
        Self::of(dir, snapshots, store, application)
    }

    /// Restores the snapshot, applies the entries up to the saved commit index, and starts Raft as a follower.
    pub fn start(
        self,
        settings: Settings,
        fence: Arc<Fence>,
        transport: Arc<dyn Transport>,
    ) -> BoxFuture<'static, Result<Log, OpenError>> {
        let Application { state, batchers } = self.application;
        let storage = (self.store, self.snapshots, self.restored);
        Box::pin(Log::start(
            storage, state, batchers, settings, fence, transport,
        ))
    }

    /// The snapshot is checked first, so that a damaged one leaves the directory untouched. `dir` is for messages.
    pub(crate) fn of(
        dir: &Path,
        snapshots: Snapshots,
        store: impl FnOnce() -> Result<LogStore, OpenError>,
        application: Application,
    ) -> Result<Self, OpenError> {
        let damaged = |what: String| OpenError::Damaged {
            path: snapshots.path(),
            what,
        };
        let restored = match snapshots.load(|input, hash| application.state.decode(input, hash)) {
            Err(why @ (SnapshotError::Io(_) | SnapshotError::Checksum { .. })) => {
                return Err(damaged(why.to_string()));
            }
            intact => intact,
        };
        // The store explains best why a directory belongs to another application.
        let store = store()?;
        let restored = restored.map_err(|why| match why {
            SnapshotError::Level { .. } | SnapshotError::UnknownSection { .. } => OpenError::Disk {
                path: snapshots.path(),
                why: why.to_string(),
            },
            _ => damaged(why.to_string()),
        })?;
        let last = snapshots.last().map(|(id, _)| id);
        if store.purged() > last {
            return Err(damaged(format!(
                "the log starts after entry {}, but the snapshot ends at entry {}",
                log_index(store.purged()),
                log_index(last)
            )));
        }
        // A vote is stored before any entry or snapshot. An empty file would pass for a lagging log.
        if last.is_some() && store.vote().is_none() {
            return Err(OpenError::Damaged {
                path: dir.join(FILE),
                what: format!(
                    "the log file is missing or empty, although there is a snapshot at entry {}",
                    log_index(last)
                ),
            });
        }
        if let Some((last, hash)) = snapshots.last() {
            let held = store.at(last.index);
            let held = held.map_err(|why| told(&dir.join(FILE), why.into()))?;
            if let Some((id, found)) = held.filter(|held| *held != (last, hash)) {
                return Err(damaged(format!(
                    "the snapshot and the log come from different disks: at entry {}, expected {last} with hash {hash}, found {id} with hash {found}",
                    log_index(Some(last))
                )));
            }
        }
        snapshots.remove_draft();
        snapshots.remove_superseded();
        let snapshots = Arc::new(snapshots);
        Ok(Self {
            store,
            snapshots,
            restored,
            application,
        })
    }
}

fn owner(cluster: ClusterId, token: Token, application: &Application) -> Owner {
    Owner {
        cluster,
        token,
        layout: application.state.layout(),
        highest: application.state.highest_level(),
    }
}
