//! The inodes, directory entries and blocks of format 1. Records store them with postcard, so fields and variants keep
//! their order.

use bytes::Bytes;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io;
use synod_mount::{Target, add_name, add_root};
use synod_volume::{self as new, Time, WRITE_BYTES_MAX, files};

const BLOCK_BYTES: u64 = 4096;
const SECOND_NS: i64 = 1_000_000_000;
pub(super) const ROOT: Ino = Ino(1);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct Ino(u64);

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) enum Kind {
    File,
    Directory,
    /// Its contents are its target.
    Symlink,
}

#[derive(Clone, Copy, Deserialize)]
pub(super) struct Inode {
    pub kind: Kind,
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    modified_ns: i64,
    pub size: u64,
    _links: u32,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) enum Key {
    Inode(Ino),
    Entry(Ino, Bytes),
    Block(Ino, u64),
}

#[derive(Deserialize)]
pub(super) enum Value {
    Inode(Inode),
    Entry(Ino),
    /// Bytes beyond its end, like missing blocks, read as zeros.
    Block(Bytes),
}

/// `None` deletes the item. A change of an inode also deletes the blocks beyond its size.
pub(super) type Change = (Key, Option<Value>);

#[derive(Default)]
pub(crate) struct Tree(BTreeMap<Key, Value>);

impl Tree {
    pub(super) fn apply(&mut self, (key, value): Change) {
        if let Key::Inode(ino) = key {
            let size = match value {
                Some(Value::Inode(inode)) => inode.size,
                _ => 0,
            };
            let beyond = Key::Block(ino, size.div_ceil(BLOCK_BYTES))..=Key::Block(ino, u64::MAX);
            self.0.extract_if(beyond, |_, _| true).for_each(drop);
        }
        match value {
            Some(value) => self.0.insert(key, value),
            None => self.0.remove(&key),
        };
    }

    /// About the space that the files need.
    pub(crate) fn bytes(&self) -> u64 {
        const ITEM_BYTES: u64 = 56;
        let data = self.0.values().map(|value| match value {
            Value::Block(data) => ITEM_BYTES + data.len() as u64,
            Value::Inode(_) | Value::Entry(_) => ITEM_BYTES,
        });
        data.sum()
    }

    pub(super) fn inode(&self, ino: Ino) -> io::Result<Inode> {
        match self.0.get(&Key::Inode(ino)) {
            Some(Value::Inode(inode)) => Ok(*inode),
            _ => Err(io::Error::other("the volume of format 1 lacks an inode")),
        }
    }

    pub(super) fn entries(&self, parent: Ino) -> impl Iterator<Item = (&Bytes, Ino)> {
        let items = self.0.range(Key::Entry(parent, Bytes::new())..);
        items.map_while(move |item| match item {
            (Key::Entry(within, name), Value::Entry(ino)) if *within == parent => {
                Some((name, *ino))
            }
            _ => None,
        })
    }

    /// The parts of a file that are not holes, with their offsets.
    pub(super) fn extents(&self, ino: Ino) -> impl Iterator<Item = (u64, &Bytes)> {
        let items = self.0.range(Key::Block(ino, 0)..=Key::Block(ino, u64::MAX));
        items.filter_map(|item| match item {
            (Key::Block(_, index), Value::Block(data)) => Some((index * BLOCK_BYTES, data)),
            _ => None,
        })
    }

    /// The target of a symbolic link. It has no zeros, and so no holes.
    pub(super) fn target(&self, ino: Ino) -> Vec<u8> {
        self.extents(ino)
            .flat_map(|(_, data)| data.clone())
            .collect()
    }

    /// Copies every file into an empty volume.
    pub(crate) fn copy_to(&self, target: &mut dyn Target) -> io::Result<()> {
        add_root(target, self.inode(ROOT)?.converted())?;
        let (mut copied, mut unread) = (BTreeMap::new(), vec![(ROOT, new::ROOT)]);
        while let Some((old_parent, parent)) = unread.pop() {
            for (name, old) in self.entries(old_parent) {
                let (inode, known) = (self.inode(old)?, copied.get(&old).copied());
                let ino = add_name(target, (parent, name), known, inode.converted())?;
                match inode.kind {
                    _ if copied.insert(old, ino).is_some() => {}
                    Kind::Directory => unread.push((old, ino)),
                    Kind::Symlink => {
                        target.submit(vec![files::symlink_change(ino, &self.target(old))])?;
                    }
                    Kind::File => {
                        let write =
                            |(at, data): (u64, &Bytes)| new::Change::Write(ino, at, data.clone());
                        let writes = Vec::from_iter(self.extents(old).map(write));
                        for piece in writes.chunks(WRITE_BYTES_MAX as usize / BLOCK_BYTES as usize)
                        {
                            target.submit(piece.to_vec())?;
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

impl Inode {
    pub(super) fn modified(&self) -> Time {
        Time {
            seconds: self.modified_ns.div_euclid(SECOND_NS),
            nanos: self.modified_ns.rem_euclid(SECOND_NS) as u32,
        }
    }

    fn converted(&self) -> new::Inode {
        new::Inode {
            kind: match self.kind {
                Kind::File => new::Kind::File,
                Kind::Directory => new::Kind::Directory,
                Kind::Symlink => new::Kind::Symlink,
            },
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            links: 0,
            size: self.size,
            allocated_bytes: 0,
            accessed: self.modified(),
            modified: self.modified(),
            changed: self.modified(),
        }
    }
}
