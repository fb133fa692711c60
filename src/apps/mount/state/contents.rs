//! The calls on open files, and when each of them is committed.

use super::{Outcome, SPARE_BYTES, State, Submitted, Truncation, Waiter};
use crate::caller::Process;
use crate::commit_on::CommitOn;
use crate::convert::now;
use crate::sqlite;
use bytes::Bytes;
use fuser::{FileAttr, FopenFlags, Notifier, Whence};
use rustix::fs::OFlags;
use synod_volume::files::{self, Allocation, New, Update};
use synod_volume::{Ino, Inode, Read};

const MAPPED: &str = "the program writes to a file through a shared mapping. Such writes are durable only after msync or fsync";

/// An open file: a serial number in the upper half, and the flags of the open in the lower.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Handle(pub u64);

/// PostgreSQL's files are at most this many folders below its data directory.
const DEPTH_MAX: usize = 4;

impl Handle {
    fn flags(self) -> OFlags {
        OFlags::from_bits_retain(self.0 as u32)
    }

    /// SQLite opens its files for reading and writing. A program that copies them does not, and relies on every byte.
    fn may_be_sqlite(self) -> bool {
        self.flags().contains(OFlags::RDWR) && !self.flags().contains(OFlags::TRUNC)
    }
}

pub(crate) struct Write {
    pub ino: Ino,
    pub handle: Handle,
    pub offset: u64,
    pub data: Bytes,
    pub flags: OFlags,
    /// The kernel writes back the pages of a shared mapping.
    pub is_mapped: bool,
    pub unprivileged: Option<Process>,
}

pub(crate) type Opened = (Handle, FopenFlags);

impl State {
    pub(crate) fn open(
        &mut self,
        ino: Ino,
        flags: i32,
        opener: Process,
        drops_set_id: bool,
    ) -> Outcome<Opened> {
        let handle = self.new_handle(flags);
        if handle.flags().contains(OFlags::TRUNC) {
            self.change(&[], |it| {
                it.drop_capabilities(ino)?;
                match drops_set_id {
                    true => it.drop_set_id(ino, &opener),
                    false => Ok(()),
                }
            })?;
            let (modified, changed) = (now(), now());
            self.truncations.insert(
                ino,
                Truncation {
                    handle,
                    opener,
                    modified,
                    changed,
                },
            );
        }
        Ok((handle, self.caching(ino, handle)))
    }

    /// Without a name, it creates a temporary file.
    pub(crate) fn create(
        &mut self,
        parent: Ino,
        name: Option<&Bytes>,
        new: New,
        flags: i32,
    ) -> Outcome<(FileAttr, Opened)> {
        if let Some(name) = name {
            self.reserves.note(self.volume.tree(), parent, name);
        }
        let spare_bytes = self.spare_bytes(name.map(|it| (parent, &it[..])), 0);
        let (ino, submitted) = self.change_later(&[], spare_bytes, |it| match name {
            Some(name) => it.create(parent, name, new),
            None => it.create_unnamed(parent, new),
        })?;
        let handle = self.new_handle(flags);
        let is_sqlite = |name: &Bytes| {
            sqlite::is_shared_memory(self, parent, name) || sqlite::is_journal(self, parent, name)
        };
        if !(handle.may_be_sqlite() && name.is_some_and(is_sqlite)) {
            self.await_if_named(ino, submitted);
        }
        let found = self.remember(ino, parent, name.unwrap_or(&Bytes::new()))?;
        Ok((found, (handle, self.caching(ino, handle))))
    }

    /// What must stay free when a file of this name grows to this size.
    fn spare_bytes(&self, name: Option<(Ino, &[u8])>, size: u64) -> u64 {
        match name {
            Some((parent, name)) if sqlite::is_small_companion(self, parent, name, size) => 0,
            _ if self.may_use_reserves(name, size) => SPARE_BYTES,
            _ => SPARE_BYTES + self.reserves.bytes(),
        }
    }

    fn may_use_reserves(&self, name: Option<(Ino, &[u8])>, size: u64) -> bool {
        // The answer costs a read of PostgreSQL's control file, and matters only if the volume is nearly full.
        let reserved = self.reserves.bytes();
        if reserved == 0 || self.volume.usage().free_bytes > 2 * reserved {
            return false;
        }
        name.is_some_and(|(parent, name)| {
            let folders =
                std::iter::successors(Some(parent), |it| Some(self.nodes.get(it)?.parent));
            self.reserves
                .are_open_to(self, folders.take(DEPTH_MAX), name, size)
        })
    }

