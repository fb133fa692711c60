//! Reads an account's nonce and the contracts' state at one block.
//!
//! A transaction that takes this nonce can be mined only if the account has sent nothing since that block. So a
//! payment that is decided from these reads cannot repeat an earlier one, however far the endpoints lag.

use crate::operator::Ground;
use crate::read::allow_list::AppQuery;
use crate::read::block::{BLOCK, Head, block_on};
use crate::read::client::{call_on, call_params, decoded};
use crate::rpc::{Network, Rpc};
use crate::write::price::market;
use crate::{ChainError, Rates, abi, convert};
use alloy::primitives::{Bytes, U64, U256};
use alloy::sol_types::SolCall;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use synod_wire::{Address, BlockRef, Hash, Token};

/// The code of an account that has a key and delegates to a contract (EIP-7702) starts with these bytes.
const DELEGATION: [u8; 3] = [0xef, 0x01, 0x00];

/// The chain at one block.
pub struct Pinned<'a> {
    network: Network<'a>,
    block: BlockRef,
}

/// An entry of one of the membership contract's allow lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// A compose hash.
    Compose(Hash),
    /// An OS image hash.
    Image(Hash),
    /// A processor.
    Device(Hash),
}

/// The address of the contract that `account` deploys with this nonce.
pub fn created_address(account: Address, nonce: u64) -> Address {
    convert::address(convert::to_address(account).create(nonce))
}

impl<'a> Pinned<'a> {
    /// Pins the newest block that a quorum of endpoints has.
    pub async fn newest(ground: &'a Ground) -> Result<Self, ChainError> {
        Self::tagged(ground, "latest").await
    }

    /// Pins the newest block that a quorum of endpoints reports as finalized.
    pub async fn finalized(ground: &'a Ground) -> Result<Self, ChainError> {
        Self::tagged(ground, "finalized").await
    }

    async fn tagged(ground: &'a Ground, tag: &str) -> Result<Self, ChainError> {
        let network = ground.network();
        let endpoints = network.endpoints;
        let head = |rpc: &'a Rpc| rpc.ask::<Head>(BLOCK, json!([tag, false]));
        let reached = endpoints.reached(BLOCK, head, |it: &Head| it.block().number);
        let (number, mut found) = reached.await?;
        if found.is_none() {
            let ask = |rpc| block_on(rpc, number);
            found = endpoints.agreed(endpoints.quorum(), BLOCK, ask).await?;
        }
        let missing = || {
            endpoints
                .first()
                .unavailable(BLOCK, format!("block {number} is missing"))
        };
        let block = found.ok_or_else(missing)?.block();
        Ok(Self { network, block })
    }

    /// The block.
    pub fn block(&self) -> BlockRef {
        self.block
    }

    /// The most that a transaction would offer now, in wei per gas.
    pub async fn fee_wei(&self) -> Result<u128, ChainError> {
        Ok(market(self.network, "deploy").await?.max)
    }

    /// Today's fees.
    pub async fn rates(&self) -> Result<Rates, ChainError> {
        Rates::read(self.network).await
    }

    /// The nonce of the account's next transaction.
    pub async fn nonce(&self, account: Address) -> Result<u64, ChainError> {
        Ok(self
            .of::<U64>("eth_getTransactionCount", account)
            .await?
            .to())
    }

    /// The account's balance.
    pub async fn balance_wei(&self, account: Address) -> Result<u128, ChainError> {
        Ok(self
            .of::<U256>("eth_getBalance", account)
            .await?
            .saturating_to())
    }

    /// Whether a contract is deployed at the address.
    pub async fn is_contract(&self, account: Address) -> Result<bool, ChainError> {
        let code: Bytes = self.of("eth_getCode", account).await?;
        Ok(!code.is_empty() && !code.starts_with(&DELEGATION))
    }

    /// The block time from which the entry counts, or `None` if it is not listed. A device counts at once.
    pub async fn allowed_from(
        &self,
        contract: Address,
        entry: Entry,
    ) -> Result<Option<u64>, ChainError> {
        let times = async |hash: Hash| {
            let call = abi::allowedFromCall {
                hash: hash.0.into(),
            };
            self.call(contract, call).await
        };
        let from = match entry {
            Entry::Compose(hash) => times(hash).await?.compose,
            Entry::Image(hash) => times(hash).await?.osImage,
            Entry::Device(hash) => {
                let call = abi::allowedDeviceIdsCall {
                    deviceId: hash.0.into(),
                };
                return Ok(self.call(contract, call).await?.then_some(0));
            }
        };
        Ok((!from.is_zero()).then(|| from.saturating_to()))
    }

    /// Calls the app contract's `isAppAllowed`. The inner error is its reason for a refusal.
    pub async fn is_app_allowed(&self, query: &AppQuery) -> Result<Result<(), String>, ChainError> {
        let answer = self.call(query.app_id, query.call()).await?;
        Ok(answer.isAllowed.then_some(()).ok_or(answer.reason))
    }

