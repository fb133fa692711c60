//! The contents of files, and the fields of inodes.

use super::{Errno, Operation};
use crate::item::{BLOCK_BYTES, Change, Ino, Inode, Kind, Time};
use crate::tree::Tree;
use bytes::Bytes;

/// As in ext4.
pub const FILE_BYTES_MAX: u64 = 1 << 44;

/// The fields to set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Update {
    pub mode: Option<u16>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub accessed: Option<Time>,
    pub modified: Option<Time>,
}

/// A mode of `fallocate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allocation {
    Reserve { keeps_size: bool },
    Zero { keeps_size: bool },
    PunchHole,
}

impl Operation<'_> {
    pub fn write(&mut self, ino: Ino, offset: u64, data: Bytes) -> Result<(), Errno> {
        let end = end_of(offset, data.len() as u64)?;
        let inode = self.modify_file(ino)?;
        inode.size = inode.size.max(end);
        self.changes.push(Change::Write(ino, offset, data));
        Ok(())
    }

    pub fn update(&mut self, ino: Ino, update: Update) -> Result<(), Errno> {
        if let Some(size) = update.size {
            let size = end_of(size, 0)?;
            if size <= std::mem::replace(&mut self.modify_file(ino)?.size, size) {
                self.changes.push(Change::Clear(ino, size..u64::MAX));
            }
        }
        if let Some(mode) = update.mode {
            self.set_mode(ino, mode)?;
        }
        let inode = self.edit(ino)?;
        inode.uid = update.uid.unwrap_or(inode.uid);
        inode.gid = update.gid.unwrap_or(inode.gid);
        inode.accessed = update.accessed.unwrap_or(inode.accessed);
        inode.modified = update.modified.unwrap_or(inode.modified);
        if inode.kind != Kind::Directory && update.uid.or(update.gid).is_some() {
            self.drop_capabilities(ino)?;
        }
        Ok(())
    }

    pub fn allocate(
        &mut self,
        ino: Ino,
        offset: u64,
        len: u64,
        how: Allocation,
    ) -> Result<(), Errno> {
        let range = offset..end_of(offset, len)?;
        let inode = self.modify_file(ino)?;
        if let Allocation::Reserve { keeps_size: false } | Allocation::Zero { keeps_size: false } =
            how
        {
            inode.size = inode.size.max(range.end);
        }
        if let Allocation::Zero { .. } | Allocation::PunchHole = how {
            self.changes.push(Change::Clear(ino, range.clone()));
        }
        if how != Allocation::PunchHole {
            self.changes.push(Change::Allocate(ino, range));
        }
        Ok(())
    }

    fn modify_file(&mut self, ino: Ino) -> Result<&mut Inode, Errno> {
        match self.inode(ino)?.kind {
            Kind::File => self.drop_capabilities(ino)?,
            Kind::Directory => return Err(Errno::IsDirectory),
            Kind::Symlink | Kind::Socket | Kind::Pipe => return Err(Errno::Invalid),
        }
        self.modify(ino)
    }
}

fn end_of(offset: u64, len: u64) -> Result<u64, Errno> {
    let end = offset.checked_add(len).filter(|it| *it <= FILE_BYTES_MAX);
    end.ok_or(Errno::TooLarge)
}

/// `SEEK_DATA`. A block counts as data if any of it is allocated.
pub fn seek_data(tree: &Tree, ino: Ino, offset: u64) -> Result<u64, Errno> {
    let size = tree.inode(ino).ok_or(Errno::NotFound)?.size;
    let found = tree
        .extents(ino, offset)
        .next()
        .map(|it| it.start.max(offset));
    found.filter(|it| *it < size).ok_or(Errno::PastEnd)
}

/// `SEEK_HOLE`. The end of the file counts as a hole.
pub fn seek_hole(tree: &Tree, ino: Ino, offset: u64) -> Result<u64, Errno> {
    let size = tree.inode(ino).ok_or(Errno::NotFound)?.size;
    let mut hole = offset;
    for extent in tree.extents(ino, offset) {
        if extent.start > hole {
            break;
        }
        hole = extent.start + BLOCK_BYTES;
    }
    (offset < size)
        .then_some(hole.min(size))
        .ok_or(Errno::PastEnd)
}
