//! What waits for the cluster in a whole application: its calls, its syncs or its output.

use crate::application::{Application, GuestPath, Volume};
use crate::paths;
use crate::settings::{CommitMode, Storage};
use anyhow::{Result, bail};

/// What waits for a change in one protected volume, unless the change is a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waits {
    Call,
    Output,
    Nothing,
}

impl Application {
    /// Returns `None` for a local volume.
    pub fn waits_for(&self, volume: &Volume, mode: CommitMode) -> Option<Waits> {
        let is_listed = self.settings.volumes.contains_key(&volume.name);
        Some(match (volume.storage, mode) {
            (Storage::Local, _) => return None,
            (Storage::Write, CommitMode::Write) => Waits::Call,
            (Storage::Write, CommitMode::Fsync) if is_listed => Waits::Call,
            (Storage::Fsync, CommitMode::Write) => Waits::Nothing,
            (Storage::Fsync, _) if self.is_synced_database(&volume.name) => Waits::Nothing,
            (Storage::Write | Storage::Fsync, CommitMode::Fsync | CommitMode::Reply) => {
                Waits::Output
            }
        })
    }

    /// Whether only a database that syncs all its data writes to this volume, and only its syncs count.
    pub fn is_synced_database(&self, volume: &str) -> bool {
        let mut databases = self.databases.iter();
        databases.any(|it| it.volume == volume && it.can_commit_on_fsync)
            && self.volumes_with(Storage::Fsync).any(|it| it == volume)
    }

    /// Names something to which the services can write, and which guard's output gate does not cover.
    pub fn way_around_gate(&self) -> Option<String> {
        // A socket takes requests even if it is mounted read-only. Guard looks for sockets of other names at its start.
        let is_open = |it: &&GuestPath| !it.is_read_only || paths::is_socket(&it.path);
        let local = self.volumes_with(Storage::Local).next();
        let local = local.map(|name| format!("the local volume {name}"));
        local.or_else(|| Some(self.guest_paths.iter().find(is_open)?.path.clone()))
    }

    /// Fails if this mode needs an output gate that the services could bypass.
    pub fn require_mode(&self, mode: CommitMode) -> Result<()> {
        match self.way_around_gate() {
            Some(place) if mode != CommitMode::Write => bail!(
                "with `commit-on: {}`, guard cannot hold what a service writes to {place}. Remove that mount, or write \
                 `commit-on: write` in x-synod",
                mode.name()
            ),
            _ => Ok(()),
        }
    }
}
