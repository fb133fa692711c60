//! Reads block headers from one endpoint, and checks that its latest block is recent.

use crate::rpc::Rpc;
use crate::{ChainError, convert};
use alloy::primitives::{B256, U64, U256};
use serde::Deserialize;
use serde_json::json;
use std::time::{Duration, SystemTime};
use synod_wire::BlockRef;

/// How far a block's time may be ahead of a correct clock, in seconds.
const AHEAD_MAX_S: u64 = 120;
pub(crate) const BLOCK: &str = "eth_getBlockByNumber";

/// The fields of a block that matter here.
#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Head {
    number: U64,
    hash: B256,
    timestamp: U64,
    /// None before London.
    pub base_fee_per_gas: Option<U256>,
}

impl Head {
    /// See [`fresh`].
    pub(crate) fn fresh(
        &self,
        rpc: &Rpc,
        stale: Option<Duration>,
        now: u64,
    ) -> Result<(), ChainError> {
        fresh(&self.block(), rpc, stale, now)
    }

    pub(crate) fn block(&self) -> BlockRef {
        BlockRef {
            number: self.number.to(),
            hash: convert::hash(self.hash),
            time: self.timestamp.to(),
        }
    }
}

/// Rejects a latest block that is too old, because a stalled endpoint shows outdated members. Also rejects one dated in
/// the future, because a ballot deadline derived from it would stay valid for too long.
pub(crate) fn fresh(
    block: &BlockRef,
    rpc: &Rpc,
    stale: Option<Duration>,
    now: u64,
) -> Result<(), ChainError> {
    // A development chain's time is arbitrary.
    let Some(max) = stale else { return Ok(()) };
    let (age_s, ahead_s) = (
        now.saturating_sub(block.time),
        block.time.saturating_sub(now),
    );
    if ahead_s > AHEAD_MAX_S {
        return Err(ChainError::Ahead {
            rpc: rpc.shown(),
            block: block.number,
            ahead_s,
        });
    }
    match age_s > max.as_secs() {
        false => Ok(()),
        true => Err(ChainError::Stale {
            rpc: rpc.shown(),
            block: block.number,
            age_s,
            max_s: max.as_secs(),
        }),
    }
}

pub(crate) async fn block_on(rpc: &Rpc, number: u64) -> Result<Option<Head>, ChainError> {
    let head: Option<Head> = rpc.ask(BLOCK, json!([U64::from(number), false])).await?;
    match head.as_ref().map(|head| head.block().number) {
        Some(found) if found != number => {
            let why = format!("expected block {number}, found block {found}");
            Err(rpc.nonsense(BLOCK, why))
        }
        Some(_) | None => Ok(head),
    }
}

/// The newest block.
pub(crate) async fn head(rpc: &Rpc) -> Result<Head, ChainError> {
    rpc.ask("eth_getBlockByNumber", json!(["latest", false]))
        .await
}

/// This machine's clock.
pub(crate) fn unix_s() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    // A node refuses to start with a clock before 1970.
    since.unwrap_or_default().as_secs()
}
