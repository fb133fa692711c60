//! The replicated part of the archive: where each block lies in the file, and its hash.

use crate::format::sha256::Sha256;
use crate::util::to_usize;
use serde::{Deserialize, Serialize};
use synod_wire::Hash;

/// The archive's table of contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The offset at which each block ends, and its hash.
    blocks: Vec<(u64, Hash)>,
    /// The content of the newest blocks, until the applier takes it.
    #[serde(skip)]
    fresh: Vec<(Block, Vec<u8>)>,
}

/// One row of the [`Manifest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub number: u64,
    pub offset: u64,
    pub len: u64,
    hash: Hash,
}

fn hash(bytes: &[u8]) -> Hash {
    Sha256::of(&[bytes])
}

impl Block {
    pub(crate) fn matches(&self, bytes: &[u8]) -> bool {
        hash(bytes) == self.hash
    }
}

impl Manifest {
    /// The number of blocks.
    pub fn count(&self) -> u64 {
        self.blocks.len() as u64
    }

    pub(crate) fn block(&self, number: u64) -> Option<Block> {
        let (before, rest) = self.blocks.split_at_checked(to_usize(number))?;
        let (end, hash) = *rest.first()?;
        let offset = before.last().map_or(0, |(end, _)| *end);
        Some(Block {
            number,
            offset,
            len: end.saturating_sub(offset),
            hash,
        })
    }

    pub(crate) fn append(&mut self, bytes: Vec<u8>) {
        let block = Block {
            number: self.count(),
            offset: self.blocks.last().map_or(0, |(end, _)| *end),
            len: bytes.len() as u64,
            hash: hash(&bytes),
        };
        self.blocks.push((block.offset + block.len, block.hash));
        self.fresh.push((block, bytes));
    }

    pub(crate) fn take_fresh(&mut self) -> Vec<(Block, Vec<u8>)> {
        std::mem::take(&mut self.fresh)
    }
}
