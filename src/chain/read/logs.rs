//! Reads the contract's logs, in pages that each endpoint accepts.

use crate::read::Chain;
use crate::rpc::{GET_LOGS, Rpc};
use crate::{ChainError, convert};
use alloy::primitives::{Address, B256, Bytes, Log, U64};
use serde::Deserialize;
use serde_json::{Value, json};
use std::ops::RangeInclusive;

/// A log and its position. Other fields differ between clients, so endpoints would never agree on them.
#[derive(Clone, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(super) struct MinedLog {
    address: Address,
    topics: Vec<B256>,
    data: Bytes,
    /// The block that holds it.
    pub block_number: U64,
    /// Of that block.
    pub block_hash: B256,
    /// Which transaction.
    pub transaction_hash: B256,
    pub log_index: U64,
    #[serde(default)]
    removed: bool,
}

impl MinedLog {
    /// The log without its position.
    pub(super) fn to_log(&self) -> Log {
        Log::new_unchecked(self.address, self.topics.clone(), self.data.clone())
    }

    /// Whether the contract emitted it, in a block that is still canonical.
    pub(super) fn is_from(&self, chain: &Chain) -> bool {
        self.address == convert::to_address(chain.contract()) && !self.removed
    }
}

/// The contract's logs in `blocks` that match `topics`, oldest first, as a quorum of endpoints shows them.
pub(super) async fn logs(
    chain: &Chain,
    topics: &Value,
    blocks: RangeInclusive<u64>,
) -> Result<Vec<MinedLog>, ChainError> {
    let endpoints = chain.endpoints();
    let ask = |rpc| logs_on(chain, rpc, topics, blocks.clone());
    endpoints.agreed(endpoints.quorum(), GET_LOGS, ask).await
}

/// Each endpoint splits the range by its own limit.
async fn logs_on(
    chain: &Chain,
    rpc: &Rpc,
    topics: &Value,
    blocks: RangeInclusive<u64>,
) -> Result<Vec<MinedLog>, ChainError> {
    let (oldest, mut last) = blocks.into_inner();
    let mut logs = Vec::new();
    loop {
        let (mut page, first) = newest_page(chain, rpc, topics, oldest..=last).await?;
        page.append(&mut logs);
        if first <= oldest {
            return Ok(page);
        }
        (logs, last) = (page, first - 1);
    }
}

/// The contract's logs in the newest part of `blocks` that one request covers, and the first block of that part.
pub(super) async fn newest_page(
    chain: &Chain,
    rpc: &Rpc,
    topics: &Value,
    blocks: RangeInclusive<u64>,
) -> Result<(Vec<MinedLog>, u64), ChainError> {
    let last = *blocks.end();
    let filter = json!({ "address": chain.contract().to_string(), "topics": topics });
    let (mut logs, first) = rpc.newest_logs::<MinedLog>(&filter, blocks).await?;
    logs.retain(|log| log.is_from(chain) && (first..=last).contains(&log.block_number.to()));
    Ok((logs, first))
}
