//! The client of the anchor contract, which records a cluster's latest signed checkpoint.
//!
//! An anchor can wait, but an election or a renewal cannot. So anchors leave half of the daily gas budget unspent, and
//! enough ether for a registration and an election.

use crate::abi::anchor as abi;
use crate::read::Chain;
use crate::write::price::{RollupFee, quote};
use crate::write::{Policy, Request, Sent, Wallet, sent};
use crate::{ChainError, convert};
use alloy::primitives::{B256, Bytes};
use alloy::sol_types::{SolCall as _, SolEvent as _};
use serde_json::json;
use synod_proof::{Checkpoint, Signature};
use synod_wire::{Address, BlockRef, Hash, Term};

/// The part of a checkpoint that the contract stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Anchored {
    /// The hash of the log's Genesis entry.
    pub log_id: Hash,
    /// The number of entries.
    pub size: u64,
    /// Their Merkle root.
    pub root: Hash,
    /// The term of the last recovery before the checkpoint, or 0.
    pub recovery_term: Term,
    /// The time of the block that recorded it, in Unix seconds.
    pub block_time: u64,
    /// The membership contract's term when it was recorded.
    pub term: Term,
}

/// How much of the daily gas budget an anchor may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// It leaves half of the budget to elections and renewals.
    Routine,
    /// It may use all of it, because writes are about to pause.
    Late,
}

/// Why the anchor contract cannot be used, or why an anchor was not recorded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AnchorError {
    /// A request failed, or the contract rejected the anchor.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// Another kind of contract is at the address.
    #[error(
        "the contract at {address} is not a Synod anchor contract ({why}). Check the address, or run `synod contract \
         deploy-anchor`"
    )]
    NotAnchorContract {
        /// The configured address.
        address: Address,
        /// The call that failed.
        why: String,
    },
    /// The anchor contract belongs to another cluster.
    #[error(
        "the anchor contract at {address} belongs to another cluster: expected membership contract {expected}, found \
         {found}. Check both addresses"
    )]
    OtherMembership {
        /// The configured address.
        address: Address,
        /// This cluster's membership contract.
        expected: Address,
        /// The one that the anchor contract names.
        found: Address,
    },
    /// The anchor would leave less than half of the daily gas budget.
    #[error(
        "wallet {wallet} keeps the last half of its daily gas budget for elections and renewals, so this anchor waits \
         until it is nearly overdue. Raise --gas-budget, or anchor less often"
    )]
    BudgetReserved {
        /// The node's wallet.
        wallet: Address,
    },
    /// The anchor would leave too little ether for a registration and an election.
    #[error(
        "wallet {wallet} holds {balance_wei} wei, and needs {needed_wei} wei to pay for an anchor and still afford a \
         registration and an election. Send ether to this wallet"
    )]
    BalanceReserved {
        /// The node's wallet.
        wallet: Address,
        /// The cost of all three at the current price.
        needed_wei: u128,
        /// What it holds.
        balance_wei: u128,
    },
}

/// The anchor contract of one membership contract. It shares the connections of its [`Chain`].
#[derive(Clone)]
pub struct AnchorContract {
    chain: Chain,
    address: Address,
}

impl AnchorContract {
    /// Checks that the address holds an anchor contract for the membership contract of `chain`.
    pub async fn connect(chain: &Chain, address: Address) -> Result<Self, AnchorError> {
        let (head, chain) = (chain.head().await?, chain.clone());
        let contract = Self { chain, address };
        let chain = &contract.chain;
        if !contract.has_code(head).await? {
            return Err(AnchorError::Chain(ChainError::NoCode {
                contract: address,
                chain_id: chain.chain_id(),
                rpc: chain.rpc().shown(),
            }));
        }
        let views = tokio::try_join!(
            chain.call_to(address, "membership", &abi::membershipCall {}, head.hash),
            chain.call_to(address, "latest", &abi::latestCall {}, head.hash),
        );
        let (expected, found) = match views {
            Ok((membership, _)) => (chain.contract(), convert::address(membership)),
            Err(why @ (ChainError::Reverted { .. } | ChainError::BadAnswer { .. })) => {
                let why = why.to_string();
                return Err(AnchorError::NotAnchorContract { address, why });
            }
            Err(why) => return Err(why.into()),
        };
        if found != expected {
            return Err(AnchorError::OtherMembership {
                address,
                expected,
                found,
            });
        }
        Ok(contract)
    }

    /// Its address.
    pub fn address(&self) -> Address {
        self.address
    }

    /// The latest anchor as of this block. `None` before the first anchor, and before the contract's deployment.
    pub async fn at(&self, block: BlockRef) -> Result<Option<Anchored>, ChainError> {
        let (chain, call) = (&self.chain, abi::latestCall {});
        let latest = chain.call_to(self.address, "latest", &call, block.hash);
        let latest = match latest.await {
            Ok(latest) => latest,
            // A call to an address without code returns no bytes.
            Err(why @ ChainError::BadAnswer { .. }) => {
                let has_code = self.has_code(block).await?;
                return if has_code { Err(why) } else { Ok(None) };
            }
            Err(why) => return Err(why),
        };
        Ok((latest.size > 0).then(|| Anchored {
            log_id: convert::hash(latest.logId),
            size: latest.size,
            root: convert::hash(latest.root),
            recovery_term: Term(latest.recoveryTerm),
            block_time: latest.blockTime,
            term: Term(latest.term),
        }))
    }