    /// Whether `isAppAllowed` skips the list of processors.
    pub async fn allows_any_device(&self, contract: Address) -> Result<bool, ChainError> {
        self.call(contract, abi::allowAnyDeviceCall {}).await
    }

    /// The nonce of a Safe's next transaction, or `None` if the account is no Safe.
    pub async fn safe_nonce(&self, account: Address) -> Result<Option<u64>, ChainError> {
        if !self.is_contract(account).await? {
            return Ok(None);
        }
        let nonce = unless_reverted(self.call(account, abi::safe::nonceCall {}).await)?;
        Ok(nonce.map(|it| it.saturating_to()))
    }

    /// A number that rises with each adoption and deactivation of the token.
    pub async fn adoption_number(
        &self,
        contract: Address,
        token: Token,
    ) -> Result<u64, ChainError> {
        let call = abi::memberOfCall {
            tokenId: convert::to_id(token),
        };
        Ok(self.call(contract, call).await?.adoptionNumber)
    }

    /// The highest token id so far, including revoked tokens.
    pub async fn minted(&self, contract: Address) -> Result<u64, ChainError> {
        let office = self.call(contract, abi::officeCall {}).await?;
        Ok(U256::from(office.newestToken).saturating_to())
    }

    /// The KMS root that the membership contract trusts.
    pub async fn kms_root(&self, contract: Address) -> Result<Address, ChainError> {
        self.call(contract, abi::kmsRootCall {})
            .await
            .map(convert::address)
    }

    /// Whether `owner` could accept this KMS root. The contract has no getter for the proposed one.
    pub async fn is_proposed(
        &self,
        contract: Address,
        owner: Address,
        root: Address,
    ) -> Result<bool, ChainError> {
        let call = abi::acceptKmsRootCall {
            root: convert::to_address(root),
        };
        let mut params = call_params(contract, &call, self.at());
        params[0]["from"] = owner.to_string().into();
        Ok(unless_reverted(self.ask::<abi::acceptKmsRootCall>(&params).await)?.is_some())
    }

    /// Whether the token's owner has adopted this wallet and instance by a transaction.
    pub async fn is_adopted(
        &self,
        contract: Address,
        token: Token,
        wallet: Address,
        instance_id: Address,
    ) -> Result<bool, ChainError> {
        let call = abi::isAdoptedCall {
            tokenId: convert::to_id(token),
            wallet: convert::to_address(wallet),
            instanceId: convert::to_address(instance_id),
        };
        self.call(contract, call).await
    }

    /// `k256Pubkey` and `caPubkey` of dstack's KMS contract.
    pub async fn kms_keys(&self, kms: Address) -> Result<(Vec<u8>, Vec<u8>), ChainError> {
        let info = self.call(kms, abi::kms::kmsInfoCall {}).await?;
        Ok((info.k256Pubkey.into(), info.caPubkey.into()))
    }

    /// Whether the app is registered with the KMS.
    pub async fn kms_has_app(&self, kms: Address, app: Address) -> Result<bool, ChainError> {
        let app = convert::to_address(app);
        self.call(kms, abi::kms::registeredAppsCall { app }).await
    }

    /// Whether the KMS allows the OS image in its current root epoch. Older KMS contracts have one list for all.
    pub async fn kms_allows_image(&self, kms: Address, image: Hash) -> Result<bool, ChainError> {
        let image = image.0.into();
        let in_epoch = async {
            let epoch = self
                .call(kms, abi::kms::currentRootEpochCall {})
                .await?
                .epoch;
            self.call(kms, abi::kms::allowedOsImagesAtEpochCall { epoch, image })
                .await
        };
        match unless_reverted(in_epoch.await)? {
            Some(is_allowed) => Ok(is_allowed),
            None => {
                self.call(kms, abi::kms::allowedOsImagesCall { image })
                    .await
            }
        }
    }

    /// The block parameter of EIP-1898.
    fn at(&self) -> Value {
        json!({ "blockHash": self.block.hash.to_string() })
    }

    async fn of<T: DeserializeOwned + PartialEq + Send + 'static>(
        &self,
        method: &'static str,
        account: Address,
    ) -> Result<T, ChainError> {
        let params = json!([account.to_string(), self.at()]);
        self.network.endpoints.ask(method, params).await
    }

    async fn call<C: SolCall>(&self, to: Address, call: C) -> Result<C::Return, ChainError> {
        self.ask::<C>(&call_params(to, &call, self.at())).await
    }

    async fn ask<C: SolCall>(&self, params: &Value) -> Result<C::Return, ChainError> {
        let endpoints = self.network.endpoints;
        let ask = |rpc| call_on::<C>(rpc, C::SIGNATURE, params);
        let returned = endpoints
            .agreed(endpoints.quorum(), "eth_call", ask)
            .await?;
        decoded::<C>(endpoints.first(), C::SIGNATURE, returned)
    }
}

fn unless_reverted<T>(answer: Result<T, ChainError>) -> Result<Option<T>, ChainError> {
    match answer {
        Err(ChainError::Reverted { .. }) => Ok(None),
        other => other.map(Some),
    }
}
