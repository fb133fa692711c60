//! Repairs a log directory at the start. The damaged files are set aside, and a new log gets what is still readable.
//! That log may lack acknowledged entries, so the node counts as one that lost its disk until it has caught up.

use crate::format::level::FeatureLevel;
use crate::format::snapshot::SnapshotError;
use crate::machines::State;
use crate::quarantine;
use crate::snapshot::Snapshots;
use crate::storage::disk::{Options, Owner, Salvage};
use crate::storage::folder::Folder;
use crate::storage::{OpenError, is_damage};
use std::io;
use std::path::Path;
use std::sync::Arc;

pub(super) struct Repair<'a> {
    pub folder: Arc<dyn Folder>,
    /// For messages.
    pub dir: &'a Path,
    pub owner: &'a Owner,
    pub options: Options,
    pub schema: &'a State,
}

impl Repair<'_> {
    /// Runs `open`, and repairs the directory if that finds damage or a repair is pending. Also returns the damage.
    pub(super) fn around<T>(
        &self,
        open: impl Fn() -> Result<T, OpenError>,
    ) -> Result<(T, Option<String>), OpenError> {
        let pending = match quarantine::pending(&*self.folder) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => None,
            pending => pending.map_err(|why| self.failed(why))?,
        };
        let reason = match pending {
            Some(reason) => reason,
            None => match open() {
                Err(OpenError::Damaged { path, what }) => format!("{}: {what}", path.display()),
                opened => return Ok((opened?, None)),
            },
        };
        let entries = self.repair(&reason)?;
        tracing::warn!(
            entries,
            "the log was damaged: {reason}. The node has set the files aside and kept the readable entries. It votes \
             again once it has fetched the rest from a leader"
        );
        Ok((open()?, Some(reason)))
    }

    /// Returns the length of the new log.
    fn repair(&self, reason: &str) -> Result<u64, OpenError> {
        let (folder, snapshots) = (
            &*self.folder,
            Snapshots::within(Arc::clone(&self.folder), self.dir),
        );
        let refused = |path, what| OpenError::Damaged { path, what };
        let level = match snapshots.load(|input, hash| self.schema.decode(input, hash)) {
            Ok(Some(it))
                if it
                    .state
                    .log
                    .cluster
                    .is_some_and(|id| id != self.owner.cluster) =>
            {
                let what = "the snapshot belongs to another cluster".to_owned();
                return Err(refused(snapshots.path(), what));
            }
            Ok(loaded) => loaded.map(|it| it.state.log.level),
            Err(SnapshotError::Checksum { .. }) => None,
            Err(SnapshotError::Io(why)) if is_damage(&why) => None,
            // The file is intact, so another program or a later attempt can read it.
            Err(why) => return Err(refused(snapshots.path(), why.to_string())),
        };
        let set = quarantine::set_log_aside(folder, reason).map_err(|why| self.failed(why))?;
        let set = set.ok_or_else(|| {
            let what = format!(
                "{reason}, and the files of {} earlier repairs are still kept",
                quarantine::SETS_MAX
            );
            refused(self.dir.to_owned(), what)
        })?;
        if level.is_none() {
            quarantine::set_snapshot_aside(folder, set).map_err(|why| self.failed(why))?;
        }
        let salvage = Salvage {
            prefix: set.prefix(),
            base: snapshots.last(),
            level: level.unwrap_or(FeatureLevel::V1),
        };
        let entries = salvage.run(Arc::clone(&self.folder), self.dir, self.owner, self.options)?;
        set.finish(folder).map_err(|why| self.failed(why))?;
        Ok(entries)
    }

    fn failed(&self, why: io::Error) -> OpenError {
        let (path, why) = (self.dir.to_owned(), why.to_string());
        OpenError::Disk { path, why }
    }
}
