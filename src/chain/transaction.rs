//! Transactions whose sender learns the hash as soon as it is signed: a node's departure and an owner's commands.

#[cfg(feature = "operator")]
mod owner;

#[cfg(feature = "operator")]
pub use owner::{Mined, Prepared, SendError};

use crate::abi;
use crate::act::{Sent, sent};
use crate::convert;
use crate::error::ChainError;
use crate::price::{RollupFee, quote};
use crate::read::Chain;
use crate::wallet::{OnSigned, Order, Policy, Wallet};
use alloy::primitives::{Bytes, TxKind};
use std::time::Duration;
use synod_wire::{Address, Hash, Token};

/// A refund keeps back this multiple of its quoted cost, so that its fee can still be raised.
const REFUND_MARGIN: u128 = 2;
/// How often a refund is computed while the endpoints reject it for lack of funds.
const REFUND_ATTEMPTS_MAX: usize = 3;
/// Time for a lagging backend to learn the current balance.
const REFUND_PAUSE: Duration = Duration::from_secs(1);

/// Like [`Chain::deactivate`]. `on_signed` gets each hash before the broadcast.
pub async fn deactivate(
    chain: &Chain,
    wallet: &Wallet,
    token: Token,
    on_signed: &(dyn Fn(Hash) + Sync),
) -> Result<Sent, ChainError> {
    let call = abi::deactivateCall {
        tokenId: convert::to_id(token),
    };
    let order = chain.order("deactivate", &call);
    let receipt = wallet.send_with(chain.way(), &order, Policy::Routine, on_signed);
    Ok(sent(&receipt.await?))
}

/// Like [`Chain::pay_out`]. `on_signed` gets each hash before the broadcast.
///
/// It is safe to repeat after an error: the new payment replaces a pending one, and a mined one has emptied the wallet.
pub async fn refund(
    chain: &Chain,
    wallet: &Wallet,
    to: Address,
    on_signed: &(dyn Fn(Hash) + Sync),
) -> Result<Option<(Sent, u128)>, ChainError> {
    for _ in 1..REFUND_ATTEMPTS_MAX {
        match refund_once(chain, wallet, to, on_signed).await {
            Err(ChainError::NoGas { .. }) => tokio::time::sleep(REFUND_PAUSE).await,
            outcome => return outcome,
        }
    }
    refund_once(chain, wallet, to, on_signed).await
}

async fn refund_once(
    chain: &Chain,
    wallet: &Wallet,
    to: Address,
    on_signed: OnSigned<'_>,
) -> Result<Option<(Sent, u128)>, ChainError> {
    let balance = chain.balance_wei(wallet.address()).await?;
    if balance == 0 {
        return Ok(None);
    }
    let mut order = Order {
        function: "refund",
        to: TxKind::Call(convert::to_address(to)),
        // A transfer of nothing can take less gas than a real one.
        value_wei: 1,
        input: Bytes::new(),
    };
    let mut quote = quote(chain.way(), wallet.address(), &order, RollupFee::Ask).await?;
    quote.cost.fee_wei = quote.cost.fee_wei.max(wallet.replacement_fee_wei());
    order.value_wei = balance.saturating_sub(quote.most_wei().saturating_mul(REFUND_MARGIN));
    if order.value_wei == 0 {
        return Ok(None);
    }
    let receipt = wallet.send_with(chain.way(), &order, Policy::Routine, on_signed);
    Ok(Some((sent(&receipt.await?), order.value_wei)))
}
