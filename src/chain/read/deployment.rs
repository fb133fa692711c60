//! Finds the block in which the contract was deployed.

use crate::ChainError;
use crate::read::Chain;
use crate::read::block::BLOCK;
use crate::read::logs::logs;
use crate::read::search::first_block;
use alloy::primitives::{Bytes, U64};
use serde::Deserialize;
use serde_json::json;

/// Arbitrum's headers show the value that `block.number` has in the block.
#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
struct Header {
    l1_block_number: Option<U64>,
}

impl Chain {
    /// An RPC block number at or before the contract's first event. `recorded` is the contract's `deployBlock`.
    pub async fn deployment_block(&self, recorded: u64) -> Result<u64, ChainError> {
        let head = self.head().await?.number;
        if self.parent_number(head).await?.is_some() {
            let reached =
                |number| async move { Ok(self.parent_number(number).await? >= Some(recorded)) };
            return first_block(head, reached).await;
        }
        // The constructor emits events.
        if recorded <= head
            && !logs(self, &json!([]), recorded..=recorded)
                .await?
                .is_empty()
        {
            return Ok(recorded);
        }
        match first_block(head, |number| self.has_code(number)).await {
            // Without old state, only a lower bound is known.
            Err(ChainError::Refused { .. }) if recorded <= head => Ok(recorded),
            Err(ChainError::Refused { .. }) => Ok(0),
            found => found,
        }
    }

    async fn parent_number(&self, number: u64) -> Result<Option<u64>, ChainError> {
        let params = json!([U64::from(number), false]);
        let header: Option<Header> = self.endpoints().ask(BLOCK, params).await?;
        let parent = header.and_then(|header| header.l1_block_number);
        Ok(parent.map(|number| number.to()))
    }

    async fn has_code(&self, number: u64) -> Result<bool, ChainError> {
        let params = json!([self.contract().to_string(), U64::from(number)]);
        let code: Bytes = self.endpoints().ask("eth_getCode", params).await?;
        Ok(!code.is_empty())
    }
}
