//! The items of a volume. All of them are in memory, and only the blocks' contents are in packs, so no operation but a
//! read waits for the bucket.

use crate::counts::Counts;
use crate::item::{
    BLOCK_BYTES, Block, Change, Ino, Inode, Item, Key, ROOT, index_bytes, span, spans,
};
use crate::patch::Patch;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use synod_index::Index;

static ZEROS: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];

/// A clone is cheap, and later changes do not affect it.
pub(crate) type Items = Index<Key, Item>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    /// Allocated in files.
    pub data_bytes: u64,
    pub index_bytes: u64,
}

/// It checks nothing: the caller turns each file operation into changes that keep the tree valid.
#[derive(Default)]
pub struct Tree {
    items: Items,
    size: Size,
    counts: Counts,
    last_ino: u64,
    /// The keys that have changed since the last checkpoint began, with the data that the next one will write for each.
    changed: BTreeMap<Key, u32>,
    dirty_bytes: u64,
}

/// Reads.
impl Tree {
    pub fn inode(&self, ino: Ino) -> Option<Inode> {
        match self.items.get(&Key::Inode(ino))? {
            Item::Inode(inode) => Some(**inode),
            _ => None,
        }
    }

    pub fn lookup(&self, parent: Ino, name: &[u8]) -> Option<Ino> {
        let key = Key::Entry(parent, Bytes::copy_from_slice(name));
        match self.items.get(&key)? {
            Item::Entry(ino) => Some(*ino),
            _ => None,
        }
    }

    /// A directory's entries, sorted by name.
    pub fn entries(&self, parent: Ino) -> impl Iterator<Item = (&Bytes, Ino)> {
        let items = self.from(Key::Entry(parent, Bytes::new()));
        items.map_while(move |item| match item {
            (Key::Entry(within, name), Item::Entry(ino)) if *within == parent => Some((name, *ino)),
            _ => None,
        })
    }

    pub fn attribute(&self, ino: Ino, name: &[u8]) -> Option<&Bytes> {
        let key = Key::Attribute(ino, Bytes::copy_from_slice(name));
        match self.items.get(&key)? {
            Item::Attribute(value) => Some(value),
            _ => None,
        }
    }

    /// An inode's attributes, sorted by name.
    pub fn attributes(&self, ino: Ino) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let items = self.from(Key::Attribute(ino, Bytes::new()));
        items.map_while(move |item| match item {
            (Key::Attribute(of, name), Item::Attribute(value)) if *of == ino => Some((name, value)),
            _ => None,
        })
    }

    /// The allocated range of each block, from the block that holds `offset` on. They can lie beyond the file's size.
    pub fn extents(&self, ino: Ino, offset: u64) -> impl Iterator<Item = Range<u64>> {
        self.blocks(ino, offset..u64::MAX)
            .map(|(index, block)| index * BLOCK_BYTES..index * BLOCK_BYTES + u64::from(block.len))
    }

    /// A number that no inode has had in this run.
    pub fn unused_ino(&self) -> Ino {
        Ino(ROOT.0.max(self.last_ino + 1))
    }

    pub(crate) fn orphans(&self) -> impl Iterator<Item = Ino> {
        let inodes = self.items.iter().map_while(|item| match item {
            (Key::Inode(ino), Item::Inode(inode)) => Some((*ino, inode.links)),
            _ => None,
        });
        inodes.filter(|(_, links)| *links == 0).map(|(ino, _)| ino)
    }

    pub(crate) fn blocks(
        &self,
        ino: Ino,
        range: Range<u64>,
    ) -> impl Iterator<Item = (u64, &Block)> {
        let end = range.end.div_ceil(BLOCK_BYTES);
        let items = self.from(Key::Block(ino, range.start / BLOCK_BYTES));
        items.map_while(move |item| match item {
            (Key::Block(of, index), Item::Block(block)) if *of == ino && *index < end => {
                Some((*index, block))
            }
            _ => None,
        })
    }

    fn block(&self, ino: Ino, index: u64) -> Option<&Block> {
        self.items.get(&Key::Block(ino, index))?.block()
    }

    fn from(&self, first: Key) -> impl Iterator<Item = (&Key, &Item)> {
        self.items.seek(|key| *key < first)
    }

    pub(crate) fn size(&self) -> Size {
        self.size
    }

    pub(crate) fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes
    }

    /// An upper bound on what these changes add to the size.
    pub(crate) fn growth(&self, changes: &[Change]) -> Size {
        let (mut growth, mut freed_bytes) = (Size::default(), 0);
        for change in changes {
            let (key, value_len) = match change {
                Change::Inode(ino, inode) => (Key::Inode(*ino), inode.map(|_| 0)),
                Change::Entry(parent, name, ino) => {
                    (Key::Entry(*parent, name.clone()), ino.map(|_| 0))
                }
                Change::Attribute(ino, name, value) => (
                    Key::Attribute(*ino, name.clone()),
                    value.as_ref().map(Bytes::len),
                ),
                Change::Write(ino, offset, data) => {
                    self.add_growth(&mut growth, *ino, *offset..offset + data.len() as u64);
                    continue;
                }
                Change::Allocate(ino, range) => {
                    self.add_growth(&mut growth, *ino, range.clone());
                    continue;
                }
                Change::Clear(..) => continue,
            };
            growth.index_bytes += value_len.map_or(0, |len| index_bytes(&key, len));
            freed_bytes += self.items.get(&key).map_or(0, |it| it.index_bytes(&key));
        }
        growth.index_bytes = growth.index_bytes.saturating_sub(freed_bytes);
        growth
    }

    fn add_growth(&self, growth: &mut Size, ino: Ino, range: Range<u64>) {
        for (index, within) in spans(range) {
            let len = self.block(ino, index).map(|it| u64::from(it.len));
            growth.data_bytes += (within.end as u64).saturating_sub(len.unwrap_or(0));
            if len.is_none() {
                growth.index_bytes += index_bytes(&Key::Block(ino, index), 0);
            }
        }
    }
}

