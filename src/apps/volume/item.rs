//! The items that make up a tree, and their changes. Both are stored with postcard, so fields and variants keep their
//! order.

use crate::patch::Patch;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The unit in which file contents are stored and verified.
pub const BLOCK_BYTES: u64 = 16 << 10;
/// The most data that one operation may write.
pub const WRITE_BYTES_MAX: u32 = 128 << 10;
pub const ROOT: Ino = Ino(1);
/// An upper bound on the encoded size of an item or a change, without its names and data.
const OVERHEAD_BYTES: u64 = 96;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ino(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    File,
    Directory,
    /// Its target is the attribute with the empty name.
    Symlink,
    Socket,
    Pipe,
}

/// Since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time {
    pub seconds: i64,
    pub nanos: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inode {
    pub kind: Kind,
    /// The permission bits.
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    /// An inode with 0 is deleted at the next start.
    pub links: u32,
    pub size: u64,
    /// The bytes that are not holes. The tree counts them itself, and ignores this field in a change.
    pub allocated_bytes: u64,
    pub accessed: Time,
    pub modified: Time,
    pub changed: Time,
}

/// A part of an operation. Only `Inode` changes a file's size and times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// `None` also deletes the inode's contents and attributes.
    Inode(Ino, Option<Inode>),
    /// A name in a directory.
    Entry(Ino, Bytes, Option<Ino>),
    /// An extended attribute.
    Attribute(Ino, Bytes, Option<Bytes>),
    /// Data at an offset.
    Write(Ino, u64, Bytes),
    /// Reserves space, and keeps the contents.
    Allocate(Ino, Range<u64>),
    /// Makes a hole. A truncation clears up to `u64::MAX`.
    Clear(Ino, Range<u64>),
}

impl Change {
    /// An upper bound on its size in a record.
    pub(crate) fn cost_bytes(&self) -> u64 {
        let variable = match self {
            Self::Entry(_, bytes, _) | Self::Write(_, _, bytes) => bytes.len(),
            Self::Attribute(_, name, value) => name.len() + value.as_ref().map_or(0, Bytes::len),
            Self::Inode(..) | Self::Allocate(..) | Self::Clear(..) => 0,
        };
        OVERHEAD_BYTES + variable as u64
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Key {
    Inode(Ino),
    Entry(Ino, Bytes),
    Attribute(Ino, Bytes),
    Block(Ino, u64),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Item {
    Inode(Box<Inode>),
    Entry(Ino),
    Attribute(Bytes),
    Block(Block),
}

/// Its contents are the patch, over the stored chunk, over zeros.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Block {
    /// The bytes that are allocated. All later ones are zeros.
    pub len: u32,
    pub stored: Option<Pointer>,
    /// A checkpoint stores a patch only if the chunk beneath it is damaged.
    pub patch: Option<Patch>,
}

/// Where a chunk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pointer {
    /// The pack's number in the manifest.
    pub pack: u64,
    pub offset: u32,
    pub len: u32,
    /// SHA-256 of the ciphertext.
    pub hash: [u8; 32],
}

impl Pointer {
    pub(crate) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.len)
    }
}

/// The size of an item in a leaf.
pub(crate) fn index_bytes(key: &Key, value_len: usize) -> u64 {
    let name_len = match key {
        Key::Entry(_, name) | Key::Attribute(_, name) => name.len(),
        Key::Inode(_) | Key::Block(..) => 0,
    };
    OVERHEAD_BYTES + (name_len + value_len) as u64
}

impl Item {
    pub(crate) fn index_bytes(&self, key: &Key) -> u64 {
        match self {
            Self::Attribute(value) => index_bytes(key, value.len()),
            Self::Inode(_) | Self::Entry(_) | Self::Block(_) => index_bytes(key, 0),
        }
    }

    pub(crate) fn block(&self) -> Option<&Block> {
        match self {
            Self::Block(block) => Some(block),
            Self::Inode(_) | Self::Entry(_) | Self::Attribute(_) => None,
        }
    }
}

/// The index of each block that a range of a file touches, with the range within that block.
pub(crate) fn spans(range: Range<u64>) -> impl Iterator<Item = (u64, Range<usize>)> {
    let indexes = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
    let spans = indexes.map(move |index| (index, span(index, &range)));
    spans.filter(|(_, within)| !within.is_empty())
}

pub(crate) fn span(index: u64, range: &Range<u64>) -> Range<usize> {
    let within = |at: u64| at.saturating_sub(index * BLOCK_BYTES).min(BLOCK_BYTES) as usize;
    within(range.start)..within(range.end)
}