    /// Records a checkpoint, and waits until it is mined. The signatures are in ascending order of their tokens. The
    /// contract rejects the anchor if any signer has restarted, expired or left.
    pub async fn send(
        &self,
        wallet: &Wallet,
        checkpoint: &Checkpoint,
        signatures: &[Signature],
        urgency: Urgency,
    ) -> Result<Sent, AnchorError> {
        let call = abi::anchorCall {
            checkpoint: encode(checkpoint),
            signatures: signatures.iter().map(encode_signature).collect(),
        };
        let to = convert::to_address(self.address);
        let request = Request::call("anchor", self.address, call.abi_encode());
        // A majority has signed, so an election has fewer than twice as many ballots.
        let ballots = 2 * signatures.len() as u64;
        self.check_balance(wallet.address(), &request, ballots)
            .await?;
        let policy = match urgency {
            Urgency::Routine => Policy::Optional,
            Urgency::Late => Policy::Late,
        };
        let sending = wallet.send_with(self.chain.network(), &request, policy, &|_| {});
        let receipt = sending.await.map_err(|why| match why {
            ChainError::OverBudget { wallet, .. } if urgency == Urgency::Routine => {
                AnchorError::BudgetReserved { wallet }
            }
            other => other.into(),
        })?;
        let logs = receipt.logs.iter().filter(|log| log.address == to);
        let mut events = logs.filter_map(|log| abi::CheckpointAnchored::decode_log(log).ok());
        if !events.any(|event| event.data.root == call.checkpoint.root) {
            let tx = receipt.transaction_hash;
            let why = format!("the receipt of {tx} has no event for this checkpoint");
            return Err(self.chain.nonsense("anchor", why).into());
        }
        Ok(sent(&receipt))
    }

    async fn check_balance(
        &self,
        wallet: Address,
        request: &Request,
        ballots: u64,
    ) -> Result<(), AnchorError> {
        let (anchor, prices, balance_wei) = tokio::try_join!(
            quote(self.chain.network(), wallet, request, RollupFee::Ask),
            self.chain.prices(ballots),
            self.chain.balance_wei(wallet),
        )?;
        let reserve_wei = prices.registration_wei.saturating_add(prices.election_wei);
        let needed_wei = reserve_wei.saturating_add(anchor.most_wei());
        if balance_wei < needed_wei {
            return Err(AnchorError::BalanceReserved {
                wallet,
                needed_wei,
                balance_wei,
            });
        }
        Ok(())
    }

    async fn has_code(&self, block: BlockRef) -> Result<bool, ChainError> {
        let params = json!([self.address.to_string(), { "blockHash": block.hash.to_string() }]);
        let code: Bytes = self.chain.endpoints().ask("eth_getCode", params).await?;
        Ok(!code.is_empty())
    }
}

fn encode(checkpoint: &Checkpoint) -> abi::Checkpoint {
    abi::Checkpoint {
        cluster: checkpoint.cluster.0.0.into(),
        logId: checkpoint.log_id.0.into(),
        size: checkpoint.size,
        root: checkpoint.root.0.into(),
        votersHash: checkpoint.voters_hash.0.into(),
        coldStarts: checkpoint.cold_starts,
        recoveries: checkpoint.recoveries,
        recoveryTerm: checkpoint.recovery_term.0,
        timeMs: checkpoint.time_ms,
    }
}

fn encode_signature(signed: &Signature) -> abi::Signature {
    let (r, vs) = signed.signature.split_at(32);
    abi::Signature {
        tokenId: convert::to_id(signed.token),
        r: B256::from_slice(r),
        vs: B256::from_slice(vs),
    }
}

/// Deploys an anchor contract for the membership contract of `chain`. Any account may do so.
#[cfg(feature = "operator")]
pub async fn deploy(chain: &Chain, wallet: &Wallet) -> Result<Address, ChainError> {
    let receipt = wallet.send(chain.network(), &deployment(chain)).await?;
    receipt.deployed(chain.rpc())
}

/// The data of the transaction that [`deploy`] sends, in hex, for a cold wallet.
#[cfg(feature = "operator")]
pub fn unsigned_deployment(chain: &Chain) -> String {
    deployment(chain).input.to_string()
}

#[cfg(feature = "operator")]
pub(crate) fn deployment(chain: &Chain) -> Request {
    use alloy::sol_types::SolConstructor as _;
    let arguments = abi::constructorCall {
        membership_: convert::to_address(chain.contract()),
    };
    Request {
        function: "deploy",
        to: alloy::primitives::TxKind::Create,
        value_wei: 0,
        input: crate::abi::init_code(abi::ARTIFACT, &arguments.abi_encode()),
        replaces_pending: false,
    }
}
