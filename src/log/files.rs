//! Opens a log's directory, checks that its snapshot and entries belong together, and starts the log on them.

mod entries;
mod in_place;
mod repair;
mod snapshot;

pub use in_place::{PendingRepair, RepairObstacle};

use crate::application::Application;
use crate::fencing::Fence;
use crate::format::snapshot::{Decoded, SnapshotError};
use crate::format::types::log_index;
use crate::machines::State;
use crate::raft::{Log, Repaired, Settings, Transport};
use crate::runtime;
use crate::snapshot::Snapshots;
use crate::storage::disk::{FILE, Options, Owner};
use crate::storage::folder::Directory;
use crate::storage::quarantine;
use crate::storage::{LogStore, OpenError, is_damage, told};
use futures_util::future::BoxFuture;
use repair::Opener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use synod_wire::{ClusterId, Token};

/// The snapshot and entries of one directory, open and verified.
pub struct Files {
    content: Content,
    application: Application,
}

enum Content {
    Checked(Box<Checked>, Option<Repaired>),
    /// Only [`Files::open_or_repair`] returns this.
    Damaged(Arc<PendingRepair>, Box<Opener>),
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

    /// As [`Self::open`], but it accepts a damaged log. Call [`Self::repair`] before [`Self::start`].
    pub async fn open_or_repair(
        dir: PathBuf,
        cluster: ClusterId,
        token: Token,
        application: Application,
    ) -> Result<Self, OpenError> {
        let opening = runtime::spawn_blocking(move || {
            let opener = Opener {
                folder: Arc::new(Directory(dir.clone())),
                dir,
                owner: owner(cluster, token, &application),
                options: Options::DEFAULT,
                schema: application.state.empty(),
                prepare: |it| {
                    crate::backup::activate(&it.dir, &it.owner)?;
                    std::fs::create_dir_all(&it.dir).map_err(|why| it.failed(why))
                },
            };
            opener.open().map(|content| Self {
                content,
                application,
            })
        });
        let opened = opening.await;
        opened.map_err(|why| OpenError::Engine(why.to_string()))?
    }

    /// As [`Self::open_or_repair`], on a simulated disk.
    #[cfg(all(feature = "simulation", debug_assertions))]
    pub fn simulated(
        folder: Arc<dyn crate::storage::folder::Folder>,
        settings: &Settings,
        application: Application,
    ) -> Result<Self, OpenError> {
        // Short runs must reach the end of a segment too.
        let options = Options {
            segment_bytes: 32 << 10,
            verified_bytes: 32 << 10,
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
        let opener = Opener {
            folder: Arc::clone(folder),
            dir: dir.to_owned(),
            owner: owner.clone(),
            options,
            schema: application.state.empty(),
            prepare: |_| Ok(()),
        };
        opener.open().map(|content| Self {
            content,
            application,
        })
    }

    /// `None` unless the log needs bytes from the other members before it can start.
    pub fn pending_repair(&self) -> Option<Arc<PendingRepair>> {
        match &self.content {
            Content::Checked(..) => None,
            Content::Damaged(repair, _) => Some(Arc::clone(repair)),
        }
    }

    /// Carries out the [`Self::pending_repair`]. If the log may lack entries afterwards, the directory has a
    /// [`crate::RESTORED_MARKER`].
    pub fn repair(mut self, transport: &dyn Transport) -> BoxFuture<'_, Result<Self, OpenError>> {
        Box::pin(async move {
            if let Content::Damaged(repair, opener) = self.content {
                let is_intact = repair
                    .run(transport)
                    .await
                    .map_err(|why| opener.failed(why))?;
                let reopened =
                    runtime::spawn_blocking(move || opener.reopen(&repair, is_intact)).await;
                self.content = reopened.map_err(|why| OpenError::Engine(why.to_string()))??;
            }
            Ok(self)
        })
    }

    /// The Raft term and the index of the last entry, or zeros if there is none. The term is also 0 while the log awaits
    /// a repair.
    pub fn end(&self) -> (u64, u64) {
        let last = match &self.content {
            Content::Checked(checked, _) => checked.0.last(),
            Content::Damaged(repair, _) => return (0, repair.entries.end_index()),
        };
        (last.map_or(0, |it| it.term), log_index(last))
    }

    /// Reads a state that includes the committed Genesis, before the log has started. It may block on the disk.
    pub fn with_genesis<R>(&self, look: impl FnOnce(&State) -> R) -> Option<R> {
        let Content::Checked(checked, _) = &self.content else {
            return None;
        };
        let (store, _, restored) = &**checked;
        if let Some(restored) = restored {
            return restored.state.log.log_id.map(|_| look(&restored.state));
        }
        let end = log_index(store.committed()).min(GENESIS_INDEX_MAX);
        let mut state = self.application.state.empty();
        for entry in store.read_some(0..end).ok()? {
            let index = log_index(Some(entry.log_id));
            state.apply(index, &entry.payload).ok()?;
            if state.log.log_id.is_some() {
                return Some(look(&state));
            }
        }
        None
    }

    /// Restores the snapshot, applies the entries up to the saved commit index, and starts Raft as a follower.
    /// It returns [`OpenError::Damaged`] if one of those entries is damaged.
    pub fn start(
        self,
        settings: Settings,
        fence: Arc<Fence>,
        transport: Arc<dyn Transport>,
    ) -> BoxFuture<'static, Result<Log, OpenError>> {
        let Application { state, batchers } = self.application;
        Box::pin(async move {
            let Content::Checked(checked, repaired) = self.content else {
                return Err(OpenError::Engine(
                    "the log has not been repaired".to_owned(),
                ));
            };
            let (store, snapshots, restored) = *checked;
            let storage = (store.clone(), Arc::clone(&snapshots), restored);
            let path = settings.dir.clone();
            let doubt =
                quarantine::doubt(snapshots.folder()).map_err(|why| told(&path, why.into()))?;
            let started = Log::start(storage, state, batchers, settings, fence, transport).await;
            // Raft has read an older entry than the checks have. The next start must not get this far again.
            if let Some(what) = store.damage().filter(|_| started.is_err()) {
                let requested = quarantine::request(snapshots.folder(), &what);
                requested.map_err(|why| told(&snapshots.path(), why.into()))?;
                return Err(OpenError::Damaged { path, what });
            }
            let log = started?;
            if let Some(doubt) = doubt {
                log.set_doubt(doubt);
            }
            if let Some(repaired) = repaired {
                log.set_repaired(repaired);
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
        let content = Content::Checked(Box::new(checked), None);
        Ok(Self {
            content,
            application,
        })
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
        snapshots.remove_copy();
        snapshots.remove_superseded();
        snapshots.ensure_checksums();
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
