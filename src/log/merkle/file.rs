//! The file `leaves`: a header if it has been pruned, and then 32 bytes for each entry.
//!
//! The header holds the *base*, which is the tree over the pruned leaves: its size as a big-endian u64, the roots of its
//! perfect subtrees, and a checksum. A file with a damaged header reads as wrong leaves, which the next proof detects.

use super::tree::Tree;
use crate::storage::folder::{Folder, Page};
use crate::util::to_usize;
use sha2::{Digest, Sha256};
use std::io::{self, Read};
use synod_wire::Hash;

pub(crate) const FILE: &str = "leaves";
pub(crate) const DRAFT: &str = "leaves.new";
pub(crate) const LEAF_LEN: u64 = 32;
/// A rewrite copies and syncs this many leaves at a time, so that it does not delay the log's syncs.
const COPY_LEN: u64 = 1 << 16;
/// A rewrite leaves this much space for the log.
const RESERVE_BYTES: u64 = 64 << 20;

/// Empty for an empty base.
pub(crate) fn header(base: &Tree) -> Vec<u8> {
    if base.size() == 0 {
        return Vec::new();
    }
    let mut bytes = base.size().to_be_bytes().to_vec();
    bytes.extend(base.edge().iter().flat_map(|root| root.0));
    let checksum = Sha256::new_with_prefix("synod/leaves/v1").chain_update(&bytes);
    bytes.extend(checksum.finalize());
    bytes
}

/// `None` unless the input begins with a valid header.
pub(crate) fn read_header(input: &mut dyn Read) -> io::Result<Option<Tree>> {
    let mut bytes = Vec::new();
    input.take(8).read_to_end(&mut bytes)?;
    let Some(size) = bytes.first_chunk().copied().map(u64::from_be_bytes) else {
        return Ok(None);
    };
    input
        .take(header_len(size).saturating_sub(8))
        .read_to_end(&mut bytes)?;
    let mut edge = hashes(&bytes[8..]);
    edge.pop();
    let base = Tree::from_edge(size, edge);
    Ok((base.holds_together() && header(&base) == bytes).then_some(base))
}

fn header_len(pruned: u64) -> u64 {
    match pruned {
        0 => 0,
        _ => 8 + LEAF_LEN * u64::from(pruned.count_ones() + 1),
    }
}

fn hashes(bytes: &[u8]) -> Vec<Hash> {
    bytes.as_chunks().0.iter().copied().map(Hash).collect()
}

/// An open file. It stays readable after a rewrite has replaced it.
pub(crate) struct LeafFile {
    pub page: Box<dyn Page>,
    pub base: Tree,
}

impl LeafFile {
    /// Creates the file if it is missing.
    pub(crate) fn open(folder: &dyn Folder) -> io::Result<Self> {
        let page = folder.open(FILE)?;
        let mut bytes = vec![0; to_usize(page.size()?.min(header_len(u64::MAX)))];
        page.get(0, &mut bytes)?;
        let base = read_header(&mut bytes.as_slice())?.unwrap_or_default();
        Ok(Self { page, base })
    }

    /// `None` if the entry's leaf is pruned.
    fn offset(&self, index: u64) -> Option<u64> {
        let before = index.checked_sub(1)?.checked_sub(self.base.size())?;
        Some(
            before
                .saturating_mul(LEAF_LEN)
                .saturating_add(header_len(self.base.size())),
        )
    }

    /// Up to `len` leaves from entry `first` on. Empty if that leaf is not in the file.
    pub(crate) fn read(&self, first: u64, len: u64) -> io::Result<Vec<Hash>> {
        let size = self.page.size()?;
        let Some(offset) = self.offset(first).filter(|offset| *offset < size) else {
            return Ok(Vec::new());
        };
        let mut bytes = vec![0; to_usize((size - offset).min(len * LEAF_LEN))];
        self.page.get(offset, &mut bytes)?;
        Ok(hashes(&bytes))
    }

    /// Skips the leaves that are pruned, and does not sync.
    pub(crate) fn write(&self, first: u64, leaves: &[Hash]) -> io::Result<()> {
        let skipped = self.base.size().saturating_sub(first - 1);
        let kept = leaves.iter().skip(to_usize(skipped));
        let bytes: Vec<u8> = kept.flat_map(|leaf| leaf.0).collect();
        match self.offset(first.saturating_add(skipped)) {
            Some(offset) => self.page.put(offset, &bytes),
            None => Ok(()),
        }
    }

    /// Replaces the file with one that has this base and the leaves after entry `after`. A power loss leaves either
    /// file complete. Nothing may write meanwhile.
    pub(crate) fn rewrite(&self, folder: &dyn Folder, base: Tree, after: u64) -> io::Result<()> {
        // A crash may have left a draft.
        folder.remove(DRAFT)?;
        let mut next = after.max(self.base.size()).saturating_add(1);
        let needed = self
            .page
            .size()?
            .saturating_sub(self.offset(next).unwrap_or(0));
        let needed = needed.saturating_add(needed.min(RESERVE_BYTES));
        if folder.free_bytes().is_some_and(|free| free < needed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let page = folder.open(DRAFT)?;
        let draft = Self { page, base };
        let mut replace = || {
            draft.page.put(0, &header(&draft.base))?;
            loop {
                draft.page.sync()?;
                let leaves = self.read(next, COPY_LEN)?;
                if leaves.is_empty() {
                    return folder.rename(DRAFT, FILE);
                }
                draft.write(next, &leaves)?;
                next += leaves.len() as u64;
            }
        };
        replace().inspect_err(|_| drop(folder.remove(DRAFT)))?;
        folder.sync()
    }
}
