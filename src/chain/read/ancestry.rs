//! Which block another one descends from. Two answers of one endpoint may come from different forks, so the blocks
//! are linked by their parent hashes.

use crate::read::Chain;
use crate::read::block::BLOCK;
use crate::{ChainError, convert};
use alloy::primitives::{B256, U64};
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::json;
use synod_wire::{BlockRef, Hash};

/// The longest walk; each block costs one call. Forks that differ in more blocks are assumed not to be served side
/// by side.
pub(crate) const WALK_BLOCKS_MAX: u64 = 16;
/// Blocks of a walk that are requested at the same time. An election may be waiting for the walk.
const WALK_CONCURRENCY: usize = 4;

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Link {
    pub hash: B256,
    pub parent_hash: B256,
}

impl Chain {
    /// The hash of block `number` on the chain that ends in `tip`. `None` if `tip` is older than that, or if the
    /// endpoint does not serve its chain now.
    pub async fn ancestor(&self, tip: BlockRef, number: u64) -> Result<Option<Hash>, ChainError> {
        let Some(distance) = tip.number.checked_sub(number) else {
            return Ok(None);
        };
        if distance > WALK_BLOCKS_MAX {
            return Ok(self.block(number).await?.map(|block| block.hash));
        }
        let mut hash = tip.hash;
        let links = stream::iter(0..distance).map(|depth| self.link(tip.number - depth));
        let mut links = links.buffered(WALK_CONCURRENCY);
        while let Some(link) = links.next().await {
            match link? {
                Some(link) if convert::hash(link.hash) == hash => {
                    hash = convert::hash(link.parent_hash);
                }
                Some(_) | None => return Ok(None),
            }
        }
        Ok(Some(hash))
    }

    pub(crate) async fn link(&self, number: u64) -> Result<Option<Link>, ChainError> {
        let params = json!([U64::from(number), false]);
        self.endpoints().ask(BLOCK, params).await
    }
}
