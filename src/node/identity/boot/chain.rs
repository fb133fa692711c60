//! Chain access during start-up. The node waits for an endpoint that is down, and refuses one of another chain.

use super::clock_skew::clock_off;
use super::{Context, RETRY_MIN, error::BootError};
use crate::clock::unix_seconds;
use crate::config::Config;
use crate::observe::status::{Missing, Phase, SharedStatus, Trouble, waiting};
use std::time::Duration;
use synod_chain::anchor::{AnchorContract, AnchorError};
use synod_chain::{Chain, ChainError, ChainSettings, Pace};
use synod_replica::Backoff;
use synod_wire::{Address, BlockRef, ChainView};
use tokio::time::Instant;

const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a view may lag behind a receipt: more than one Ethereum block.
const VIEW_LAG_MAX: Duration = Duration::from_secs(20);
/// The longest pause between two attempts at a start. It keeps a node that waits for days within a free RPC plan.
const PAUSE_MAX: Duration = Duration::from_secs(45);
/// How far below the newest block a quote is bound.
const QUOTE_DEPTH: u64 = 2;
/// The longest time between a quote's block and the newest block.
const QUOTE_BLOCK_AGE_MAX_S: u64 = 300;

pub(super) fn backoff() -> Backoff {
    Backoff::new(RETRY_MIN, PAUSE_MAX)
}

/// How a node with this configuration reaches its contract.
pub fn chain_settings(config: &Config) -> ChainSettings {
    ChainSettings {
        rpc: config.rpc.clone(),
        roots: config.rpc_roots.clone(),
        agree: config.rpc_agree,
        contract: config.contract,
        chain_id: config.chain_id,
        timeout: RPC_TIMEOUT,
        pace: Pace {
            stale: config.stale_after,
            ..Pace::default()
        },
    }
}

/// Connects to the contract, and checks the chain id and the clock. Waits for endpoints that do not answer.
pub async fn connect(config: &Config, status: &SharedStatus) -> Result<Chain, BootError> {
    let settings = chain_settings(config);
    // A bad answer from a single endpoint may mean a wrong URL or API key, which waiting does not fix.
    let several = config.rpc.contains(',');
    let not_yet = Trouble {
        public_text: "rpc_not_asked: the RPC endpoint has not answered yet",
        whole: "no response yet".to_owned(),
    };
    status.update(|status| status.chain_trouble = Some(not_yet));
    let backoff = backoff();
    loop {
        let there = async {
            let chain = Chain::connect(&settings).await?;
            let block = chain.head().await?.time;
            Ok((chain, block))
        };
        match there.await {
            Ok((chain, block)) => {
                status.update(|status| status.chain_trouble = None);
                let off = clock_off(block, unix_seconds(), config.chain_id);
                return off.map_or(Ok(chain), |found| Err(BootError::Clock { found }));
            }
            Err(why) if is_down(&why) || several && is_transient(&why) => {
                Context { config, status }.show_chain_error(&why);
                backoff.pause().await;
            }
            Err(other) => return Err(other.into()),
        }
    }
}

/// Checks the anchor contract, and waits for endpoints that do not answer.
pub(crate) async fn connect_anchors(
    config: &Config,
    status: &SharedStatus,
    chain: &Chain,
    address: Address,
) -> Result<AnchorContract, AnchorError> {
    let connect = || async {
        match AnchorContract::connect(chain, address).await {
            Err(AnchorError::Chain(why)) => Err(why),
            decided => Ok(decided),
        }
    };
    Context { config, status }.read_chain(connect).await?
}

/// A quote that is bound to the newest block would become invalid if the chain reorganised that block. But peers
/// date the quote by its block, so they would refuse one that is bound to a block from before a long pause of the chain.
pub(crate) async fn block_for_quote(chain: &Chain) -> Result<BlockRef, ChainError> {
    let head = chain.head().await?;
    for number in head.number.saturating_sub(QUOTE_DEPTH)..head.number {
        if let Some(block) = chain.block(number).await?
            && head.time.saturating_sub(block.time) <= QUOTE_BLOCK_AGE_MAX_S
        {
            return Ok(block);
        }
    }
    Ok(head)
}

/// A view that includes `block`, or the newest one after `VIEW_LAG_MAX`. A receipt can arrive before the endpoint
/// serves its block, and an older view would make the node send the transaction again.
pub(crate) async fn view_from(chain: &Chain, block: u64) -> Result<ChainView, ChainError> {
    let (start, backoff) = (Instant::now(), backoff());
    loop {
        let view = chain.view().await?;
        if view.block.number >= block || start.elapsed() >= VIEW_LAG_MAX {
            return Ok(view);
        }
        backoff.pause().await;
    }
}

fn is_down(why: &ChainError) -> bool {
    matches!(
        why,
        ChainError::Unavailable { .. } | ChainError::Stale { .. }
    )
}

/// Whether a retry may succeed: an endpoint may recover, and the gas budget refills.
pub(super) fn is_transient(why: &ChainError) -> bool {
    let may_recover = matches!(
        why,
        ChainError::BadAnswer { .. }
            | ChainError::Refused { .. }
            | ChainError::Ahead { .. }
            | ChainError::Unmined { .. }
            | ChainError::TooExpensive { .. }
            | ChainError::OverBudget { .. }
    );
    is_down(why) || may_recover
}

impl Context<'_> {
    /// Repeats a read until the endpoints serve it. The contract was recognised, so a revert is an endpoint's fault too.
    pub(super) async fn read_chain<T, F: Future<Output = Result<T, ChainError>>>(
        self,
        read: impl Fn() -> F,
    ) -> Result<T, ChainError> {
        let backoff = backoff();
        loop {
            match read().await {
                Err(why) if is_transient(&why) || matches!(why, ChainError::Reverted { .. }) => {
                    self.show_chain_error(&why);
                }
                result => {
                    self.status.update(|status| status.chain_trouble = None);
                    return result;
                }
            }
            backoff.pause().await;
        }
    }

    pub(super) fn show_chain_error(self, why: &ChainError) {
        let trouble = Trouble::from(why);
        self.status
            .held_up(Phase::WaitingForChain, &trouble, |why| {
                waiting(Missing {
                    what: "RPC endpoint",
                    expected: format!("a response from {}", self.config.rpc_shown()),
                    found: why.to_owned(),
                    remedy: "Start the chain, or correct --rpc.".to_owned(),
                })
            });
        self.status
            .update(|status| status.chain_trouble = Some(trouble));
    }
}
