//! Rebuilds a tree whose index lacks leaves, so that an export can save the rest. The result is never stored.

use crate::id::PackId;
use crate::item::{BLOCK_BYTES, Change, Ino, Inode, Item, Key, Kind, ROOT, Time};
use crate::tree::Tree;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// What a tree lacks because packs of its index are unreadable.
#[derive(Default)]
pub struct IndexGaps {
    /// The keys of each unreadable leaf, in ascending order.
    leaves: Vec<(Range<Key>, PackId)>,
    /// The files whose real size is unknown, each with the end of its last known block.
    guessed: BTreeMap<Ino, u64>,
}

impl IndexGaps {
    /// Adds a leaf. `next` is the first key of the following one.
    pub(crate) fn add(&mut self, first: Key, next: Option<Key>, pack: PackId) {
        let end = next.unwrap_or(Key::Block(Ino(u64::MAX), u64::MAX));
        self.leaves.push((first..end, pack));
    }

    pub fn packs(&self) -> BTreeSet<PackId> {
        self.leaves.iter().map(|(_, pack)| *pack).collect()
    }

    /// Returns the bytes of a file that are unknown, although they read as a hole. A range up to `u64::MAX` means that
    /// the file's size is unknown.
    pub fn of_file(&self, ino: Ino, size: u64) -> Vec<(Range<u64>, PackId)> {
        let offset = |key: &Key| match key {
            Key::Block(of, index) if *of == ino => (index * BLOCK_BYTES).min(size),
            _ if *key < Key::Block(ino, 0) => 0,
            _ => size,
        };
        let ranges = self.from(&Key::Block(ino, 0)).iter();
        let ranges = ranges.map(|(keys, pack)| (offset(&keys.start)..offset(&keys.end), *pack));
        let mut gaps = Vec::from_iter(ranges.take_while(|(bytes, _)| !bytes.is_empty()));
        if let (Some(end), Some((_, pack))) =
            (self.guessed.get(&ino), self.from(&Key::Inode(ino)).first())
        {
            gaps.push((*end..u64::MAX, *pack));
        }
        gaps
    }

    /// The unreadable leaves that have this key or later ones.
    fn from(&self, key: &Key) -> &[(Range<Key>, PackId)] {
        &self.leaves[self.leaves.partition_point(|(keys, _)| keys.end <= *key)..]
    }

    /// Gives every remaining item an inode, and every inode a name.
    pub(crate) fn complete(&mut self, tree: &mut Tree) {
        if self.leaves.is_empty() {
            return;
        }
        let (mut named, mut all) = (BTreeSet::from([ROOT]), BTreeSet::new());
        for (key, item) in tree.freeze().0.iter() {
            let (Key::Inode(ino)
            | Key::Entry(ino, _)
            | Key::Attribute(ino, _)
            | Key::Block(ino, _)) = key;
            all.insert(*ino);
            if let Item::Entry(child) = item {
                named.insert(*child);
            }
        }
        for &ino in all.union(&named) {
            let is_usable =
                |it: &Inode| it.kind != Kind::Symlink || tree.attribute(ino, b"").is_some();
            let inode = tree
                .inode(ino)
                .filter(is_usable)
                .unwrap_or_else(|| self.guess(tree, ino));
            tree.apply(&Change::Inode(ino, Some(inode)));
            if inode.links > 0 && !named.contains(&ino) {
                let mut name = format!("lost+found.{}", ino.0);
                while tree.lookup(ROOT, name.as_bytes()).is_some() {
                    name.push('_');
                }
                tree.apply(&Change::Entry(ROOT, name.into(), Some(ino)));
            }
        }
    }

    fn guess(&mut self, tree: &Tree, ino: Ino) -> Inode {
        let size = tree.extents(ino, 0).last().map_or(0, |it| it.end);
        let (kind, mode) = if ino == ROOT || tree.entries(ino).next().is_some() {
            (Kind::Directory, 0o700)
        } else if tree.attribute(ino, b"").is_some() {
            (Kind::Symlink, 0o777)
        } else {
            self.guessed.insert(ino, size);
            (Kind::File, 0o600)
        };
        let time = Time::default();
        Inode {
            kind,
            mode,
            uid: 0,
            gid: 0,
            links: 1,
            size,
            allocated_bytes: 0,
            accessed: time,
            modified: time,
            changed: time,
        }
    }
}
