//! An owner's transaction. Other programs may use the same key, and a person approves the cost. So the nonce and the
//! fees are fixed before the approval, and exactly one transaction is signed.

use crate::governance::Action;
use crate::operator::{DeployParams, Ground, deployment};
use crate::read::Chain;
use crate::rpc::{Network, Rpc, both_ok};
use crate::write::price::{Quote, RollupFee, quote};
use crate::write::{Policy, Receipt, Request, Sent, Wallet, mined_nonce, sent};
use crate::{ChainError, abi, anchor, convert};
use alloy::primitives::U64;
use alloy::sol_types::SolEvent as _;
use serde_json::json;
use std::sync::OnceLock;
use synod_wire::{Address, Hash, Token};

/// Why an owner's transaction did not succeed. Only `Reverted` and `Unconfirmed` occur after signing.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// A request failed, or the contract would reject the call.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// The account has a transaction that is not mined yet.
    #[error(
        "account {account} has a pending transaction with nonce {nonce}, according to {rpc}. Nothing was sent. It may \
         come from an earlier run of this command, so wait until it is mined and check what it did. If it is stuck, \
         --nonce {nonce} replaces it"
    )]
    Pending {
        /// The sender.
        account: Address,
        /// The lowest pending nonce.
        nonce: u64,
        /// The endpoint that reports it.
        rpc: String,
    },
    /// The requested nonce belongs to a mined transaction.
    #[error(
        "nonce {nonce} of account {account} is used by a mined transaction. Nothing was sent. If an earlier run of \
         this command printed a hash, look it up to see whether it succeeded"
    )]
    NonceUsed {
        /// The sender.
        account: Address,
        /// The requested nonce.
        nonce: u64,
    },
    /// The requested nonce would wait for earlier ones that do not exist.
    #[error("nonce {nonce} is too high: the account's next nonce is {next}. Nothing was sent")]
    NonceGap {
        /// The requested nonce.
        nonce: u64,
        /// The first unused nonce.
        next: u64,
    },
    /// The account was used between the quote and the approval.
    #[error(
        "account {account} sent another transaction after the cost was shown. Nothing was sent. Check what that \
         transaction did"
    )]
    AccountChanged {
        /// The sender.
        account: Address,
    },
    /// The approved cost is no longer enough.
    #[error(
        "the cost has risen above the amount that was shown. Nothing was sent. Run the command again for a new quote"
    )]
    CostRose,
    /// The transaction was mined and reverted. The message names its hash.
    #[error(transparent)]
    Reverted(ChainError),
    /// The transaction is signed, and no receipt was found.
    #[error(
        "{cause}.\nTransaction {tx} may still be mined. Repeat this command only with --nonce {nonce}, so that it \
         cannot take effect twice"
    )]
    Unconfirmed {
        /// Its hash.
        tx: Hash,
        /// Its nonce.
        nonce: u64,
        /// The latest error.
        cause: Box<ChainError>,
    },
}

/// A successful transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mined {
    /// Its hash and block.
    pub sent: Sent,
    /// The contract that it deployed.
    pub contract: Option<Address>,
    /// The token that it minted.
    pub token: Option<Token>,
}

/// A transaction with a fixed nonce and cost, ready for the owner's approval.
pub struct Prepared<'a> {
    network: Network<'a>,
    from: Address,
    request: Request,
    quote: Quote,
    requested_nonce: Option<u64>,
    slot: Slot,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Slot {
    nonce: u64,
    /// Whether a pending transaction has this nonce.
    occupied: bool,
}

impl<'a> Prepared<'a> {
    /// Prepares a decision. Without `nonce`, it fails while the account has a pending transaction. With `nonce`, it
    /// may replace the pending transaction that has this nonce.
    pub async fn decision(
        chain: &'a Chain,
        from: Address,
        decision: impl Into<Action>,
        nonce: Option<u64>,
    ) -> Result<Self, SendError> {
        Self::new(chain.network(), from, decision.into().request(chain), nonce).await
    }

    /// Prepares the deployment of the contract. See [`Self::decision`] for `nonce`.
    pub async fn deployment(
        ground: &'a Ground,
        from: Address,
        params: &DeployParams,
        nonce: Option<u64>,
    ) -> Result<Self, SendError> {
        Self::new(ground.network(), from, deployment(params), nonce).await
    }

    /// Prepares the deployment of an anchor contract for `chain`. See [`Self::decision`] for `nonce`.
    pub async fn anchor_deployment(
        chain: &'a Chain,
        from: Address,
        nonce: Option<u64>,
    ) -> Result<Self, SendError> {
        Self::new(chain.network(), from, anchor::deployment(chain), nonce).await
    }

    async fn new(
        network: Network<'a>,
        from: Address,
        mut request: Request,
        requested_nonce: Option<u64>,
    ) -> Result<Self, SendError> {
        let slot = slot(network, from, requested_nonce).await?;
        request.replaces_pending = slot.occupied;
        let mut quote = quote(network, from, &request, RollupFee::Ask).await?;
        if slot.occupied {
            quote = quote.at(quote.fees().raised());
        }
        Ok(Self {
            network,
            from,
            request,
            quote,
            requested_nonce,
            slot,
        })
    }

