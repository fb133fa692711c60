//! Computes the roots of subtrees from the base and the leaves, and caches the large ones. Ranges count leaves from 0.

use super::tree::{Tree, above};
use super::view::LeafView;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use synod_wire::Hash;

/// The smallest subtree that is cached. It doubles whenever the cache is full.
pub(super) const CACHED_LEN_MIN: u64 = 1 << 10;
const CACHED_MAX: usize = 1 << 13;

/// Roots by the start and the end of their ranges.
type Roots = BTreeMap<(u64, u64), Hash>;

pub(super) enum NoRoot {
    Pruned,
    /// The file ends too early, or has a hole.
    Truncated,
    Disk(io::Error),
}

#[derive(Default)]
pub(super) struct Subtrees {
    cached: Roots,
    /// How often the cache has been full.
    doublings: u32,
    /// Pruned leaves that can still be proved, and the siblings on their paths.
    pinned: Roots,
}

impl Subtrees {
    /// The range must be a node of an RFC 6962 tree.
    pub(super) fn root(&mut self, view: &LeafView, range: Range<u64>) -> Result<Hash, NoRoot> {
        let (key, len) = ((range.start, range.end), range.end - range.start);
        if let Some(root) = self.cached.get(&key).or(self.pinned.get(&key)) {
            return Ok(*root);
        }
        if range.end <= view.pruned() && len.is_power_of_two() {
            let base = view.base();
            let found = edge_ranges(base.size()).position(|it| it == range);
            return found.map(|at| base.edge()[at]).ok_or(NoRoot::Pruned);
        }
        let root = if range.start >= view.pruned() && len <= CACHED_LEN_MIN {
            hash_leaves(view, range)?
        } else {
            let [left, right] = children(range);
            above(self.root(view, left)?, self.root(view, right)?)
        };
        self.cache(key, root);
        Ok(root)
    }

    fn cache(&mut self, (start, end): (u64, u64), root: Hash) {
        let len_min = CACHED_LEN_MIN << self.doublings;
        if (end - start).is_power_of_two() && end - start >= len_min {
            self.cached.insert((start, end), root);
        }
        if self.cached.len() >= CACHED_MAX {
            self.doublings += 1;
            self.cached.retain(|(start, end), _| end - start > len_min);
        }
    }

    /// Keeps the leaves in these ranges provable after the first `size` are pruned. It replaces the earlier pins.
    pub(super) fn pin(&mut self, view: &LeafView, size: u64, pins: &[Range<u64>]) {
        let (mut pinned, mut open) = (Roots::new(), Vec::from_iter(edge_ranges(size)));
        while let Some(range) = open.pop() {
            let Ok(root) = self.root(view, range.clone()) else {
                continue;
            };
            pinned.insert((range.start, range.end), root);
            let is_pinned = pins
                .iter()
                .any(|pin| pin.start < range.end && range.start < pin.end);
            if is_pinned && range.end - range.start > 1 {
                open.extend(children(range));
            }
        }
        self.pinned = pinned;
    }

    /// Drops the cached roots of the first `size` leaves.
    pub(super) fn forget(&mut self, size: u64) {
        self.cached.retain(|(_, end), _| *end > size);
        self.doublings = 0;
    }
}

/// The perfect subtrees of a tree, largest first.
fn edge_ranges(size: u64) -> impl Iterator<Item = Range<u64>> {
    let bits = (0..u64::BITS)
        .rev()
        .filter(move |bit| (size >> bit) & 1 == 1);
    bits.map(move |bit| {
        let end = size >> bit << bit;
        end - (1 << bit)..end
    })
}

fn children(Range { start, end }: Range<u64>) -> [Range<u64>; 2] {
    let middle = start + (1 << (end - start - 1).ilog2());
    [start..middle, middle..end]
}

fn hash_leaves(view: &LeafView, mut range: Range<u64>) -> Result<Hash, NoRoot> {
    let mut tree = Tree::default();
    while !range.is_empty() {
        let leaves = view
            .read(range.start + 1, range.end - range.start)
            .map_err(NoRoot::Disk)?;
        if leaves.is_empty() || leaves.contains(&Hash::ZERO) {
            return Err(NoRoot::Truncated);
        }
        range.start += leaves.len() as u64;
        leaves.into_iter().for_each(|leaf| tree.push_leaf(leaf));
    }
    Ok(tree.root())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_drops_its_smallest_subtrees() {
        let (mut subtrees, blocks) = (Subtrees::default(), 2 * CACHED_MAX as u64);
        for block in 1..=blocks {
            let end = block * CACHED_LEN_MIN;
            for height in 0..=block.trailing_zeros() {
                subtrees.cache((end - (CACHED_LEN_MIN << height), end), Hash::ZERO);
                assert!(subtrees.cached.len() < CACHED_MAX);
            }
        }
        let smallest = subtrees.cached.keys().map(|(start, end)| end - start).min();
        assert_eq!(smallest, Some(4 * CACHED_LEN_MIN));
        assert_eq!(subtrees.cached.len(), CACHED_MAX - 1);
    }
}
