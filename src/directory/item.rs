//! The items that make up a tree: inodes, directory entries and blocks. Records store them with postcard, so fields and
//! variants keep their order.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The unit in which file contents are stored.
pub const BLOCK_BYTES: u64 = 4096;
/// The top directory.
pub const ROOT: Ino = Ino(1);

/// An inode number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ino(pub u64);

/// The type of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link. Its contents are its target.
    Symlink,
}

/// What a program can set on an inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The permission bits.
    pub mode: u16,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The modification time, since 1970.
    pub modified_ns: i64,
}

/// A file, a directory or a symbolic link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Inode {
    /// Its type.
    pub kind: Kind,
    /// Its owner, permissions and time.
    pub attributes: Attributes,
    /// The length of its contents in bytes.
    pub size: u64,
    /// The number of its names.
    pub links: u32,
    /// It is not replicated, because it has no name or is SQLite's shared memory.
    #[serde(skip)]
    pub is_local: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Key {
    Inode(Ino),
    Entry(Ino, Bytes),
    Block(Ino, u64),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Value {
    Inode(Inode),
    Entry(Ino),
    /// Bytes beyond its end, like missing blocks, read as zeros.
    Block(Bytes),
}

/// `None` deletes the item. A change of an inode also deletes the blocks beyond its size.
pub(crate) type Change = (Key, Option<Value>);

impl Key {
    pub(crate) fn entry(parent: Ino, name: &[u8]) -> Self {
        Self::Entry(parent, Bytes::copy_from_slice(name))
    }

    /// The blocks that a file of this size does not have.
    pub(crate) fn blocks_beyond(ino: Ino, size: u64) -> RangeInclusive<Self> {
        Self::Block(ino, size.div_ceil(BLOCK_BYTES))..=Self::Block(ino, u64::MAX)
    }
}

/// An upper bound on the encoded size of a change.
pub(crate) fn cost_bytes(key: &Key, value: Option<&Value>) -> u64 {
    let variable = match (key, value) {
        (Key::Entry(_, name), _) => name.len(),
        (_, Some(Value::Block(data))) => data.len(),
        _ => 0,
    };
    56 + variable as u64
}

pub(crate) fn total_bytes(changes: &[Change]) -> u64 {
    changes
        .iter()
        .map(|(key, value)| cost_bytes(key, value.as_ref()))
        .sum()
}
