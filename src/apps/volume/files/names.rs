//! Directory entries, and the link counts that follow from them.

use super::{Errno, Operation, SET_GROUP_ID};
use crate::item::{Change, Ino, Inode, Kind};
use crate::tree::Tree;
use bytes::Bytes;

pub const NAME_BYTES_MAX: usize = 255;

/// An inode to create, as the caller asks for it.
#[derive(Clone, Copy, Debug)]
pub struct New {
    pub kind: Kind,
    pub mode: u16,
    pub umask: u16,
    pub uid: u32,
    pub gid: u32,
}

/// What a rename does with an existing target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rename {
    Replace,
    NoReplace,
    Exchange,
}

pub fn lookup(tree: &Tree, parent: Ino, name: &[u8]) -> Result<Option<Ino>, Errno> {
    match name.len() {
        ..=NAME_BYTES_MAX => Ok(tree.lookup(parent, name)),
        _ => Err(Errno::NameTooLong),
    }
}

pub fn symlink_target(tree: &Tree, ino: Ino) -> Result<Bytes, Errno> {
    tree.attribute(ino, b"").cloned().ok_or(Errno::Invalid)
}

/// The change that stores a symbolic link's target.
pub fn symlink_change(ino: Ino, target: &[u8]) -> Change {
    Change::Attribute(ino, Bytes::new(), Some(Bytes::copy_from_slice(target)))
}

impl Operation<'_> {
    /// Creates an inode without a name, as `O_TMPFILE` does. An operation can create only one.
    pub fn create_unnamed(&mut self, parent: Ino, new: New) -> Result<Ino, Errno> {
        let (ino, directory) = (self.tree.unused_ino(), self.inode(parent)?);
        let mut inode = Inode {
            kind: new.kind,
            mode: new.mode,
            uid: new.uid,
            gid: new.gid,
            links: 0,
            size: 0,
            allocated_bytes: 0,
            accessed: self.now,
            modified: self.now,
            changed: self.now,
        };
        if directory.mode & SET_GROUP_ID != 0 {
            inode.gid = directory.gid;
            if new.kind == Kind::Directory {
                inode.mode |= SET_GROUP_ID;
            }
        }
        assert!(self.inodes.insert(ino, inode).is_none());
        if new.kind != Kind::Symlink {
            self.inherit(parent, ino, new.umask)?;
        }
        Ok(ino)
    }

    pub fn create(&mut self, parent: Ino, name: &[u8], new: New) -> Result<Ino, Errno> {
        self.check_free(parent, name)?;
        let ino = self.create_unnamed(parent, new)?;
        self.attach(parent, name, ino).map(|()| ino)
    }

    /// Gives a new symbolic link its target.
    pub fn set_target(&mut self, ino: Ino, target: &[u8]) -> Result<(), Errno> {
        self.edit(ino)?.size = target.len() as u64;
        self.changes.push(symlink_change(ino, target));
        Ok(())
    }

    pub fn link(&mut self, ino: Ino, parent: Ino, name: &[u8]) -> Result<(), Errno> {
        self.check_free(parent, name)?;
        match self.is_directory(ino)? {
            true => Err(Errno::NotPermitted),
            false => self.attach(parent, name, ino),
        }
    }

    /// An inode that loses its last name stays, with 0 links, because it may be open.
    pub fn unlink(&mut self, parent: Ino, name: &[u8]) -> Result<(), Errno> {
        self.remove(parent, name, false)
    }

    pub fn remove_directory(&mut self, parent: Ino, name: &[u8]) -> Result<(), Errno> {
        self.remove(parent, name, true)
    }

    pub fn rename(
        &mut self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        how: Rename,
    ) -> Result<(), Errno> {
        let ino = lookup(self.tree, from.0, from.1)?.ok_or(Errno::NotFound)?;
        let target = lookup(self.tree, to.0, to.1)?;
        match (target, how) {
            (Some(_), Rename::NoReplace) => return Err(Errno::Exists),
            (None, Rename::Exchange) => return Err(Errno::NotFound),
            (Some(target), _) if target == ino => return Ok(()),
            (Some(target), Rename::Exchange) => self.detach(to.0, to.1, target)?,
            (Some(_), Rename::Replace) => self.remove(to.0, to.1, self.is_directory(ino)?)?,
            (None, Rename::Replace | Rename::NoReplace) => {}
        }
        self.detach(from.0, from.1, ino)?;
        if let (Some(target), Rename::Exchange) = (target, how) {
            self.attach(from.0, from.1, target)?;
        }
        self.attach(to.0, to.1, ino)
    }

    fn remove(&mut self, parent: Ino, name: &[u8], expects_directory: bool) -> Result<(), Errno> {
        let ino = lookup(self.tree, parent, name)?.ok_or(Errno::NotFound)?;
        match (self.is_directory(ino)?, expects_directory) {
            (true, false) => Err(Errno::IsDirectory),
            (false, true) => Err(Errno::NotDirectory),
            (true, true) if self.tree.entries(ino).next().is_some() => Err(Errno::NotEmpty),
            _ => self.detach(parent, name, ino),
        }
    }

    fn check_free(&self, parent: Ino, name: &[u8]) -> Result<(), Errno> {
        match lookup(self.tree, parent, name)? {
            Some(_) => Err(Errno::Exists),
            None if !self.is_directory(parent)? => Err(Errno::NotDirectory),
            None if self.inode(parent)?.links == 0 => Err(Errno::NotFound),
            None => Ok(()),
        }
    }

    /// A directory also links to itself and to its parent.
    fn attach(&mut self, parent: Ino, name: &[u8], ino: Ino) -> Result<(), Errno> {
        let dots = u32::from(self.is_directory(ino)?);
        self.edit(ino)?.links += 1 + dots;
        self.modify(parent)?.links += dots;
        let name = Bytes::copy_from_slice(name);
        self.changes.push(Change::Entry(parent, name, Some(ino)));
        Ok(())
    }

    fn detach(&mut self, parent: Ino, name: &[u8], ino: Ino) -> Result<(), Errno> {
        let dots = u32::from(self.is_directory(ino)?);
        self.edit(ino)?.links -= 1 + dots;
        self.modify(parent)?.links -= dots;
        let name = Bytes::copy_from_slice(name);
        self.changes.push(Change::Entry(parent, name, None));
        Ok(())
    }

    fn is_directory(&self, ino: Ino) -> Result<bool, Errno> {
        Ok(self.inode(ino)?.kind == Kind::Directory)
    }
}
