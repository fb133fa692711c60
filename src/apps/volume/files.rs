//! The rules of a Linux file system. An [`Operation`] turns one call into the changes that carry it out atomically.
//!
//! As with any file system, the kernel checks permissions, and that a directory does not move into itself.

mod acl;
mod attributes;
mod contents;
mod names;
#[cfg(test)]
mod tests;

pub use attributes::{Condition, DEFAULT_ACL, attribute, attribute_names, check_attribute_name};
pub use contents::{Allocation, FILE_BYTES_MAX, Update, seek_data, seek_hole};
pub use names::{NAME_BYTES_MAX, New, Rename, lookup, symlink_change, symlink_target};

use crate::item::{Change, Ino, Inode, Time};
use crate::tree::Tree;
use std::collections::BTreeMap;

pub const SET_USER_ID: u16 = 0o4000;
pub const SET_GROUP_ID: u16 = 0o2000;

/// Why a call is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Errno {
    NotFound,
    Exists,
    NotEmpty,
    NotDirectory,
    IsDirectory,
    NameTooLong,
    TooLarge,
    Invalid,
    NotPermitted,
    Unsupported,
    NoAttribute,
    NoSpace,
    /// A seek has found nothing before the end of the file.
    PastEnd,
}

/// The process that makes a call.
pub trait Caller {
    /// Whether it is a member of the group, or privileged.
    fn acts_for_group(&self, gid: u32) -> bool;
}

/// Collects the changes of one atomic operation. Each step sees the inodes as earlier steps left them, but the names and
/// attributes as the tree has them. Drop it after an error.
pub struct Operation<'a> {
    tree: &'a Tree,
    now: Time,
    inodes: BTreeMap<Ino, Inode>,
    changes: Vec<Change>,
}

impl<'a> Operation<'a> {
    pub fn new(tree: &'a Tree, now: Time) -> Self {
        Self {
            tree,
            now,
            inodes: BTreeMap::new(),
            changes: Vec::new(),
        }
    }

    /// Every inode that the operation affects has a [`Change::Inode`] in the result.
    pub fn finish(self) -> Vec<Change> {
        let inodes = self.inodes.into_iter();
        let inodes = inodes.map(|(ino, inode)| Change::Inode(ino, Some(inode)));
        inodes.chain(self.changes).collect()
    }

    fn inode(&self, ino: Ino) -> Result<Inode, Errno> {
        let edited = self.inodes.get(&ino).copied();
        edited
            .or_else(|| self.tree.inode(ino))
            .ok_or(Errno::NotFound)
    }

    /// Sets the inode's change time.
    fn edit(&mut self, ino: Ino) -> Result<&mut Inode, Errno> {
        let inode = self.inode(ino)?;
        let inode = self.inodes.entry(ino).or_insert(inode);
        inode.changed = self.now;
        Ok(inode)
    }

    /// Also sets its modification time.
    fn modify(&mut self, ino: Ino) -> Result<&mut Inode, Errno> {
        let inode = self.edit(ino)?;
        inode.modified = inode.changed;
        Ok(inode)
    }
}