    fn new_handle(&mut self, flags: i32) -> Handle {
        self.opened += 1;
        Handle((self.opened << 32) | u64::from(flags.cast_unsigned()))
    }

    /// Except in fsync mode, writes bypass the page cache. It would show a write before the mount has seen it, and split
    /// unaligned writes. Behind a private gate, a file that is open only for reading uses the cache.
    fn caching(&self, ino: Ino, handle: Handle) -> FopenFlags {
        let has = |flags| handle.flags().intersects(flags);
        let mode = self.mode(ino);
        let is_cached = match mode {
            CommitOn::Fsync => true,
            _ if handle.may_be_sqlite() => self.is_sqlite_index(ino),
            CommitOn::Output => {
                !self.has_outsiders() && !has(OFlags::WRONLY | OFlags::RDWR | OFlags::TRUNC)
            }
            CommitOn::Write => false,
        };
        // Only a mapping, SQLite and a truncation leave something for the close to commit.
        let needs_flush = has(OFlags::RDWR) || self.truncator(ino, handle).is_some();
        let mut flags = FopenFlags::FOPEN_KEEP_CACHE;
        flags.set(FopenFlags::FOPEN_DIRECT_IO, !is_cached);
        flags.set(
            FopenFlags::FOPEN_NOFLUSH,
            mode == CommitOn::Fsync || !needs_flush,
        );
        flags
    }

    fn is_sqlite_index(&self, ino: Ino) -> bool {
        self.name(ino)
            .is_some_and(|(parent, name)| sqlite::is_shared_memory(self, parent, name))
    }

    /// A file without a name does not survive a crash anyway.
    fn await_if_named(&mut self, ino: Ino, submitted: Submitted) {
        if self.inode(ino).is_ok_and(|it| it.links > 0) {
            self.await_commit(submitted);
        }
    }

    pub(crate) fn read(&mut self, ino: Ino, offset: u64, len: u32, is_for_cache: bool) -> Read {
        self.observe(ino);
        if let Some(node) = self.nodes.get_mut(&ino) {
            node.is_cached |= is_for_cache;
        }
        let len = if self.truncations.contains_key(&ino) {
            0
        } else {
            len
        };
        self.volume.read(ino, offset, len.into())
    }

    /// Returns a notifier if the write has bypassed the page cache, which may hold the old bytes.
    pub(crate) fn write(&mut self, write: &Write) -> Outcome<Option<Notifier>> {
        let (ino, offset, mut data) = (write.ino, write.offset, write.data.clone());
        if write.is_mapped {
            // The pages may have been under way during a truncation.
            data.truncate(self.inode(ino)?.size.saturating_sub(offset) as usize);
        }
        if data.is_empty() {
            return Ok(None);
        }
        let name = self.nodes.get(&ino).map(|it| (it.parent, &it.name[..]));
        let spare_bytes = self.spare_bytes(name, offset + data.len() as u64);
        let ((), submitted) = self.change_later(&[ino], spare_bytes, |it| {
            it.write(ino, offset, data)?;
            write
                .unprivileged
                .map_or(Ok(()), |caller| it.drop_set_id(ino, &caller))
        })?;
        let is_synced = write.flags.intersects(OFlags::SYNC | OFlags::DSYNC);
        if self.mode(ino) == CommitOn::Fsync {
            // The folder may change to write mode while the kernel still has these pages.
            self.nodes.entry(ino).and_modify(|it| it.is_cached = true);
            // The kernel follows a synchronous write through the page cache with an fsync.
            if is_synced && write.flags.contains(OFlags::DIRECT) {
                self.commit_all(Waiter::Sync);
            }
            return Ok(None);
        }
        if write.is_mapped {
            if !self.is_sqlite_index(ino) && self.inode(ino)?.links > 0 {
                self.warn_once(MAPPED, MAPPED);
            }
            return Ok(None);
        }
        if is_synced {
            self.await_commit(submitted);
            self.commit_all(Waiter::Sync);
        } else if !self.is_unfinished_sqlite(write) {
            self.await_if_named(ino, submitted);
        }
        let is_direct = self
            .caching(ino, write.handle)
            .contains(FopenFlags::FOPEN_DIRECT_IO);
        let is_stale = is_direct && self.nodes.get(&ino).is_some_and(|it| it.is_cached);
        Ok(self.notifier.clone().filter(|_| is_stale))
    }

