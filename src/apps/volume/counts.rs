//! Running totals of a tree's blocks, which spare most checkpoints a scan of the index.
//!
//! A running total could drift, so it never frees a pack. A pack whose total falls to 0 stays listed, and that makes the
//! next checkpoint count all blocks.

use crate::item::Block;
use std::collections::BTreeMap;

#[derive(Clone, Default)]
pub(crate) struct Counts {
    /// The bytes that the blocks need of each pack, by number.
    pub packs: BTreeMap<u64, u64>,
    /// The number of blocks with a patch.
    pub patched: usize,
}

impl Counts {
    pub(crate) fn add(&mut self, block: &Block) {
        self.patched += usize::from(block.patch.is_some());
        if let Some(pointer) = block.stored {
            *self.packs.entry(pointer.pack).or_default() += u64::from(pointer.len);
        }
    }

    pub(crate) fn remove(&mut self, block: &Block) {
        self.patched -= usize::from(block.patch.is_some());
        if let Some(pointer) = block.stored {
            let bytes = self.packs.entry(pointer.pack).or_default();
            *bytes = bytes.saturating_sub(pointer.len.into());
        }
    }

    /// Whether a pack seems to have lost its last block.
    pub(crate) fn has_empty_pack(&self) -> bool {
        self.packs.values().any(|bytes| *bytes == 0)
    }

    /// The packs that still have blocks.
    pub(crate) fn live(&self) -> BTreeMap<u64, u64> {
        let mut live = self.packs.clone();
        live.retain(|_, bytes| *bytes > 0);
        live
    }
}
