//! Searches for RPC block numbers, on chains where the contract's `block.number` counts something else.

use crate::error::ChainError;

/// The first block for which `holds` is true, given that it is true from there up to `head`. The search starts at the
/// head, so a recent block takes few requests and no old state.
pub async fn first_block<F: Future<Output = Result<bool, ChainError>>>(
    head: u64,
    holds: impl Fn(u64) -> F,
) -> Result<u64, ChainError> {
    // The block is in `low..=high`. The step doubles until it overshoots, and bisection takes over.
    let (mut low, mut high, mut step) = (0, head, 1_u64);
    while low < high {
        let probe = high.saturating_sub(step).max(low + (high - low) / 2);
        if holds(probe).await? {
            high = probe;
        } else {
            low = probe + 1;
        }
        step = step.saturating_mul(2);
    }
    Ok(high)
}

#[cfg(feature = "operator")]
mod deployment {
    use super::{ChainError, first_block};
    use crate::events::logs;
    use crate::read::{BLOCK, Chain};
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn the_search_costs_requests_by_depth_not_by_chain_length() {
        const HEAD: u64 = 475_000_000;
        for (depth, most) in [(0, 1), (1, 3), (100, 14), (HEAD, 60)] {
            let asked = Cell::new(0);
            let holds = |number| {
                asked.set(asked.get() + 1);
                std::future::ready(Ok(number >= HEAD - depth))
            };
            assert_eq!(first_block(HEAD, holds).await.unwrap(), HEAD - depth);
            assert!(asked.get() <= most, "{} at depth {depth}", asked.get());
        }
    }
}