/// Changes.
impl Tree {
    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::Inode(ino, Some(inode)) => {
                let inode = Inode {
                    allocated_bytes: self.inode(*ino).map_or(0, |it| it.allocated_bytes),
                    ..*inode
                };
                self.last_ino = self.last_ino.max(ino.0);
                self.set(Key::Inode(*ino), Some(Item::Inode(Box::new(inode))));
            }
            Change::Inode(ino, None) => {
                self.set(Key::Inode(*ino), None);
                self.clear(*ino, &(0..u64::MAX));
                for name in Vec::from_iter(self.attributes(*ino).map(|(name, _)| name.clone())) {
                    self.set(Key::Attribute(*ino, name), None);
                }
            }
            Change::Entry(parent, name, ino) => {
                self.set(Key::Entry(*parent, name.clone()), ino.map(Item::Entry));
            }
            Change::Attribute(ino, name, value) => {
                let key = Key::Attribute(*ino, name.clone());
                self.set(key, value.clone().map(Item::Attribute));
            }
            Change::Write(ino, offset, data) => {
                let mut rest = data.clone();
                for (index, within) in spans(*offset..offset + data.len() as u64) {
                    self.edit(*ino, index, |block| {
                        block.len = block.len.max(within.end as u32);
                        write(block, within.start, rest.split_to(within.len()));
                    });
                }
            }
            Change::Allocate(ino, range) => {
                for (index, within) in spans(range.clone()) {
                    let end = within.end as u32;
                    if self.block(*ino, index).is_none_or(|it| it.len < end) {
                        self.edit(*ino, index, |block| block.len = end);
                    }
                }
            }
            Change::Clear(ino, range) => self.clear(*ino, range),
        }
    }

    fn clear(&mut self, ino: Ino, range: &Range<u64>) {
        let blocks = self.blocks(ino, range.clone());
        for (index, len) in Vec::from_iter(blocks.map(|(index, it)| (index, it.len as usize))) {
            let Range { start, end } = span(index, range);
            if start >= end.min(len) {
                continue;
            }
            self.edit(ino, index, |block| {
                if end >= len {
                    block.len = start as u32;
                }
                // The old bytes must not return when the block grows again.
                if block.stored.is_some() || block.patch.is_some() {
                    write(
                        block,
                        start,
                        Bytes::from_static(&ZEROS[start..end.min(len)]),
                    );
                }
            });
        }
    }

    fn edit(&mut self, ino: Ino, index: u64, edit: impl FnOnce(&mut Block)) {
        let mut block = self.block(ino, index).cloned().unwrap_or_default();
        let old_len = u64::from(block.len);
        edit(&mut block);
        let len = u64::from(block.len);
        if let Some(mut inode) = self.inode(ino).filter(|_| len != old_len) {
            // The count is too low if an export has lost the stored inode.
            inode.allocated_bytes = (inode.allocated_bytes + len).saturating_sub(old_len);
            self.set(Key::Inode(ino), Some(Item::Inode(Box::new(inode))));
        }
        let item = (len > 0).then_some(Item::Block(block));
        self.set(Key::Block(ino, index), item);
    }

    fn set(&mut self, key: Key, item: Option<Item>) {
        let block = item.as_ref().and_then(Item::block);
        let dirty = block.filter(|it| it.patch.is_some()).map_or(0, |it| it.len);
        let old = match item {
            Some(item) => {
                self.count(&key, &item);
                self.items.insert(key.clone(), item)
            }
            None => self.items.remove(&key),
        };
        if let Some(old) = old {
            self.size.data_bytes -= old.block().map_or(0, |it| u64::from(it.len));
            self.size.index_bytes -= old.index_bytes(&key);
            old.block().inspect(|it| self.counts.remove(it));
        }
        self.dirty_bytes += u64::from(dirty);
        self.dirty_bytes -= u64::from(self.changed.insert(key, dirty).unwrap_or(0));
    }

    fn count(&mut self, key: &Key, item: &Item) {
        self.size.data_bytes += item.block().map_or(0, |it| u64::from(it.len));
        self.size.index_bytes += item.index_bytes(key);
        item.block().inspect(|it| self.counts.add(it));
    }
}

