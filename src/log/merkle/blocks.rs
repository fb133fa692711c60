//! A cache of the roots over blocks of leaves, so that a proof does not hash every leaf: about 3,000 hashes for 10⁶
//! entries. When the cache is full, neighbouring blocks are merged.

use super::tree::{Tree, above};
use crate::util::to_usize;
use std::ops::Range;
use synod_wire::Hash;

/// Leaves of a block at first; a power of two, as everything that grows out of it.
const LEN_MIN: u64 = 1 << 10;
/// Roots that are kept, 128 KiB; even.
const ROOTS_LEN_MAX: usize = 1 << 12;

pub struct Blocks {
    len: u64,
    /// From the first leaf on, without a gap.
    roots: Vec<Hash>,
}

impl Default for Blocks {
    fn default() -> Self {
        Self {
            len: LEN_MIN,
            roots: Vec::new(),
        }
    }
}

impl Blocks {
    /// The leaves, counted from 0, whose root is wanted next, if so many are there.
    pub fn next(&self, size: u64) -> Option<Range<u64>> {
        let start = self.len * self.roots.len() as u64;
        let end = start + self.len;
        (end <= size).then_some(start..end)
    }

    /// The root over [`Self::next`].
    pub fn push(&mut self, root: Hash) {
        self.roots.push(root);
        if self.roots.len() == ROOTS_LEN_MAX {
            let (pairs, _) = self.roots.as_chunks::<2>();
            self.roots = pairs.iter().map(|[l, r]| above(*l, *r)).collect();
            self.len *= 2;
        }
    }

    /// The tree over these leaves as far as whole blocks go from its start on; the leaves behind them are still to be pushed.
    pub fn over(&self, leaves: &Range<u64>) -> Tree {
        let mut tree = Tree::default();
        if leaves.start.is_multiple_of(self.len) {
            let [from, to] = [leaves.start, leaves.end].map(|end| to_usize(end / self.len));
            let roots = self.roots.iter().take(to).skip(from);
            roots.for_each(|root| tree.push_leaf(*root));
        }
        tree.of_blocks(self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn however_long_the_log_is_no_more_roots_are_kept_and_they_make_its_root() {
        let mut all = Tree::default();
        // as if a block of the first length were a leaf
        let first = (0..3 * ROOTS_LEN_MAX).map(|place| {
            all.push(&[&place.to_be_bytes()]);
            all.last()
        });
        let first: Vec<Hash> = first.collect();
        let size = LEN_MIN * first.len() as u64;
        let mut blocks = Blocks::default();
        while let Some(next) = blocks.next(size) {
            let [from, to] = [next.start, next.end].map(|end| to_usize(end / LEN_MIN));
            let mut tree = Tree::default();
            for root in &first[from..to] {
                tree.push_leaf(*root);
            }
            blocks.push(tree.root());
            assert!(blocks.roots.len() < ROOTS_LEN_MAX);
        }
        assert_eq!(blocks.len, 4 * LEN_MIN);
        let tree = blocks.over(&(0..size));
        assert_eq!((tree.size(), tree.root()), (size, all.root()));
    }
}
