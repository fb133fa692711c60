//! The hashes of an RFC 6962 Merkle tree, and its inclusion proofs (RFC 9162, section 2.1.3).

use crate::ids::Hash;
use sha2::{Digest, Sha256};
use std::ops::Range;

/// The hash of a leaf whose bytes are the concatenated parts.
pub fn leaf(parts: &[&[u8]]) -> Hash {
    let mut digest = Sha256::new().chain_update([0]);
    parts.iter().for_each(|part| digest.update(part));
    Hash(digest.finalize().into())
}

/// The hash of the parent of two nodes.
pub fn above(left: Hash, right: Hash) -> Hash {
    let digest = Sha256::new().chain_update([1]).chain_update(left.0);
    Hash(digest.chain_update(right.0).finalize().into())
}

/// The root of the tree over these leaf hashes.
pub fn root(leaves: &[Hash]) -> Hash {
    match leaves {
        [] => Hash(Sha256::digest([]).into()),
        [only] => *only,
        _ => {
            let (left, right) = leaves.split_at(1 << (leaves.len() - 1).ilog2());
            above(root(left), root(right))
        }
    }
}

/// The path from one leaf to the root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The leaf's position, from 1.
    pub index: u64,
    /// The number of leaves.
    pub size: u64,
    /// The siblings on the path, starting with the leaf's own.
    pub path: Vec<Hash>,
}

impl Proof {
    /// Builds the proof for an index from 1 to `size`. `root_of` returns the root of a range of leaves, counted from 0.
    pub fn make<E>(
        index: u64,
        size: u64,
        mut root_of: impl FnMut(Range<u64>) -> Result<Hash, E>,
    ) -> Result<Self, E> {
        let (mut from, mut to) = (0, size);
        let mut path = Vec::new();
        while to - from > 1 {
            // The left subtree has the largest power of two that is smaller than the range.
            let middle = from + (1_u64 << (to - from - 1).ilog2());
            if index <= middle {
                path.push(root_of(middle..to)?);
                to = middle;
            } else {
                path.push(root_of(from..middle)?);
                from = middle;
            }
        }
        path.reverse();
        Ok(Self { index, size, path })
    }

    /// The root that the path yields for this leaf, or `None` if the path does not fit the index and size.
    pub fn root(&self, leaf: Hash) -> Option<Hash> {
        let mut position = self.index.checked_sub(1)?;
        let mut last = self.size.checked_sub(1)?;
        if position > last {
            return None;
        }
        let mut root = leaf;
        for sibling in &self.path {
            if last == 0 {
                return None;
            }
            if position % 2 == 1 || position == last {
                root = above(*sibling, root);
                // The last node of a level moves up until it has a left sibling.
                while position != 0 && position % 2 == 0 {
                    (position, last) = (position / 2, last / 2);
                }
            } else {
                root = above(root, *sibling);
            }
            (position, last) = (position / 2, last / 2);
        }
        (last == 0).then_some(root)
    }
}
