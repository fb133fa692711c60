//! Opens a log directory that may be damaged, and chooses its repair. The node first [fetches](super::in_place) what it
//! can. If its manifest is lost or something is still missing, the files are set aside, and a new log gets what is
//! readable. That log may lack acknowledged entries, so it is marked until the node has caught up.

use super::entries::Entries;
use super::in_place::PendingRepair;
use super::{Checked, Content, Files};
use crate::format::level::FeatureLevel;
use crate::format::snapshot::SnapshotError;
use crate::machines::State;
use crate::raft::Repaired;
use crate::snapshot::{Snapshots, is_snapshot_file};
use crate::storage::disk::{Disk, FILE, GappedLog, Options, Owner, Remains, Salvage, is_log_file};
use crate::storage::folder::Folder;
use crate::storage::quarantine::{self, KeptSet};
use crate::storage::{LogStore, OpenError, io_errors, is_damage};
use crate::util::lock;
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
        if let Some(repair) = self.begin_in_place(&reason)? {
            return Ok(self.await_peers(repair));
        }
        if may_be_outdated {
            quarantine::withdraw_request(&*self.folder).map_err(|why| self.failed(why))?;
            match self.check() {
                Err(OpenError::Damaged { .. }) => {}
                opened => return Ok(Content::Checked(Box::new(opened?), None)),
            }
        }
        let (snapshots, stored) = self.load_snapshot()?;
        let (set, remains) = self.set_aside(&reason)?;
        let entries = Entries::SetAside(set, remains.into());
        let repair = self.pending(entries, (snapshots, stored), &reason)?;
        match repair.find_damage().map_err(|why| self.failed(why))? {
            Some(_) => Ok(self.await_peers(repair)),
            None => self.reopen(&repair, true),
        }
    }

    fn await_peers(self, repair: PendingRepair) -> Content {
        let reason = repair.damage();
        tracing::warn!(
            "the log is damaged: {reason}. The node fetches the damaged part from its peers before it votes"
        );
        Content::Damaged(Arc::new(repair), Box::new(self))
    }

    /// Opens the files once the node has fetched what it can.
    pub(super) fn reopen(
        &self,
        repair: &PendingRepair,
        is_intact: bool,
    ) -> Result<Content, OpenError> {
        let reason = repair.damage().to_owned();
        match &*repair.entries {
            Entries::InPlace(log) => log.close(),
            Entries::SetAside(set, remains) => return self.salvage(*set, &lock(remains), reason),
        }
        let checked = match is_intact.then(|| self.check()) {
            None | Some(Err(OpenError::Damaged { .. })) => {
                let (set, remains) = self.set_aside(&reason)?;
                return self.salvage(set, &remains, reason);
            }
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

    /// `None` if the manifest is unusable, or if no bytes from a peer would change anything.
    fn begin_in_place(&self, reason: &str) -> Result<Option<PendingRepair>, OpenError> {
        let failed = |why| self.failed(why);
        if quarantine::has_begun(&*self.folder).map_err(failed)? {
            return Ok(None);
        }
        let (snapshot, folder) = (self.load_snapshot()?, Arc::clone(&self.folder));
        let log = match GappedLog::open(folder, &self.dir, &self.owner, self.options) {
            Err(OpenError::Damaged { .. }) => return Ok(None),
            log => log?,
        };
        // A vote is stored before any snapshot, so this manifest has replaced a lost one.
        if log.vote.is_none() && snapshot.0.is_stored() {
            return Ok(None);
        }
        let repair = self.pending(Entries::InPlace(Box::new(log)), snapshot, reason)?;
        if repair.find_damage().map_err(failed)?.is_none() {
            return Ok(None);
        }
        quarantine::withdraw_request(&*self.folder).map_err(failed)?;
        Ok(Some(repair))
    }

    fn pending(
        &self,
        entries: Entries,
        (snapshots, stored): (Snapshots, StoredSnapshot),
        reason: &str,
    ) -> Result<PendingRepair, OpenError> {
        let may_need_one = entries.purged() > 0 || matches!(entries, Entries::SetAside(..));
        let marked = match stored {
            StoredSnapshot::Damaged(hashes) => snapshots.mark_damaged(hashes),
            StoredSnapshot::Absent if may_need_one => snapshots.mark_damaged(Vec::new()),
            StoredSnapshot::Absent | StoredSnapshot::Intact(_) => Ok(()),
        };
        marked.map_err(|why| self.failed(why))?;
        let (token, schema) = (self.owner.token, self.schema.empty());
        Ok(PendingRepair::new(
            token, schema, entries, snapshots, reason,
        ))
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

    /// Renames the manifest and the segments, or finishes that after a crash.
    fn set_aside(&self, reason: &str) -> Result<(KeptSet, Remains), OpenError> {
        let (folder, failed) = (io_errors::filtered(Arc::clone(&self.folder)), |why| {
            self.failed(why)
        });
        let set = quarantine::set_log_aside(&*self.folder, reason, is_log_file).map_err(failed)?;
        Ok((set, Remains::read(&*folder, &set.prefix()).map_err(failed)?))
    }

    /// Starts a new log with the entries that follow the snapshot.
    fn salvage(
        &self,
        set: KeptSet,
        remains: &Remains,
        reason: String,
    ) -> Result<Content, OpenError> {
        let (folder, failed) = (&*self.folder, |why| self.failed(why));
        let (snapshots, stored) = self.load_snapshot()?;
        let level = match stored {
            StoredSnapshot::Intact(level) => level,
            StoredSnapshot::Damaged(_) | StoredSnapshot::Absent => {
                quarantine::keep(folder, set, is_snapshot_file).map_err(failed)?;
                FeatureLevel::V1
            }
        };
        let salvage = Salvage {
            set,
            remains,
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
            "the log was damaged: {reason}. The node has set the files aside and kept the readable entries. It \
             fetches the rest from a leader"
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
