//! A directory in use: what the kernel holds of it, and when each operation is committed.

use crate::attributes::{now_ns, stat};
use bytes::Bytes;
use fuser::FileAttr;
use rustix::fs::OFlags;
use std::collections::{BTreeMap, BTreeSet};
use synod_directory::{Attributes, Commit, Directory, Error, Ino, Kind, ROOT, Tree};

/// What the program may rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommitOn {
    /// Every operation that has returned. A truncation at open waits for the next write, close or sync.
    Write,
    /// Every operation before an `fsync` or a synchronous write.
    Fsync,
}

/// An inode that the kernel knows, with the name under which it last found it.
struct Reference {
    count: u64,
    parent: Ino,
    name: Vec<u8>,
}

/// A directory that can be mounted.
pub struct Volume {
    /// The files.
    pub directory: Directory,
    commit_on: CommitOn,
    references: BTreeMap<Ino, Reference>,
    /// Each open directory keeps its entries, so that changes do not shift them under a reader.
    listings: BTreeMap<u64, Vec<(Bytes, Ino, Kind)>>,
    /// A file was opened with `O_TRUNC` since the last maintenance.
    has_truncated: bool,
    has_postponed: bool,
    warn: fn(&str),
    warned: BTreeSet<&'static str>,
}

impl Volume {
    /// `warn` gets one message for each kind of refusal.
    pub fn new(directory: Directory, commit_on: CommitOn, warn: fn(&str)) -> Self {
        Self {
            directory,
            commit_on,
            references: BTreeMap::new(),
            listings: BTreeMap::new(),
            has_truncated: false,
            has_postponed: false,
            warn,
            warned: BTreeSet::new(),
        }
    }

    /// [`Directory::maintain`], but it skips one turn for a truncation that still waits for its write.
    #[doc(hidden)]
    pub fn maintain(&mut self) -> Result<(), Error> {
        self.has_postponed = std::mem::take(&mut self.has_truncated) && !self.has_postponed;
        match self.has_postponed {
            true => Ok(()),
            false => self.directory.maintain(),
        }
    }

    pub(crate) fn warn_once(&mut self, message: &'static str) {
        if self.warned.insert(message) {
            (self.warn)(message);
        }
    }

    pub(crate) fn lookup(&mut self, parent: Ino, name: &[u8]) -> Result<FileAttr, Error> {
        let tree = self.directory.tree()?;
        let ino = tree.lookup(parent, name)?;
        let count = self.references.get(&ino).map_or(0, |it| it.count) + 1;
        self.references.insert(
            ino,
            Reference {
                count,
                parent,
                name: name.to_vec(),
            },
        );
        stat(tree, ino)
    }

    pub(crate) fn forget(&mut self, ino: Ino, count: u64) {
        match self.references.get_mut(&ino) {
            Some(reference) if reference.count > count => reference.count -= count,
            _ => {
                self.references.remove(&ino);
                self.directory.forget(ino);
            }
        }
    }

    pub(crate) fn change(
        &mut self,
        operation: impl FnOnce(&mut Tree) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.change_or_defer(|tree| operation(tree).map(|()| false))
    }

    /// The operation returns whether its commit can wait.
    fn change_or_defer(
        &mut self,
        operation: impl FnOnce(&mut Tree) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.directory.change(now_ns(), |tree| {
            let can_wait = operation(tree)? || self.commit_on == CommitOn::Fsync;
            Ok(((), if can_wait { Commit::Later } else { Commit::Now }))
        })
    }

    pub(crate) fn create(
        &mut self,
        parent: Ino,
        name: &[u8],
        attributes: Attributes,
        flags: OFlags,
    ) -> Result<(), Error> {
        self.change_or_defer(|tree| {
            tree.create(parent, name, Kind::File, attributes)?;
            tree.favour_sqlite_journal(parent, name);
            if may_be_sqlite(flags) && tree.is_sqlite_shared_memory(parent, name) {
                return tree.make_local(parent, name).map(|()| true);
            }
            Ok(may_be_sqlite(flags) && tree.is_sqlite_journal(parent, name))
        })
    }

    /// For `O_TRUNC`. The next commit includes it, so that a crash leaves a rewritten file's old or new contents.
    pub(crate) fn truncate(&mut self, ino: Ino) -> Result<(), Error> {
        self.has_truncated = true;
        self.change_or_defer(|tree| tree.resize(ino, 0).map(|()| true))
    }