fn write(block: &mut Block, start: usize, data: Bytes) {
    let patch = Patch::over(block.patch.as_ref(), start, data);
    if patch.covers(&(0..block.len as usize)) {
        block.stored = None;
    }
    block.patch = Some(patch);
}

/// Checkpoints.
impl Tree {
    /// Adds items of a checkpoint.
    pub(crate) fn extend(&mut self, items: Vec<(Key, Item)>) {
        for (key, item) in items {
            self.count(&key, &item);
            if let Key::Inode(ino) = key {
                self.last_ino = self.last_ino.max(ino.0);
            }
            self.items.insert(key, item);
        }
    }

    /// The items as they are now, and the keys that have changed since the last call.
    pub(crate) fn freeze(&mut self) -> (Items, Vec<Key>) {
        self.dirty_bytes = 0;
        let changed = std::mem::take(&mut self.changed).into_keys();
        (self.items.clone(), changed.collect())
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Forgets the empty packs that a checkpoint has retired.
    pub(crate) fn forget_packs(&mut self, is_retired: impl Fn(u64) -> bool) {
        let packs = &mut self.counts.packs;
        packs.retain(|number, bytes| *bytes > 0 || !is_retired(*number));
    }

    /// A checkpoint has stored the contents of `old` as `new`. The block may have changed since.
    pub(crate) fn rebase(&mut self, key: &Key, old: &Block, new: &Block) {
        // The new pack must be listed even if it has no block left, so that only a full count retires it.
        self.counts.add(new);
        self.counts.remove(new);
        let Some(Item::Block(block)) = self.items.get_mut(key) else {
            return;
        };
        // A block without a chunk depends on none. Otherwise its patch covers at least what the old one did.
        let is_unchanged = match (&block.patch, &old.patch) {
            (Some(patch), Some(old)) => patch.is_same(old),
            _ => false,
        };
        self.counts.remove(block);
        if is_unchanged {
            (block.stored, block.patch) = (new.stored, None);
        } else if block.stored.is_some() {
            assert_eq!(block.stored, old.stored, "only a checkpoint sets a chunk");
            block.stored = new.stored;
        }
        self.counts.add(block);
    }
}
