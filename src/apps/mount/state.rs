//! A volume with what the kernel holds of it. Each call takes effect at once, and notes the commit that its reply needs.

mod contents;
mod modes;
mod names;

pub(super) use contents::{Handle, Write};
pub use modes::FolderModes;

use super::caller::Process;
use super::convert::{self, now};
use crate::commit_on::{CommitOn, GateRules};
use crate::postgres::Reserves;
use bytes::Bytes;
use fuser::{Errno, FileAttr, INodeNo, Notifier};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use synod_volume::files::{self, Operation, SET_GROUP_ID, SET_USER_ID, Update};
use synod_volume::{Bucket, Change, Ino, Inode, Kind, Op, Refusal, Time, Volume, WRITE_BYTES_MAX};

const FULL: &str = "the volume is full, so writes fail with ENOSPC. Delete files, or have the application's quota raised";

/// Only SQLite's small journals may use the last free bytes. Without one, it can neither open a database nor delete rows.
pub(super) const SPARE_BYTES: u64 = 128 << 10;

pub(super) enum Failure {
    Errno(Errno),
    /// The call has changed nothing, and must be repeated when the volume has room.
    Wait,
}

impl From<files::Errno> for Failure {
    fn from(why: files::Errno) -> Self {
        Self::Errno(convert::errno(why))
    }
}

pub(super) type Outcome<T> = Result<T, Failure>;
pub(super) type Listing = Arc<[(Bytes, Ino, Kind)]>;

/// What the reply to the current call waits for.
#[derive(Clone, Copy, Default)]
pub(super) struct Need {
    pub op: Op,
    /// The call has asked for the commit, and does not just read its result.
    pub is_writer: bool,
    pub waiter: Waiter,
}

/// What has to wait for a commit if there is an output gate. A later variant is stricter.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Waiter {
    #[default]
    Output,
    /// The gate's rules decide.
    Sync,
    Call,
}

/// An inode that the kernel knows.
struct Node {
    lookups: u64,
    /// Where it was last seen.
    parent: Ino,
    name: Bytes,
    /// The kernel has read some of it into the page cache.
    is_cached: bool,
    /// The kernel may find its name without asking.
    is_name_cached: bool,
}

/// An inode's last operations.
#[derive(Clone, Copy, Default)]
struct Uncommitted {
    last: Op,
    /// Its caller waits for the commit, so nobody may see its effect earlier.
    awaited: Op,
}

/// A truncation at open. The program sees it, but it is not submitted yet, because any commit would make it durable.
#[derive(Clone, Copy)]
struct Truncation {
    handle: Handle,
    opener: Process,
    modified: Time,
    changed: Time,
}

/// The inodes that an operation has changed.
struct Submitted(Vec<Ino>);

pub(super) struct State {
    pub volume: Volume,
    pub need: Need,
    /// Earlier operations wait for room, and go first.
    pub must_queue: bool,
    pub is_stopped: bool,
    pub notifier: Option<Notifier>,
    pub folder_modes: Option<FolderModes>,
    pub gate: Option<GateRules>,
    pub reserves: Reserves,
    bucket: Arc<dyn Bucket>,
    commit_on: CommitOn,
    nodes: BTreeMap<Ino, Node>,
    /// Empty in fsync mode.
    uncommitted: BTreeMap<Ino, Uncommitted>,
    truncations: BTreeMap<Ino, Truncation>,
    /// Each open directory keeps its entries, so that changes do not shift them under a reader.
    listings: BTreeMap<u64, Listing>,
    opened: u64,
    warn: fn(&str),
    warned: BTreeSet<&'static str>,
}

impl State {
    pub(super) fn new(
        volume: Volume,
        bucket: Arc<dyn Bucket>,
        commit_on: CommitOn,
        warn: fn(&str),
    ) -> Self {
        Self {
            volume,
            need: Need::default(),
            must_queue: false,
            is_stopped: false,
            notifier: None,
            folder_modes: None,
            gate: None,
            reserves: Reserves::default(),
            bucket,
            commit_on,
            nodes: BTreeMap::new(),
            uncommitted: BTreeMap::new(),
            truncations: BTreeMap::new(),
            listings: BTreeMap::new(),
            opened: 0,
            warn,
            warned: BTreeSet::new(),
        }
    }

    /// Warns once for each `topic`.
    pub(super) fn warn_once(&mut self, topic: &'static str, message: &str) {
        if self.warned.insert(topic) {
            (self.warn)(message);
        }
    }

    #[cfg(test)]
    pub(super) fn has_warned_of_full_volume(&self) -> bool {
        self.warned.contains(FULL)
    }

    pub(super) fn forget_committed(&mut self) {
        let committed = self.volume.committed();
        self.uncommitted.retain(|_, it| it.last > committed);
    }

    /// The reply tells something about this inode.
    pub(super) fn observe(&mut self, ino: Ino) {
        let awaited = self.uncommitted.get(&ino).map(|it| it.awaited);
        if let Some(op) = awaited.filter(|it| *it > self.volume.committed()) {
            self.need.op = self.need.op.max(op);
            if self.mode(ino) == CommitOn::Write {
                self.need.waiter = Waiter::Call;
            }
        }
    }

