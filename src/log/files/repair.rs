//! Opens a log directory that may be damaged, and chooses its repair. That is [in place](super::in_place) if the node
//! still has the hashes of what it needs. Otherwise the files are set aside, and a new log gets what is readable. That
//! log may lack acknowledged entries, so the node counts as one that lost its disk until it has caught up.

use super::in_place::PendingRepair;
use super::{Checked, Content, Files};
use crate::format::level::FeatureLevel;
use crate::format::snapshot::SnapshotError;
use crate::format::types::log_index;
use crate::machines::State;
use crate::raft::Repaired;
use crate::snapshot::{Snapshots, is_snapshot_file};
use crate::storage::disk::{Disk, FILE, GappedLog, Options, Owner, Salvage, is_log_file};
use crate::storage::folder::Folder;
use crate::storage::quarantine;
use crate::storage::{LogStore, OpenError, is_damage};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use synod_wire::Hash;

pub(super) struct Opener {
    pub folder: Arc<dyn Folder>,
    /// For messages, and for `prepare`.
    pub dir: PathBuf,
    pub owner: Owner,
    pub options: Options,
    pub schema: State,
    /// Runs before each attempt to open the files.
    pub prepare: fn(&Self) -> Result<(), OpenError>,
}

enum StoredSnapshot {
    Intact(FeatureLevel),
    /// The hashes that it may have had.
    Damaged(Vec<Hash>),
    Absent,
}

