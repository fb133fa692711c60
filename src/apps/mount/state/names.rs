//! The calls that find, add and move names.

use super::{Listing, Node, Outcome, State, Waiter};
use crate::sqlite;
use bytes::Bytes;
use fuser::{FileAttr, INodeNo};
use synod_volume::files::{self, New, Rename};
use synod_volume::{Change, Ino, Kind, ROOT};

impl State {
    pub(crate) fn lookup(&mut self, parent: Ino, name: &Bytes) -> Outcome<FileAttr> {
        match files::lookup(self.volume.tree(), parent, name)? {
            Some(ino) => self.remember(ino, parent, name),
            // Inode 0 lets the kernel cache the absence. SQLite looks for its journals before each transaction.
            None => Ok(FileAttr {
                ino: INodeNo(0),
                ..self.stat(parent)?
            }),
        }
    }

    /// Counts a reply that gives the kernel this inode.
    pub(super) fn remember(&mut self, ino: Ino, parent: Ino, name: &Bytes) -> Outcome<FileAttr> {
        let node = self.nodes.entry(ino).or_insert(Node {
            is_name_cached: false,
            lookups: 0,
            parent,
            name: Bytes::new(),
            is_cached: false,
        });
        node.lookups += 1;
        (node.parent, node.name) = (parent, name.clone());
        let found = self.stat(ino);
        let is_cached = self.may_cache_reply();
        self.nodes
            .entry(ino)
            .and_modify(|it| it.is_name_cached |= is_cached);
        found
    }

    pub(crate) fn forget(&mut self, ino: Ino, lookups: u64) -> Outcome<()> {
        if let Some(node) = self.nodes.get_mut(&ino).filter(|it| it.lookups > lookups) {
            node.lookups -= lookups;
            return Ok(());
        }
        if self.inode(ino)?.links == 0 {
            self.submit(vec![Change::Inode(ino, None)], 0)?;
            self.truncations.remove(&ino);
        }
        self.nodes.remove(&ino);
        Ok(())
    }

    /// `target` is for a symbolic link.
    pub(crate) fn make(
        &mut self,
        parent: Ino,
        name: &Bytes,
        new: New,
        target: &[u8],
    ) -> Outcome<FileAttr> {
        let ino = self.change(&[], |it| {
            let ino = it.create(parent, name, new)?;
            if new.kind == Kind::Symlink {
                it.set_target(ino, target)?;
            }
            Ok(ino)
        })?;
        self.remember(ino, parent, name)
    }

    pub(crate) fn link(&mut self, ino: Ino, parent: Ino, name: &Bytes) -> Outcome<FileAttr> {
        self.change(&[ino], |it| it.link(ino, parent, name))?;
        self.remember(ino, parent, name)
    }

    pub(crate) fn rename(
        &mut self,
        from: &(Ino, Bytes),
        to: &(Ino, Bytes),
        how: Rename,
    ) -> Outcome<()> {
        // A new name must not show the contents that a truncation has removed.
        let sources = if how == Rename::Exchange {
            &[from, to][..]
        } else {
            &[from]
        };
        let tree = self.volume.tree();
        let moved = Vec::from_iter(sources.iter().filter_map(|it| tree.lookup(it.0, &it.1)));
        self.change(&moved, |it| {
            it.rename((from.0, &from.1), (to.0, &to.1), how)
        })?;
        let has_outsiders = self.has_outsiders();
        for (ino, place) in moved.iter().zip([to, from]) {
            if let Some(node) = self.nodes.get_mut(ino) {
                (node.parent, node.name) = place.clone();
                // The kernel moves a cached name without asking again.
                if has_outsiders && node.is_name_cached {
                    self.need.waiter = Waiter::Call;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn open_listing(&mut self) -> u64 {
        self.opened += 1;
        self.opened
    }

    pub(crate) fn listing(&mut self, ino: Ino, handle: u64, offset: u64) -> Listing {
        if let Some(listing) = self.listings.get(&handle).filter(|_| offset > 0) {
            return listing.clone();
        }
        self.observe(ino);
        let (tree, parent) = (
            self.volume.tree(),
            self.nodes.get(&ino).map_or(ROOT, |it| it.parent),
        );
        let dots = [(".", ino), ("..", parent)]
            .map(|(name, ino)| (Bytes::from(name), ino, Kind::Directory));
        let entries = tree.entries(ino);
        let entries =
            entries.filter_map(|(name, ino)| Some((name.clone(), ino, tree.inode(ino)?.kind)));
        let listing = Listing::from_iter(dots.into_iter().chain(entries));
        self.listings.insert(handle, listing.clone());
        listing
    }

    pub(crate) fn close_listing(&mut self, handle: u64) {
        self.listings.remove(&handle);
    }

    /// The name under which the kernel last found an inode, if it still has it.
    pub(super) fn name(&self, ino: Ino) -> Option<(Ino, &[u8])> {
        let Node { parent, name, .. } = self.nodes.get(&ino)?;
        (self.volume.tree().lookup(*parent, name) == Some(ino)).then_some((*parent, name))
    }
}

impl sqlite::Files for State {
    type Ino = Ino;

    fn find(&self, parent: Ino, name: &[u8]) -> Option<Ino> {
        self.volume.tree().lookup(parent, name)
    }

    fn bytes(&self, ino: Ino, offset: u64, len: u64) -> Option<Vec<u8>> {
        match self.truncations.contains_key(&ino) {
            true => None,
            false => self.volume.read(ino, offset, len).run_cached(&*self.bucket),
        }
    }
}