    /// Whether processes outside an output gate share the kernel's caches with those behind it.
    fn has_outsiders(&self) -> bool {
        self.gate.is_some_and(|it| !it.is_private)
    }

    /// Whether the kernel may cache the reply to the current call. It must ask again about an uncommitted change, so
    /// that a process outside the gate waits for it.
    pub(super) fn may_cache_reply(&self) -> bool {
        !self.has_outsiders() || self.need.op <= self.volume.committed()
    }

    pub(super) fn stat(&mut self, ino: Ino) -> Outcome<FileAttr> {
        self.observe(ino);
        Ok(convert::stat(ino, &self.inode(ino)?))
    }

    /// As the program sees it.
    fn inode(&self, ino: Ino) -> Outcome<Inode> {
        let mut inode = self
            .volume
            .tree()
            .inode(ino)
            .ok_or(files::Errno::NotFound)?;
        if let Some(truncation) = self.truncations.get(&ino) {
            (inode.size, inode.allocated_bytes) = (0, 0);
            inode.modified = truncation.modified;
            inode.changed = inode.changed.max(truncation.changed);
        }
        Ok(inode)
    }

    /// Runs an operation, whose reply waits for its commit in write mode.
    pub(super) fn change<T>(
        &mut self,
        truncated: &[Ino],
        work: impl FnOnce(&mut Operation) -> Result<T, files::Errno>,
    ) -> Outcome<T> {
        let (value, submitted) = self.change_later(truncated, SPARE_BYTES, work)?;
        self.await_commit(submitted);
        Ok(value)
    }

    /// Runs an operation, which begins with the held truncations of the files in `truncated`.
    fn change_later<T>(
        &mut self,
        truncated: &[Ino],
        spare_bytes: u64,
        work: impl FnOnce(&mut Operation) -> Result<T, files::Errno>,
    ) -> Outcome<(T, Submitted)> {
        let mut operation = Operation::new(self.volume.tree(), now());
        for ino in truncated {
            if let Some(truncation) = self.truncations.get(ino) {
                let update = Update {
                    size: Some(0),
                    modified: Some(truncation.modified),
                    ..Update::default()
                };
                operation.update(*ino, update)?;
            }
        }
        let value = work(&mut operation)?;
        let changes = operation.finish();
        let submitted = self.submit(changes, spare_bytes)?;
        for ino in truncated {
            self.truncations.remove(ino);
        }
        Ok((value, submitted))
    }

    fn submit(&mut self, changes: Vec<Change>, spare_bytes: u64) -> Outcome<Submitted> {
        if changes.is_empty() {
            return Ok(Submitted(Vec::new()));
        }
        if self.must_queue {
            return Err(Failure::Wait);
        }
        let mut inodes = Vec::new();
        for change in &changes {
            if let Change::Inode(ino, Some(inode)) = change {
                self.expire_set_id(*ino, inode.mode);
                inodes.push(*ino);
            }
        }
        let is_allocation = changes.iter().any(|it| matches!(it, Change::Allocate(..)));
        match self.volume.submit_leaving(changes, spare_bytes) {
            Ok(op) if self.commit_on != CommitOn::Fsync => {
                for ino in &inodes {
                    self.uncommitted.entry(*ino).or_default().last = op;
                }
            }
            Ok(_) => {}
            Err(Refusal::Wait) => return Err(Failure::Wait),
            Err(Refusal::Full) => {
                // A refused `fallocate` may only have asked for too much.
                let left_bytes = self.volume.usage().allocatable_bytes(spare_bytes);
                if !is_allocation || left_bytes < WRITE_BYTES_MAX.into() {
                    self.warn_once(FULL, FULL);
                }
                return Err(Failure::Errno(Errno::ENOSPC));
            }
        }
        Ok(Submitted(inodes))
    }

    /// The kernel does not expect a write to change the mode that it has cached.
    fn expire_set_id(&self, ino: Ino, mode: u16) {
        let old = self.volume.tree().inode(ino).map_or(0, |it| it.mode);
        if old & !mode & (SET_USER_ID | SET_GROUP_ID) != 0
            && let Some(notifier) = &self.notifier
        {
            // A negative offset spares the pages, so this cannot block. It fails only after an unmount.
            let _ = notifier.inval_inode(INodeNo(ino.0), -1, 0);
        }
    }

    fn await_commit(&mut self, Submitted(inodes): Submitted) {
        let waiter = match self.mode_of_all(&inodes) {
            _ if inodes.is_empty() => return,
            CommitOn::Fsync => return,
            CommitOn::Output => Waiter::Output,
            CommitOn::Write => Waiter::Call,
        };
        self.commit_all(waiter);
        for ino in inodes {
            self.uncommitted.entry(ino).or_default().awaited = self.need.op;
        }
    }

    /// The reply, or the output after it, waits for every operation so far.
    fn commit_all(&mut self, waiter: Waiter) {
        self.need = Need {
            op: self.volume.last(),
            is_writer: true,
            waiter: waiter.max(self.need.waiter),
        };
    }
}
