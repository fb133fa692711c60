//! The file operations, and the record of what they have changed.

use crate::error::Error;
use crate::item::{
    Attributes, BLOCK_BYTES, Change, Ino, Inode, Key, Kind, ROOT, Value, cost_bytes,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The longest name of a directory entry.
pub const NAME_BYTES_MAX: usize = 255;
const FILE_BYTES_MAX: u64 = 1 << 40;
/// No quota limits a deleted file that is still open.
const LOCAL_FILE_BYTES_MAX: u64 = 256 << 20;
const SET_GROUP_ID: u16 = 0o2000;

/// A file tree. Like any Linux file system, it leaves some checks to the kernel: permissions, the types of the
/// operands, and that a directory does not move into itself.
pub struct Tree {
    items: BTreeMap<Key, Value>,
    next_ino: u64,
    now_ns: i64,
    /// The current operation may grow into the reserve.
    is_exempt: bool,
    /// The items that the current operation has changed, as they were before it.
    undo: BTreeMap<Key, Option<Value>>,
    /// The items that earlier operations have changed since the last commit.
    deferred: BTreeSet<Key>,
}

/// Reads.
impl Tree {
    /// An inode.
    pub fn inode(&self, ino: Ino) -> Result<Inode, Error> {
        match self.items.get(&Key::Inode(ino)) {
            Some(Value::Inode(inode)) => Ok(*inode),
            _ => Err(Error::NotFound),
        }
    }

    /// The inode that a name refers to.
    pub fn lookup(&self, parent: Ino, name: &[u8]) -> Result<Ino, Error> {
        match self.items.get(&Key::entry(parent, name)) {
            Some(Value::Entry(ino)) => Ok(*ino),
            _ if name.len() > NAME_BYTES_MAX => Err(Error::NameTooLong),
            _ => Err(Error::NotFound),
        }
    }

    /// A directory's entries, sorted by name.
    pub fn entries(&self, parent: Ino) -> impl Iterator<Item = (&Bytes, Ino)> {
        self.items
            .range(Key::entry(parent, b"")..)
            .map_while(move |item| match item {
                (Key::Entry(within, name), Value::Entry(ino)) if *within == parent => {
                    Some((name, *ino))
                }
                _ => None,
            })
    }

    /// Up to `len` bytes of a file, or of a link's target.
    pub fn read(&self, ino: Ino, offset: u64, len: u64) -> Result<Vec<u8>, Error> {
        let len = len.min(self.inode(ino)?.size.saturating_sub(offset)) as usize;
        let mut data = Vec::with_capacity(len);
        while data.len() < len {
            let (index, start, count) = span(offset + data.len() as u64, len - data.len());
            let (block, end) = (self.block(ino, index), data.len() + count);
            data.extend_from_slice(
                &block[start.min(block.len())..(start + count).min(block.len())],
            );
            data.resize(end, 0);
        }
        Ok(data)
    }

    /// The parts of a file that are not holes, with their offsets.
    pub fn extents(&self, ino: Ino) -> impl Iterator<Item = (u64, &Bytes)> {
        self.items
            .range(Key::blocks_beyond(ino, 0))
            .filter_map(|item| match item {
                (Key::Block(_, index), Value::Block(data)) => Some((index * BLOCK_BYTES, data)),
                _ => None,
            })
    }

    fn block(&self, ino: Ino, index: u64) -> &[u8] {
        match self.items.get(&Key::Block(ino, index)) {
            Some(Value::Block(data)) => data,
            _ => &[],
        }
    }
}

/// Writes.
impl Tree {
    /// A tree with an empty top directory.
    pub fn new(attributes: Attributes) -> Self {
        let mut tree = Self::of(BTreeMap::new());
        tree.allocate(Kind::Directory, attributes, 1);
        tree
    }

    /// Creates an empty inode with a name.
    pub fn create(
        &mut self,
        parent: Ino,
        name: &[u8],
        kind: Kind,
        mut attributes: Attributes,
    ) -> Result<Ino, Error> {
        let inherited = self.inode(parent)?.attributes;
        if inherited.mode & SET_GROUP_ID != 0 {
            attributes.gid = inherited.gid;
            if kind == Kind::Directory {
                attributes.mode |= SET_GROUP_ID;
            }
        }
        let ino = self.allocate(kind, attributes, 0);
        self.link(ino, parent, name).map(|()| ino)
    }

    /// Gives an inode another name.
    pub fn link(&mut self, ino: Ino, parent: Ino, name: &[u8]) -> Result<(), Error> {
        match self.lookup(parent, name) {
            Ok(_) => return Err(Error::Exists),
            Err(Error::NotFound) if self.inode(ino)?.is_local => return Err(Error::Local),
            Err(Error::NotFound) => {}
            Err(why) => return Err(why),
        }
        self.set(Key::entry(parent, name), Some(Value::Entry(ino)));
        self.update(ino, |inode| inode.links += 1)?;
        self.touch(parent)
    }

    /// Removes a name. An inode without names stays usable until [`crate::Directory::forget`].
    pub fn remove(&mut self, parent: Ino, name: &[u8]) -> Result<(), Error> {
        if self.entries(self.lookup(parent, name)?).next().is_some() {
            return Err(Error::NotEmpty);
        }
        self.unlink(parent, name)
    }

    /// Moves a name, and replaces the target if it exists.
    pub fn rename(&mut self, from: (Ino, &[u8]), to: (Ino, &[u8])) -> Result<(), Error> {
        let ino = self.lookup(from.0, from.1)?;
        match self.lookup(to.0, to.1) {
            Ok(target) if target == ino => return Ok(()),
            Ok(_) => self.remove(to.0, to.1)?,
            Err(_) => {}
        }
        self.link(ino, to.0, to.1)?;
        self.unlink(from.0, from.1)
    }

    /// Writes to a file, or sets a new link's target.
    pub fn write(&mut self, ino: Ino, mut offset: u64, mut data: &[u8]) -> Result<(), Error> {
        let end = offset.saturating_add(data.len() as u64);
        if end > LOCAL_FILE_BYTES_MAX && self.inode(ino)?.is_local {
            return Err(Error::TooLarge);
        }
        self.resize(ino, end.max(self.inode(ino)?.size))?;
        while !data.is_empty() {
            let (index, start, count) = span(offset, data.len());
            let old = self.block(ino, index);
            let mut block = vec![0; old.len().max(start + count)];
            block[..old.len()].copy_from_slice(old);
            block[start..start + count].copy_from_slice(&data[..count]);
            self.set(Key::Block(ino, index), Some(Value::Block(block.into())));
            (offset, data) = (offset + count as u64, &data[count..]);
        }
        Ok(())
    }

    /// Truncates a file, or extends it with a hole.
    pub fn resize(&mut self, ino: Ino, size: u64) -> Result<(), Error> {
        if size > FILE_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        while let Some((key, _)) = self.items.range(Key::blocks_beyond(ino, size)).next() {
            self.set(key.clone(), None);
        }
        let (index, len, _) = span(size, 0);
        if self.block(ino, index).len() > len {
            let kept = Bytes::copy_from_slice(&self.block(ino, index)[..len]);
            self.set(Key::Block(ino, index), Some(Value::Block(kept)));
        }
        self.update(ino, |inode| inode.size = size)?;
        self.touch(ino)
    }

    /// Sets the owner, the permissions and the time.
    pub fn set_attributes(&mut self, ino: Ino, attributes: Attributes) -> Result<(), Error> {
        self.update(ino, |inode| inode.attributes = attributes)
    }

    /// Stops replicating a file that has one name. It is gone after the next start.
    pub fn make_local(&mut self, parent: Ino, name: &[u8]) -> Result<(), Error> {
        let ino = self.lookup(parent, name)?;
        self.undo
            .entry(Key::entry(parent, name))
            .or_insert(Some(Value::Entry(ino)));
        self.update(ino, |inode| inode.is_local = inode.links == 1)
    }

    fn allocate(&mut self, kind: Kind, attributes: Attributes, links: u32) -> Ino {
        let ino = Ino(self.next_ino);
        self.next_ino += 1;
        let inode = Inode {
            kind,
            attributes,
            size: 0,
            links,
            is_local: false,
        };
        self.set(Key::Inode(ino), Some(Value::Inode(inode)));
        ino
    }

    fn unlink(&mut self, parent: Ino, name: &[u8]) -> Result<(), Error> {
        self.update(self.lookup(parent, name)?, |inode| {
            inode.links -= 1;
            inode.is_local |= inode.links == 0;
        })?;
        self.set(Key::entry(parent, name), None);
        self.touch(parent)
    }

    fn touch(&mut self, ino: Ino) -> Result<(), Error> {
        let now_ns = self.now_ns;
        self.update(ino, |inode| inode.attributes.modified_ns = now_ns)
    }

    fn update(&mut self, ino: Ino, change: impl FnOnce(&mut Inode)) -> Result<(), Error> {
        let mut inode = self.inode(ino)?;
        change(&mut inode);
        self.set(Key::Inode(ino), Some(Value::Inode(inode)));
        Ok(())
    }

    fn set(&mut self, key: Key, value: Option<Value>) {
        let old = self.replace(key.clone(), value);
        self.undo.entry(key).or_insert(old);
    }

    fn replace(&mut self, key: Key, value: Option<Value>) -> Option<Value> {
        match value {
            Some(value) => self.items.insert(key, value),
            None => self.items.remove(&key),
        }
    }
}

/// The bookkeeping of commits.
impl Tree {
    pub(crate) fn of(items: BTreeMap<Key, Value>) -> Self {
        let next_ino = match items.range(..=Key::Inode(Ino(u64::MAX))).next_back() {
            Some((Key::Inode(last), _)) => last.0 + 1,
            _ => ROOT.0,
        };
        Self {
            items,
            next_ino,
            now_ns: 0,
            is_exempt: false,
            undo: BTreeMap::new(),
            deferred: BTreeSet::new(),
        }
    }

    pub(crate) fn begin(&mut self, now_ns: i64) {
        (self.now_ns, self.is_exempt) = (now_ns, false);
    }

    pub(crate) fn exempt(&mut self) {
        self.is_exempt = true;
    }

    /// Everything that has changed since the last commit, except the blocks that an inode's change deletes.
    pub(crate) fn changes(&self) -> Vec<Change> {
        let earlier = self
            .deferred
            .iter()
            .filter(|key| !self.undo.contains_key(key));
        let keys = earlier.chain(self.undo.keys()).filter(|key| match **key {
            Key::Block(ino, index) => self
                .inode(ino)
                .is_ok_and(|it| !it.is_local && index * BLOCK_BYTES < it.size),
            Key::Inode(_) | Key::Entry(..) => true,
        });
        keys.map(|key| (key.clone(), self.replicated(key).cloned()))
            .collect()
    }

    /// Whether the current operation needs more space than it frees.
    pub(crate) fn has_grown(&self) -> bool {
        let cost = |key: &Key, value: Option<&Value>| value.map_or(0, |_| cost_bytes(key, value));
        let before: u64 = self
            .undo
            .iter()
            .map(|(key, old)| cost(key, old.as_ref()))
            .sum();
        let after: u64 = self
            .undo
            .keys()
            .map(|key| cost(key, self.replicated(key)))
            .sum();
        after > before && !self.is_exempt
    }

    pub(crate) fn defer(&mut self) {
        self.deferred
            .extend(std::mem::take(&mut self.undo).into_keys());
    }

    pub(crate) fn committed(&mut self) {
        self.undo.clear();
        self.deferred.clear();
    }

    pub(crate) fn roll_back(&mut self) {
        for (key, old) in std::mem::take(&mut self.undo) {
            self.replace(key, old);
        }
    }

    pub(crate) fn forget(&mut self, ino: Ino) {
        if self.inode(ino).is_ok_and(|inode| inode.links == 0) {
            self.items.remove(&Key::Inode(ino));
            self.items
                .extract_if(Key::blocks_beyond(ino, 0), |_, _| true)
                .for_each(drop);
        }
    }

    fn replicated(&self, key: &Key) -> Option<&Value> {
        let value = self.items.get(key)?;
        let ino = match (key, value) {
            (_, Value::Entry(target)) => *target,
            (Key::Inode(ino) | Key::Block(ino, _) | Key::Entry(ino, _), _) => *ino,
        };
        (!self.inode(ino).ok()?.is_local).then_some(value)
    }
}

/// The block that holds an offset, the position in it, and how many of `len` bytes it has room for.
fn span(offset: u64, len: usize) -> (u64, usize, usize) {
    let start = (offset % BLOCK_BYTES) as usize;
    (
        offset / BLOCK_BYTES,
        start,
        len.min(BLOCK_BYTES as usize - start),
    )
}
