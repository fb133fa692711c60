//! Transactions whose sender learns the hash as soon as it is signed: a node's departure and an owner's commands.

#[cfg(feature = "operator")]
mod owner;

#[cfg(feature = "operator")]
pub use owner::{Mined, Prepared, SendError};

use crate::read::Chain;
use crate::write::price::{RollupFee, quote};
use crate::write::{OnSigned, Policy, Request, Sent, Wallet, sent};
use crate::{ChainError, abi, convert};
use std::time::Duration;
use synod_wire::{Address, Hash, Token};

/// A refund keeps back this multiple of its quoted cost, so that its fee can still be raised.
const REFUND_MARGIN: u128 = 2;
/// How often a refund is computed while the endpoints reject it for lack of funds.
const REFUND_ATTEMPTS_MAX: usize = 3;
/// Time for a lagging backend to learn the current balance.
const REFUND_PAUSE: Duration = Duration::from_secs(1);

impl Chain {
    /// Ends a token's registration. The node, the token's owner or the contract's owner may call it.
    pub async fn deactivate(&self, wallet: &Wallet, token: Token) -> Result<Sent, ChainError> {
        deactivate(self, wallet, token, &|_| {}).await
    }

    /// Sends the whole balance less the fee, and returns the amount. `None` if the balance does not cover the fee. The
    /// recipient may be a contract that does nothing with the payment.
    pub async fn pay_out(
        &self,
        wallet: &Wallet,
        to: Address,
    ) -> Result<Option<(Sent, u128)>, ChainError> {
        refund(self, wallet, to, &|_| {}).await
    }
}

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
    let request = chain.request("deactivate", &call);
    let receipt = wallet.send_with(chain.network(), &request, Policy::Routine, on_signed);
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
    let mut request = Request::call("refund", to, Vec::new());
    // A transfer of nothing can take less gas than a real one.
    request.value_wei = 1;
    let mut quote = quote(chain.network(), wallet.address(), &request, RollupFee::Ask).await?;
    quote.cost.fee_wei = quote.cost.fee_wei.max(wallet.replacement_fee_wei());
    request.value_wei = balance.saturating_sub(quote.most_wei().saturating_mul(REFUND_MARGIN));
    if request.value_wei == 0 {
        return Ok(None);
    }
    let receipt = wallet.send_with(chain.network(), &request, Policy::Routine, on_signed);
    Ok(Some((sent(&receipt.await?), request.value_wei)))
}