    /// The nonce that it will have.
    pub fn nonce(&self) -> u64 {
        self.slot.nonce
    }

    /// Whether it competes with a pending transaction. That happens only with a requested nonce.
    pub fn replaces(&self) -> bool {
        self.slot.occupied
    }

    /// Its gas limit.
    pub fn gas(&self) -> u64 {
        self.quote.cost.gas
    }

    /// The ether that it transfers.
    pub fn value_wei(&self) -> u128 {
        self.request.value_wei
    }

    /// The most that it costs, with [`Self::rollup_reserve_wei`] and without the value.
    pub fn most_wei(&self) -> u128 {
        self.quote.most_wei()
    }

    /// Twice the current L1 data fee and operator fee on the OP Stack; 0 on other chains.
    pub fn rollup_reserve_wei(&self) -> u128 {
        self.quote.rollup_reserve_wei()
    }

    /// Signs and broadcasts it, and waits until it is in a block. `on_signed` gets the hash before the broadcast.
    ///
    /// # Panics
    /// If `wallet` is not the account that it was prepared for.
    pub async fn send(
        self,
        wallet: &Wallet,
        on_signed: &(dyn Fn(Hash) + Sync),
    ) -> Result<Mined, SendError> {
        let (network, account, request) = (self.network, self.from, &self.request);
        assert_eq!(wallet.address(), account, "prepared for another account");
        // The approval may have taken minutes.
        let current = quote(network, account, request, RollupFee::Ask).await?;
        if !self.quote.covers(&current) {
            return Err(SendError::CostRose);
        }
        if slot(network, account, self.requested_nonce).await? != self.slot {
            return Err(SendError::AccountChanged { account });
        }
        let (quote, nonce) = (self.quote, self.slot.nonce);
        let signed = OnceLock::new();
        let remember = |tx| on_signed(*signed.get_or_init(|| tx));
        let policy = Policy::Approved { quote, nonce };
        let outcome = wallet.send_with(network, request, policy, &remember).await;
        match (outcome, signed.get()) {
            (Ok(receipt), _) => Ok(self.mined(&receipt)),
            (Err(why), None) => Err(why.into()),
            (Err(why @ ChainError::Reverted { .. }), Some(_)) => Err(SendError::Reverted(why)),
            (Err(why), Some(&tx)) => Err(SendError::Unconfirmed {
                tx,
                nonce,
                cause: Box::new(why),
            }),
        }
    }

    fn mined(&self, receipt: &Receipt) -> Mined {
        let logs = receipt.logs.iter();
        let minted = logs
            .filter(|log| Some(&log.address) == self.request.to.to())
            .find_map(|log| abi::NodeAccessMinted::decode_log_validate(log).ok());
        Mined {
            sent: sent(receipt),
            contract: receipt.contract_address.map(convert::address),
            token: minted.and_then(|log| convert::token(log.data.tokenId).ok()),
        }
    }
}

impl Ground {
    /// The lowest nonce of the account's transactions that are not mined yet, if it has any.
    pub async fn pending_nonce(&self, account: Address) -> Result<Option<u64>, SendError> {
        match slot(self.network(), account, None).await {
            Err(SendError::Pending { nonce, .. }) => Ok(Some(nonce)),
            free => free.map(|_| None),
        }
    }
}

/// Chooses the nonce. One endpoint's report of a pending transaction is enough, because mempools differ.
async fn slot(
    network: Network<'_>,
    account: Address,
    requested: Option<u64>,
) -> Result<Slot, SendError> {
    let mined = mined_nonce(network.endpoints, account).await?;
    let answers = network
        .endpoints
        .survey(|rpc| pending_nonce(rpc, account), both_ok)
        .await;
    let highest = answers
        .into_iter()
        .max_by_key(|answer| answer.as_ref().ok().map(|(next, _)| *next));
    let (next, rpc) = highest.expect("a chain has an endpoint")?;
    let (next, nonce) = (next.max(mined), requested.unwrap_or(mined));
    if nonce < mined {
        return Err(SendError::NonceUsed { account, nonce });
    }
    if nonce > next {
        return Err(SendError::NonceGap { nonce, next });
    }
    let occupied = nonce < next;
    if occupied && requested.is_none() {
        return Err(SendError::Pending {
            account,
            nonce,
            rpc,
        });
    }
    Ok(Slot { nonce, occupied })
}

/// The next nonce after the endpoint's pending transactions, and the endpoint's name.
async fn pending_nonce(rpc: &Rpc, account: Address) -> Result<(u64, String), ChainError> {
    let params = json!([account.to_string(), "pending"]);
    let next: U64 = rpc.ask("eth_getTransactionCount", params).await?;
    Ok((next.to(), rpc.shown()))
}
