//! The Merkle tree of RFC 6962, section 2.1. Only the right edge is kept: the roots of its perfect subtrees, largest
//! first.
//!
//! At feature level 1, a leaf is the entry's index (u64, big-endian), one byte for its kind, and its canonical bytes.
//! The kinds are 0 for a blank entry, 1 for a normal entry and 2 for a Raft configuration. At a higher level, a leaf is
//! a [`synod_proof::EntryLeaf`].

use crate::format::types::{Membership, Payload};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use synod_proof::merkle::leaf;
use synod_wire::Hash;

pub(crate) use synod_proof::merkle::above;

/// The kind byte of a normal entry.
const ENTRY: u8 = 1;

/// An append-only Merkle tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tree {
    size: u64,
    edge: Vec<Hash>,
    last: Hash,
}

impl Tree {
    /// The number of leaves.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The root. An empty tree has the hash of the empty string.
    pub fn root(&self) -> Hash {
        let mut smaller = self.edge.iter().rev().copied();
        let Some(last) = smaller.next() else {
            return Hash(Sha256::digest([]).into());
        };
        smaller.fold(last, |right, left| above(left, right))
    }

    /// Whether there is one perfect subtree for each set bit of the size. Check this on a tree from another node.
    pub fn holds_together(&self) -> bool {
        self.edge.len() == self.size.count_ones() as usize
    }

    /// The newest leaf's hash.
    pub fn last(&self) -> Hash {
        self.last
    }

    /// Appends a leaf with this content.
    pub fn push(&mut self, parts: &[&[u8]]) {
        self.push_leaf(leaf(parts));
    }

    /// Appends a leaf with this hash.
    pub fn push_leaf(&mut self, leaf: Hash) {
        let mut hash = leaf;
        self.last = leaf;
        // Each trailing one bit of the size is a perfect subtree that the new leaf merges with.
        for _ in 0..self.size.trailing_ones() {
            let left = self.edge.pop().expect("one tree for each bit of the size");
            hash = above(left, hash);
        }
        self.edge.push(hash);
        self.size += 1;
    }

    /// The inverse of [`Self::edge`]. The newest leaf is unknown.
    pub(crate) fn from_edge(size: u64, edge: Vec<Hash>) -> Self {
        let last = Hash::ZERO;
        Self { size, edge, last }
    }

    /// The roots of its perfect subtrees, largest first.
    pub(crate) fn edge(&self) -> &[Hash] {
        &self.edge
    }
}

/// The kind of a normal entry whose digest stands for its bytes.
pub(crate) const ENTRY_DIGEST: u8 = 4;

/// The kind and the canonical bytes of an entry.
pub(crate) fn content(payload: &Payload) -> (u8, Cow<'_, [u8]>) {
    match payload {
        Payload::Blank => (0, Cow::default()),
        Payload::Normal(entry) => (ENTRY, entry.as_bytes().into()),
        Payload::Membership(voters) => (2, of_voters(voters).into()),
    }
}

/// The leaf of a normal entry that was applied at feature level 1, from its index and its canonical bytes.
pub fn entry_leaf(index: u64, bytes: &[u8]) -> Hash {
    leaf(&[&index.to_be_bytes(), &[ENTRY], bytes])
}

/// The size and ids of each voter set, and then of all nodes.
fn of_voters(voters: &Membership) -> Vec<u8> {
    let mut bytes = Vec::new();
    for set in voters.sets.iter().chain([&voters.nodes]) {
        bytes.extend((set.len() as u64).to_be_bytes());
        set.iter().for_each(|id| bytes.extend(id.to_be_bytes()));
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test vectors of Certificate Transparency's implementations.
    #[test]
    fn the_roots_are_those_of_rfc_6962() {
        let leaves: [&[u8]; 8] = [
            &[],
            &[0x00],
            &[0x10],
            &[0x20, 0x21],
            &[0x30, 0x31],
            &[0x40, 0x41, 0x42, 0x43],
            &[0x50, 0x51, 0x52, 0x53, 0x54, 0x55, 0x56, 0x57],
            &[
                0x60, 0x61, 0x62, 0x63, 0x64, 0x65, 0x66, 0x67, 0x68, 0x69, 0x6a, 0x6b, 0x6c, 0x6d,
                0x6e, 0x6f,
            ],
        ];
        let roots = [
            "6e340b9cffb37a989ca544e6bb780a2c78901d3fb33738768511a30617afa01d",
            "fac54203e7cc696cf0dfcb42c92a1d9dbaf70ad9e621f4bd8d98662f00e3c125",
            "aeb6bcfe274b70a14fb067a5e5578264db0fa9b51af5e0ba159158f329e06e77",
            "d37ee418976dd95753c1c73862b9398fa2a2cf9b4ff0fdfe8b30cd95209614b7",
            "4e3bbb1f7b478dcfe71fb631631519a3bca12c9aefca1612bfce4c13a86264d4",
            "76e67dadbcdf1e10e1b74ddc608abd2f98dfb16fbce75277b5232a127f2087ef",
            "ddb89be403809e325750d3d263cd78929c2942b7942a34b77e122c9594a74c8c",
            "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328",
        ];
        let mut tree = Tree::default();
        let nothing = "0xe3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(tree.root().to_string(), nothing);
        for (leaf, root) in leaves.iter().zip(roots) {
            tree.push(&[leaf]);
            assert_eq!(
                tree.root().to_string(),
                format!("0x{root}"),
                "{} leaves",
                tree.size()
            );
        }
    }
}
