//! The anchors that the watcher has read together with its views. The driver looks one up by the hash of its view's
//! block, so it never judges a log by the anchor of another block.

use crate::lock;
use std::collections::VecDeque;
use std::sync::Mutex;
use synod_chain::anchor::{AnchorContract, Anchored};
use synod_chain::{Chain, ChainError};
use synod_wire::{ChainView, Hash};

/// More than the views that can wait for the driver.
const READS_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct AnchorReads {
    pub contract: Option<AnchorContract>,
    /// Oldest first.
    reads: Mutex<VecDeque<(Hash, Option<Anchored>)>>,
}

impl AnchorReads {
    pub(crate) fn new(contract: Option<AnchorContract>) -> Self {
        let reads = Mutex::default();
        Self { contract, reads }
    }

    /// The newest view and its anchor. If either cannot be read, the poll fails.
    pub(super) async fn read(
        &self,
        chain: &Chain,
    ) -> Result<(Box<ChainView>, Option<Anchored>), ChainError> {
        let (view, anchor) = match &self.contract {
            Some(contract) => chain.view_with(|block| contract.at(block)).await?,
            None => (chain.view().await?, None),
        };
        Ok((Box::new(view), anchor))
    }

    pub(super) fn is_unchanged(&self, anchor: Option<Anchored>) -> bool {
        lock(&self.reads).back().and_then(|(_, last)| *last) == anchor
    }

    pub(super) fn record(&self, block: Hash, anchor: Option<Anchored>) {
        let mut reads = lock(&self.reads);
        if reads.len() == READS_MAX {
            reads.pop_front();
        }
        reads.push_back((block, anchor));
    }

    /// The block and its anchor, if it has been read.
    pub(crate) fn at(&self, block: Hash) -> Option<(Hash, Option<Anchored>)> {
        lock(&self.reads)
            .iter()
            .copied()
            .rfind(|(hash, _)| *hash == block)
    }
}
