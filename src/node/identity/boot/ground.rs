//! The chain at a node's start: waited for while it is away, refused when it is another one.

use super::surroundings::clock_off;
use super::{BootError, LOOK_AGAIN};
use crate::clock::wall_seconds;
use crate::config::Config;
use crate::contract::backoff::Backoff;
use crate::observe::status::{Missing, Phase, SharedStatus, Trouble, waiting};
use std::time::Duration;
use synod_chain::{Chain, ChainError, ChainSettings, Pace};
use synod_wire::ChainView;
use tokio::time::Instant;

/// One call to the RPC endpoint.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a view may lag behind a receipt: more than one Ethereum block.
const VIEW_LAG_MAX: Duration = Duration::from_secs(20);
/// The longest pause between two attempts at a start. It keeps a node that waits for days within a free RPC plan.
const PAUSE_MAX: Duration = Duration::from_secs(45);
/// The same after a failed registration, which takes a quote and about 30 requests.
const REGISTER_PAUSE_MAX: Duration = Duration::from_secs(240);

pub(super) fn backoff() -> Backoff {
    Backoff::new(LOOK_AGAIN, PAUSE_MAX)
}

pub(super) fn register_backoff() -> Backoff {
    Backoff::new(LOOK_AGAIN, REGISTER_PAUSE_MAX)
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

/// The contract must be there, on the right chain. An endpoint that does not answer is waited for.
pub async fn connect(config: &Config, board: &SharedStatus) -> Result<Chain, BootError> {
    let settings = chain_settings(config);
    // what the only one says may be a wrong address or key: nobody should wait for that
    let several = config.rpc.contains(',');
    let not_yet = Trouble {
        aloud: "rpc_not_asked: the RPC endpoint has not answered yet",
        whole: "no response yet".to_owned(),
    };
    board.update(|facts| facts.chain_trouble = Some(not_yet));
    let backoff = backoff();
    loop {
        let there = async {
            let chain = Chain::connect(&settings).await?;
            let block = chain.head().await?.time;
            Ok((chain, block))
        };
        match there.await {
            Ok((chain, block)) => {
                board.update(|facts| facts.chain_trouble = None);
                let off = clock_off(block, wall_seconds() as u64, config.chain_id);
                return off.map_or(Ok(chain), |found| Err(BootError::Clock { found }));
            }
            Err(why) if is_away(&why) || several && may_pass(&why) => {
                away(config, board, &why);
                backoff.pause().await;
            }
            Err(other) => return Err(other.into()),
        }
    }
}

/// Repeats a read until the endpoints serve it. The contract was recognised, so a revert is an endpoint's fault too.
pub(super) async fn read<T, F: Future<Output = Result<T, ChainError>>>(
    config: &Config,
    board: &SharedStatus,
    read: impl Fn() -> F,
) -> Result<T, ChainError> {
    let backoff = backoff();
    loop {
        match read().await {
            Err(why) if may_pass(&why) || matches!(why, ChainError::Reverted { .. }) => {
                away(config, board, &why);
            }
            result => {
                board.update(|facts| facts.chain_trouble = None);
                return result;
            }
        }
        backoff.pause().await;
    }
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

/// An endpoint that is silent, or stands still.
fn is_away(why: &ChainError) -> bool {
    matches!(
        why,
        ChainError::Unavailable { .. } | ChainError::Stale { .. }
    )
}

/// What an endpoint that was the right one may say for a while: another one may answer, or the same one soon; and the next day has gas again.
pub(super) fn may_pass(why: &ChainError) -> bool {
    let nonsense = matches!(
        why,
        ChainError::BadAnswer { .. }
            | ChainError::Refused { .. }
            | ChainError::Ahead { .. }
            | ChainError::Unmined { .. }
            | ChainError::TooExpensive { .. }
            | ChainError::OverBudget { .. }
    );
    is_away(why) || nonsense
}

/// Shown until it answers.
pub(super) fn away(config: &Config, board: &SharedStatus, why: &ChainError) {
    let trouble = Trouble::from(why);
    board.held_up(Phase::WaitingForChain, &trouble, |why| {
        waiting(Missing {
            what: "RPC endpoint",
            expected: format!("a response from {}", config.rpc_shown()),
            found: why.to_owned(),
            remedy: "Start the chain, or correct --rpc.".to_owned(),
        })
    });
    board.update(|facts| facts.chain_trouble = Some(trouble));
}