    /// Returns whether the file is local.
    pub(crate) fn open(&mut self, ino: Ino, flags: OFlags) -> Result<bool, Error> {
        // An imported or copied database can have a replicated `-shm` file.
        if let Some((parent, name)) = self.name(ino).filter(|_| may_be_sqlite(flags))
            && self
                .directory
                .tree()?
                .is_sqlite_shared_memory(parent, &name)
        {
            self.change_or_defer(|tree| tree.make_local(parent, &name).map(|()| true))?;
        }
        Ok(self.directory.tree()?.inode(ino)?.is_local)
    }

    pub(crate) fn write(
        &mut self,
        ino: Ino,
        offset: u64,
        data: &[u8],
        flags: OFlags,
    ) -> Result<(), Error> {
        let name = self.name(ino).filter(|_| may_be_sqlite(flags));
        self.change_or_defer(|tree| {
            tree.write(ino, offset, data)?;
            Ok(name.is_some_and(|(parent, name)| {
                tree.favour_sqlite_journal(parent, &name);
                tree.is_unfinished_sqlite_write(parent, &name, offset, data.len() as u64)
            }))
        })?;
        if flags.intersects(OFlags::SYNC | OFlags::DSYNC) {
            self.sync()?;
        }
        Ok(())
    }

    pub(crate) fn set_attributes(
        &mut self,
        ino: Ino,
        size: Option<u64>,
        edit: impl FnOnce(Attributes) -> Attributes,
    ) -> Result<(), Error> {
        self.change_or_defer(|tree| {
            let before = tree.inode(ino)?;
            if let Some(size) = size {
                tree.resize(ino, size)?;
            }
            tree.set_attributes(ino, edit(tree.inode(ino)?.attributes))?;
            // SQLite gives each new journal the owner that it already has.
            Ok(size.is_none() && tree.inode(ino)? == before)
        })
    }

    pub(crate) fn sync(&mut self) -> Result<(), Error> {
        self.directory.flush()
    }

    pub(crate) fn close(&mut self) -> Result<(), Error> {
        self.has_truncated = false;
        match self.commit_on {
            CommitOn::Write => self.directory.flush(),
            CommitOn::Fsync => Ok(()),
        }
    }

    pub(crate) fn open_listing(&mut self) -> u64 {
        let handle = self
            .listings
            .last_key_value()
            .map_or(0, |(last, _)| last + 1);
        self.listings.insert(handle, Vec::new());
        handle
    }

    /// The entries from an offset on.
    pub(crate) fn listing(
        &mut self,
        ino: Ino,
        handle: u64,
        offset: u64,
    ) -> Result<&[(Bytes, Ino, Kind)], Error> {
        let tree = self.directory.tree()?;
        let listing = self.listings.get_mut(&handle).ok_or(Error::NotFound)?;
        if offset == 0 || listing.is_empty() {
            let parent = self.references.get(&ino).map_or(ROOT, |it| it.parent);
            *listing = vec![
                (".".into(), ino, Kind::Directory),
                ("..".into(), parent, Kind::Directory),
            ];
            for (name, child) in tree.entries(ino) {
                listing.push((name.clone(), child, tree.inode(child)?.kind));
            }
        }
        Ok(listing.get(offset as usize..).unwrap_or_default())
    }

    pub(crate) fn close_listing(&mut self, handle: u64) {
        self.listings.remove(&handle);
    }

    pub(crate) fn rename(&mut self, from: (Ino, &[u8]), to: (Ino, &[u8])) -> Result<(), Error> {
        let ino = self.directory.tree()?.lookup(from.0, from.1)?;
        self.change(|tree| tree.rename(from, to))?;
        if let Some(reference) = self.references.get_mut(&ino) {
            (reference.parent, reference.name) = (to.0, to.1.to_vec());
        }
        Ok(())
    }

    fn name(&self, ino: Ino) -> Option<(Ino, Vec<u8>)> {
        let Reference { parent, name, .. } = self.references.get(&ino)?;
        (self.directory.tree().ok()?.lookup(*parent, name) == Ok(ino))
            .then(|| (*parent, name.clone()))
    }
}

/// SQLite opens its files for reading and writing. A program that copies them does not, and relies on every byte.
fn may_be_sqlite(flags: OFlags) -> bool {
    flags.contains(OFlags::RDWR) && !flags.contains(OFlags::TRUNC)
}