impl Opener {
    pub(super) fn open(self) -> Result<Content, OpenError> {
        let pending = match quarantine::pending(&*self.folder) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => None,
            pending => pending.map_err(|why| self.failed(why))?,
        };
        // redb hides the loss of its newest transaction, so a request about the manifest always holds.
        let may_be_outdated = pending.as_ref().is_some_and(|it| !it.contains(FILE))
            && !quarantine::has_begun(&*self.folder).map_err(|why| self.failed(why))?;
        let reason = match pending {
            Some(reason) if reason.contains(FILE) => {
                // A repair in place may follow, but the vote may be lost.
                quarantine::mark_as_lost(&*self.folder).map_err(|why| self.failed(why))?;
                reason
            }
            Some(reason) => reason,
            None => match self.check() {
                Err(OpenError::Damaged { path, what }) => format!("{}: {what}", path.display()),
                opened => return Ok(Content::Checked(Box::new(opened?), None)),
            },
        };
        match self.begin_in_place(&reason)? {
            Some(repair) => {
                tracing::warn!(
                    "the log is damaged: {reason}. The node fetches the damaged part from its peers before it votes"
                );
                Ok(Content::Damaged(Arc::new(repair), Box::new(self)))
            }
            None if may_be_outdated => {
                quarantine::withdraw_request(&*self.folder).map_err(|why| self.failed(why))?;
                match self.check() {
                    Err(OpenError::Damaged { .. }) => self.set_aside(reason),
                    opened => Ok(Content::Checked(Box::new(opened?), None)),
                }
            }
            None => self.set_aside(reason),
        }
    }

    /// Opens the files after a repair in place has ended.
    pub(super) fn reopen(
        &self,
        repair: &PendingRepair,
        is_intact: bool,
    ) -> Result<Content, OpenError> {
        repair.log.close();
        let reason = repair.damage().to_owned();
        let checked = match is_intact.then(|| self.check()) {
            None | Some(Err(OpenError::Damaged { .. })) => return self.set_aside(reason),
            Some(checked) => Box::new(checked?),
        };
        tracing::info!("the log's files are intact again");
        let repaired = match quarantine::is_lost(&*self.folder).map_err(|why| self.failed(why))? {
            true => Repaired::AsLostDisk(reason),
            false => Repaired::InPlace(reason),
        };
        Ok(Content::Checked(checked, Some(repaired)))
    }

    fn check(&self) -> Result<Checked, OpenError> {
        (self.prepare)(self)?;
        let (folder, dir) = (|| Arc::clone(&self.folder), &self.dir);
        let store =
            || LogStore::with(|it| Disk::within(folder(), dir, &self.owner, self.options, it));
        Files::check(dir, Snapshots::within(folder(), dir), store, &self.schema)
    }

    /// `None` if no bytes from a peer could make the files whole.
    fn begin_in_place(&self, reason: &str) -> Result<Option<PendingRepair>, OpenError> {
        let failed = |why| self.failed(why);
        if quarantine::has_begun(&*self.folder).map_err(failed)? {
            return Ok(None);
        }
        let (snapshots, hashes) = match self.load_snapshot()? {
            (_, StoredSnapshot::Damaged(hashes)) if hashes.is_empty() => return Ok(None),
            (snapshots, StoredSnapshot::Damaged(hashes)) => (snapshots, hashes),
            (snapshots, StoredSnapshot::Intact(_) | StoredSnapshot::Absent) => {
                (snapshots, Vec::new())
            }
        };
        let log = match GappedLog::open(
            Arc::clone(&self.folder),
            &self.dir,
            &self.owner,
            self.options,
        ) {
            Err(OpenError::Damaged { .. }) => return Ok(None),
            log => log?,
        };
        let lacks_snapshot = log.segments().first > log_index(snapshots.last().map(|(id, _)| id));
        if hashes.is_empty() && (lacks_snapshot || log.find_damage().map_err(failed)?.is_empty()) {
            return Ok(None);
        }
        quarantine::withdraw_request(&*self.folder).map_err(failed)?;
        Ok(Some(PendingRepair::new(
            self.owner.token,
            self.schema.empty(),
            log,
            snapshots,
            hashes,
            reason,
        )))
    }

    fn load_snapshot(&self) -> Result<(Snapshots, StoredSnapshot), OpenError> {
        let (snapshots, mut hashes) = (
            Snapshots::within(Arc::clone(&self.folder), &self.dir),
            Vec::new(),
        );
        let loaded = snapshots.load(|input, hash| {
            hashes.push(hash);
            self.schema.decode(input, hash)
        });
        let refused = |what| OpenError::Damaged {
            path: snapshots.path(),
            what,
        };
        let stored = match loaded.map(|it| it.map(|it| it.state.log)) {
            Ok(Some(log)) if log.cluster.is_some_and(|id| id != self.owner.cluster) => {
                return Err(refused(
                    "the snapshot belongs to another cluster".to_owned(),
                ));
            }
            Ok(log) => log.map_or(StoredSnapshot::Absent, |it| {
                StoredSnapshot::Intact(it.level)
            }),
            Err(SnapshotError::Checksum { expected, found }) => {
                StoredSnapshot::Damaged(vec![expected, found])
            }
            Err(SnapshotError::Io(why)) if is_damage(&why) => StoredSnapshot::Damaged(hashes),
            // The file is intact, so another program or a later attempt can read it.
            Err(why) => return Err(refused(why.to_string())),
        };
        Ok((snapshots, stored))
    }

    fn set_aside(&self, reason: String) -> Result<Content, OpenError> {
        let (folder, failed) = (&*self.folder, |why| self.failed(why));
        let (snapshots, stored) = self.load_snapshot()?;
        let set = quarantine::set_log_aside(folder, &reason, is_log_file).map_err(failed)?;
        let level = match stored {
            StoredSnapshot::Intact(level) => level,
            StoredSnapshot::Damaged(_) | StoredSnapshot::Absent => {
                quarantine::keep(folder, set, is_snapshot_file).map_err(failed)?;
                FeatureLevel::V1
            }
        };
        let salvage = Salvage {
            prefix: set.prefix(),
            base: snapshots.last(),
            level,
        };
        let entries = salvage.run(
            Arc::clone(&self.folder),
            &self.dir,
            &self.owner,
            self.options,
        )?;
        set.finish(folder).map_err(failed)?;
        tracing::warn!(
            entries,
            "the log was damaged: {reason}. The node has set the files aside and kept the readable entries. It votes \
             again once it has fetched the rest from a leader"
        );
        Ok(Content::Checked(
            Box::new(self.check()?),
            Some(Repaired::AsLostDisk(reason)),
        ))
    }

    pub(super) fn failed(&self, why: io::Error) -> OpenError {
        let (path, why) = (self.dir.clone(), why.to_string());
        OpenError::Disk { path, why }
    }
}
