//! Opens a log's directory, checks that its snapshot and entries belong together, and starts the log on them.

mod repair;

use crate::application::Application;
use crate::fencing::Fence;
use crate::format::snapshot::{Decoded, SnapshotError};
use crate::format::types::log_index;
use crate::machines::State;
use crate::raft::{Log, Settings, Transport};
use crate::snapshot::Snapshots;
use crate::storage::disk::{FILE, Options, Owner};
use crate::storage::folder::Directory;
use crate::storage::{LogStore, OpenError, is_damage, told};
use crate::{quarantine, runtime};
use futures_util::future::BoxFuture;
use repair::Repair;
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
    /// The damage that was set aside.
    repaired: Option<String>,
}

/// A store, the snapshots that belong to it, and the content of the newest one.
type Checked = (LogStore, Arc<Snapshots>, Option<Decoded<State>>);

/// Genesis follows the first voters and one blank entry for each leader that has failed to write it.
const GENESIS_INDEX_MAX: u64 = 256;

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

    /// As [`Self::open`], but it repairs a damaged log. The directory then has a [`crate::RESTORED_MARKER`].
    #[doc(hidden)]
    pub async fn open_or_repair(
        dir: PathBuf,
        cluster: ClusterId,
        token: Token,
        application: Application,
    ) -> Result<Self, OpenError> {
        let opening = runtime::spawn_blocking(move || {
            let (owner, schema) = (&owner(cluster, token, &application), &application.state);
            let repair = Repair {
                folder: Arc::new(Directory(dir.clone())),
                dir: &dir,
                owner,
                options: Options::DEFAULT,
                schema,
            };
            let (checked, repaired) = repair.around(|| {
                crate::backup::activate(&dir, owner)?;
                let store = || LogStore::open(&dir, owner);
                Self::check(&dir, Snapshots::open(&dir), store, schema)
            })?;
            Ok(Self::new(checked, application, repaired))
        });
        let opened = opening.await;
        opened.map_err(|why| OpenError::Engine(why.to_string()))?
    }

    /// As [`Self::open_or_repair`], on a simulated disk.
    #[cfg(all(feature = "simulation", debug_assertions))]
    #[doc(hidden)]
    pub fn simulated(
        folder: Arc<dyn crate::storage::folder::Folder>,
        settings: &Settings,
        application: Application,
    ) -> Result<Self, OpenError> {
        // Short runs must reach the end of a segment too.
        let options = Options {
            segment_bytes: 32 << 10,
            ..Options::DEFAULT
        };
        let owner = owner(settings.cluster, settings.token, &application);
        Self::within(&folder, &settings.dir, &owner, options, application)
    }

    #[cfg(any(test, all(feature = "simulation", debug_assertions)))]
    pub(crate) fn within(
        folder: &Arc<dyn crate::storage::folder::Folder>,
        dir: &Path,
        owner: &Owner,
        options: Options,
        application: Application,
    ) -> Result<Self, OpenError> {
        use crate::storage::disk::Disk;
        let (folder, schema) = (|| Arc::clone(folder), &application.state);
        let repair = Repair {
            folder: folder(),
            dir,
            owner,
            options,
            schema,
        };
        let (checked, repaired) = repair.around(|| {
            let store = || LogStore::with(|it| Disk::within(folder(), dir, owner, options, it));
            Self::check(dir, Snapshots::within(folder(), dir), store, schema)
        })?;
        Ok(Self::new(checked, application, repaired))
    }

    /// Reads a state that includes the committed Genesis, before the log has started. It may block on the disk.
    #[doc(hidden)]
    pub fn with_genesis<R>(&self, look: impl FnOnce(&State) -> R) -> Option<R> {
        if let Some(restored) = &self.restored {
            return restored.state.log.log_id.map(|_| look(&restored.state));
        }
        let end = log_index(self.store.committed()).min(GENESIS_INDEX_MAX);
        let mut state = self.application.state.empty();
        for entry in self.store.read_some(0..end).ok()? {
            let index = log_index(Some(entry.log_id));
            state.apply(index, &entry.payload).ok()?;
            if state.log.log_id.is_some() {
                return Some(look(&state));
            }
        }
        None
    }

    /// Restores the snapshot, applies the entries up to the saved commit index, and starts Raft as a follower.
    pub fn start(
        self,
        settings: Settings,
        fence: Arc<Fence>,
        transport: Arc<dyn Transport>,
    ) -> BoxFuture<'static, Result<Log, OpenError>> {
        let Application { state, batchers } = self.application;
        let (store, snapshots) = (self.store, self.snapshots);
        let storage = (store.clone(), Arc::clone(&snapshots), self.restored);
        Box::pin(async move {
            let started = Log::start(storage, state, batchers, settings, fence, transport).await;
            // Raft has read an older entry than the checks have. The next start must not get this far again.
            if let Some(reason) = store.damage().filter(|_| started.is_err()) {
                let requested = quarantine::request(snapshots.folder(), &reason);
                requested.map_err(|why| told(&snapshots.path(), why.into()))?;
            }
            let log = started?;
            if let Some(what) = self.repaired {
                log.set_repaired_damage(what);
            }
            Ok(log)
        })
    }

    /// `dir` is for messages.
    pub(crate) fn of(
        dir: &Path,
        snapshots: Snapshots,
        store: impl FnOnce() -> Result<LogStore, OpenError>,
        application: Application,
    ) -> Result<Self, OpenError> {
        let checked = Self::check(dir, snapshots, store, &application.state)?;
        Ok(Self::new(checked, application, None))
    }

    fn new(checked: Checked, application: Application, repaired: Option<String>) -> Self {
        let (store, snapshots, restored) = checked;
        Self {
            store,
            snapshots,
            restored,
            application,
            repaired,
        }
    }

    /// The snapshot is checked first, so that a damaged one leaves the directory untouched.
    fn check(
        dir: &Path,
        snapshots: Snapshots,
        store: impl FnOnce() -> Result<LogStore, OpenError>,
        schema: &State,
    ) -> Result<Checked, OpenError> {
        let damaged = |what: String| OpenError::Damaged {
            path: snapshots.path(),
            what,
        };
        let restored = match snapshots.load(|input, hash| schema.decode(input, hash)) {
            Err(SnapshotError::Io(why)) if !is_damage(&why) => {
                return Err(told(&snapshots.path(), why.into()));
            }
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
        Ok((store, Arc::new(snapshots), restored))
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
