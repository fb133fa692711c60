//! Reads single values from the contract: a token's state, its settings and its digests.

use crate::read::Chain;
use crate::read::client::digest_call;
use crate::{ChainError, abi, convert};
use alloy::primitives::Bytes;
use alloy::sol_types::SolCall as _;
use serde_json::json;
use synod_wire::key::signer;
use synod_wire::{Address, Ballot, Hash, Incarnation, Token};

/// The preconditions for registering a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenState {
    /// Its owner, or `None` if it is not minted.
    pub owner: Option<Address>,
    /// Whether the owner adopted this wallet and instance by transaction.
    pub adopted: bool,
    /// The number that an adoption signature must carry.
    pub adoption_number: u64,
    /// Registrations so far; 0 = never, or not minted.
    pub incarnation: Incarnation,
    /// What the wallet holds.
    pub balance_wei: u128,
}

impl Chain {
    /// Reads the preconditions for `wallet` of this instance to register `token`.
    pub async fn token(
        &self,
        token: Token,
        wallet: Address,
        instance_id: Address,
    ) -> Result<TokenState, ChainError> {
        let (balance, head) = tokio::try_join!(self.balance_wei(wallet), self.head())?;
        let absent = TokenState {
            owner: None,
            adopted: false,
            adoption_number: 0,
            incarnation: Incarnation(0),
            balance_wei: balance,
        };
        let (at, id) = (head.hash, convert::to_id(token));
        let member = match self
            .call("memberOf", &abi::memberOfCall { tokenId: id }, at)
            .await
        {
            Ok(member) => member,
            Err(ChainError::Reverted { reason, .. })
                if reason.starts_with("ERC721NonexistentToken") =>
            {
                return Ok(absent);
            }
            Err(error) => return Err(error),
        };
        let pair = abi::isAdoptedCall {
            tokenId: id,
            wallet: convert::to_address(wallet),
            instanceId: convert::to_address(instance_id),
        };
        let adopted = self.call("isAdopted", &pair, at).await?;
        Ok(TokenState {
            owner: Some(convert::address(member.owner)),
            adopted,
            adoption_number: member.adoptionNumber,
            incarnation: Incarnation(member.incarnation),
            balance_wei: balance,
        })
    }

    /// Whether the account signed the digest, with its key or as a contract (EIP-1271).
    pub async fn signed_by(
        &self,
        account: Address,
        digest: [u8; 32],
        signature: &[u8],
    ) -> Result<bool, ChainError> {
        if signer(&digest, signature) == Some(account) {
            return Ok(true);
        }
        let call = abi::isValidSignatureCall {
            hash: digest.into(),
            signature: signature.to_vec().into(),
        };
        let request =
            [json!({ "to": account.to_string(), "data": Bytes::from(call.abi_encode()) })];
        let endpoints = self.endpoints();
        match endpoints.at_newest::<Bytes>("eth_call", &request).await {
            // The padded magic value. An account without code returns no bytes.
            Ok(bytes) => {
                Ok(bytes.len() == 32 && bytes.starts_with(&abi::isValidSignatureCall::SELECTOR))
            }
            Err(ChainError::Refused { .. }) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// The balance of an account.
    pub async fn balance_wei(&self, account: Address) -> Result<u128, ChainError> {
        self.endpoints().balance_wei(account).await
    }

    /// Whether this app may register.
    pub async fn allowed(&self, app: Address) -> Result<bool, ChainError> {
        let asked = abi::appAllowedCall {
            appId: convert::to_address(app),
        };
        self.call_latest("appAllowed", &asked).await
    }

    /// The contract's owner.
    pub async fn owner(&self) -> Result<Address, ChainError> {
        self.call_latest("owner", &abi::ownerCall {})
            .await
            .map(convert::address)
    }

    /// The KMS root that must have signed the app key.
    pub async fn kms_root(&self) -> Result<Address, ChainError> {
        let root = self.call_latest("kmsRoot", &abi::kmsRootCall {}).await;
        root.map(convert::address)
    }

    /// Longest registration, seconds.
    pub async fn max_lifetime_s(&self) -> Result<u64, ChainError> {
        self.call_latest("maxLifetime", &abi::maxLifetimeCall {})
            .await
    }

    /// What the contract recovers a ballot's signer from.
    pub async fn ballot_digest(&self, ballot: &Ballot) -> Result<Hash, ChainError> {
        self.call_latest("ballotDigest", &digest_call(ballot))
            .await
            .map(convert::hash)
    }

    /// What the contract checks an owner's signature against.
    pub async fn adoption_digest(
        &self,
        token: Token,
        wallet: Address,
        instance_id: Address,
        number: u64,
    ) -> Result<Hash, ChainError> {
        let (wallet, instance) = (
            convert::to_address(wallet),
            convert::to_address(instance_id),
        );
        let call = abi::adoptionDigestCall {
            tokenId: convert::to_id(token),
            wallet,
            instanceId: instance,
            adoptionNumber: number,
        };
        self.call_latest("adoptionDigest", &call)
            .await
            .map(convert::hash)
    }

    /// The purpose that this instance must ask its wallet key with.
    pub async fn purpose(&self, instance_id: Address) -> Result<String, ChainError> {
        let id = convert::to_address(instance_id);
        let call = abi::purposeOfCall { instanceId: id };
        self.call_latest("purposeOf", &call).await
    }
}