    fn is_unfinished_sqlite(&self, write: &Write) -> bool {
        let name = self
            .name(write.ino)
            .filter(|_| write.handle.may_be_sqlite());
        name.is_some_and(|(parent, name)| {
            sqlite::is_shared_memory(self, parent, name)
                || sqlite::is_unfinished_write(
                    self,
                    parent,
                    name,
                    write.offset,
                    write.data.len() as u64,
                )
        })
    }

    pub(crate) fn update(
        &mut self,
        ino: Ino,
        update: Update,
        unprivileged: Option<Process>,
    ) -> Outcome<FileAttr> {
        let before = self.inode(ino)?;
        let truncated = update.size.map(|_| ino);
        let ((), submitted) = self.change_later(truncated.as_slice(), SPARE_BYTES, |it| {
            unprivileged.map_or(Ok(()), |caller| it.drop_set_id(ino, &caller))?;
            it.update(ino, update)
        })?;
        if let Some(truncation) = self.truncations.get_mut(&ino) {
            truncation.modified = update.modified.unwrap_or(truncation.modified);
        }
        // SQLite gives each new journal the owner that it already has.
        let changed = before.changed;
        if before
            != (Inode {
                changed,
                ..self.inode(ino)?
            })
        {
            self.await_if_named(ino, submitted);
        }
        self.stat(ino)
    }

    pub(crate) fn allocate(
        &mut self,
        ino: Ino,
        (offset, len): (u64, u64),
        how: Allocation,
        caller: Process,
    ) -> Outcome<()> {
        let spare_bytes = self.spare_bytes(self.name(ino), offset.saturating_add(len));
        let ((), submitted) = self.change_later(&[ino], spare_bytes, |it| {
            if !caller.is_root() {
                it.drop_set_id(ino, &caller)?;
            }
            it.allocate(ino, offset, len, how)
        })?;
        self.await_if_named(ino, submitted);
        Ok(())
    }

    pub(crate) fn seek(&mut self, ino: Ino, offset: u64, whence: Whence) -> Outcome<u64> {
        self.observe(ino);
        let size = self.inode(ino)?.size;
        let offset = Some(offset).filter(|it| *it < size);
        let (tree, offset) = (self.volume.tree(), offset.ok_or(files::Errno::PastEnd)?);
        Ok(match whence {
            Whence::Data => files::seek_data(tree, ino, offset),
            Whence::Hole => files::seek_hole(tree, ino, offset),
        }?)
    }

    pub(crate) fn sync(&mut self, ino: Ino) -> Outcome<()> {
        self.change(&[ino], |_| Ok(()))?;
        match self.mode(ino) {
            CommitOn::Fsync | CommitOn::Output => self.commit_all(Waiter::Sync),
            CommitOn::Write if self.uncommitted.contains_key(&ino) => self.commit_all(Waiter::Call),
            CommitOn::Write => {}
        }
        Ok(())
    }

    /// Who opened this handle, if its truncation is still held.
    pub(crate) fn truncator(&self, ino: Ino, handle: Handle) -> Option<Process> {
        let truncation = self.truncations.get(&ino).filter(|it| it.handle == handle);
        truncation.map(|it| it.opener)
    }

    /// The program closes a descriptor, and waits.
    pub(crate) fn flush(&mut self, ino: Ino, handle: Handle) -> Outcome<()> {
        self.release(ino, handle)?;
        if self.uncommitted.contains_key(&ino) && self.inode(ino)?.links > 0 {
            self.commit_all(match self.mode(ino) {
                CommitOn::Write => Waiter::Call,
                CommitOn::Fsync | CommitOn::Output => Waiter::Output,
            });
        }
        Ok(())
    }

    /// An open file has lost its last descriptor and mapping.
    pub(crate) fn release(&mut self, ino: Ino, handle: Handle) -> Outcome<()> {
        match self.truncator(ino, handle) {
            Some(_) => self.change(&[ino], |_| Ok(())),
            None => Ok(()),
        }
    }
}
