//! What owners do, not nodes: deploy the contract, mint, adopt, look at every token. For the command line, `synod up` and tests;
//! other decisions are in `governance`.

use crate::governance::{Decision, decide};
use crate::read::Chain;
use crate::rpc::{Endpoints, Network, Pace, Rpc};
use crate::write::price::{Cost, cost};
use crate::write::{Request, Sent, Wallet};
use crate::{ChainError, Roots, abi, convert};
use alloy::primitives::{TxKind, U256};
use alloy::sol_types::SolConstructor as _;
use std::time::Duration;
use synod_wire::ballot::Domain;
use synod_wire::{Address, Incarnation, Token};

pub use crate::write::keystore::{Keystore, KeystoreError};

const TIMEOUT: Duration = Duration::from_secs(10);

/// What the constructor fixes for ever.
#[derive(Clone, Debug)]
pub struct DeployParams {
    /// Mints and may deactivate.
    pub owner: Address,
    /// Whose signature every app key must carry.
    pub kms_root: Address,
    /// Apps whose code may register.
    pub allowed_apps: Vec<Address>,
    /// Members that must be seated before the first election.
    pub founders: u64,
    /// Most tokens.
    pub max_nodes: u64,
    /// Longest registration, seconds.
    pub max_lifetime_s: u64,
}

/// A chain, before there is a contract on it.
pub struct Ground {
    endpoints: Endpoints,
    /// The value that the endpoint reports. The caller must check that the user intended it.
    pub chain_id: u64,
}

impl Ground {
    /// Ask the endpoint, or several by commas that have to agree, which chain that is.
    pub async fn find(rpc: &str, roots: &Roots) -> Result<Self, ChainError> {
        let all = rpc.split(',').map(|one| Rpc::new(one, roots, TIMEOUT));
        let endpoints = Endpoints::new(all.collect::<Result<_, _>>()?, None);
        let chain_id = endpoints.agreed(endpoints.quorum(), "eth_chainId", Rpc::chain_id);
        let chain_id = chain_id.await?;
        Ok(Self {
            endpoints,
            chain_id,
        })
    }

    /// What the deployment would cost this account.
    pub async fn price(&self, from: Address, params: &DeployParams) -> Result<Cost, ChainError> {
        cost(self.network(), from, &deployment(params)).await
    }

    /// Put the contract on the chain; returns its address.
    pub async fn deploy(
        &self,
        wallet: &Wallet,
        params: &DeployParams,
    ) -> Result<Address, ChainError> {
        let receipt = wallet.send(self.network(), &deployment(params)).await?;
        receipt.deployed(self.endpoints.first())
    }

    /// What an account holds.
    pub async fn balance_wei(&self, account: Address) -> Result<u128, ChainError> {
        self.endpoints.balance_wei(account).await
    }

    pub(crate) fn network(&self) -> Network<'_> {
        Network {
            endpoints: &self.endpoints,
            chain_id: self.chain_id,
            pace: Pace::default(),
        }
    }
}

impl DeployParams {
    /// For a wallet that sends by itself: what the transaction that makes the contract carries, as hex text. It goes to nobody.
    pub fn unsigned(&self) -> String {
        deployment(self).input.to_string()
    }
}

pub(crate) fn deployment(params: &DeployParams) -> Request {
    let apps = params.allowed_apps.iter().copied();
    let arguments = abi::constructorCall {
        initialOwner: convert::to_address(params.owner),
        root: convert::to_address(params.kms_root),
        allowedApps: apps.map(convert::to_address).collect(),
        founders: params.founders,
        maxNodes: U256::from(params.max_nodes),
        lifetime: params.max_lifetime_s,
    };
    Request {
        function: "deploy",
        to: TxKind::Create,
        value_wei: 0,
        input: abi::init_code(abi::ARTIFACT, &arguments.abi_encode()),
        replaces_pending: false,
    }
}

/// [`Ground::deploy`] through an endpoint that is trusted to be the right one.
pub async fn deploy(
    rpc: &str,
    wallet: &Wallet,
    params: &DeployParams,
) -> Result<Address, ChainError> {
    let ground = Ground::find(rpc, &Roots::default()).await?;
    ground.deploy(wallet, params).await
}

/// Mint a token to `to`; by the contract's owner.
pub async fn mint(
    chain: &Chain,
    wallet: &Wallet,
    to: Address,
    name: &str,
) -> Result<Token, ChainError> {
    buy(chain, wallet, to, name, 0).await
}

/// Mint a token for its price; by anybody while minting is open.
pub async fn buy(
    chain: &Chain,
    wallet: &Wallet,
    to: Address,
    name: &str,
    price_wei: u128,
) -> Result<Token, ChainError> {
    const FUNCTION: &str = "mintNodeAccess";
    let name = name.to_owned();
    let mint = Decision::Mint {
        to,
        name,
        price_wei,
    };
    let receipt = wallet.send(chain.network(), &mint.request(chain)).await?;
    let event = chain.event::<abi::NodeAccessMinted>(FUNCTION, &receipt)?;
    convert::token(event.tokenId).map_err(|why| chain.nonsense(FUNCTION, why))
}

/// Adopt a node's wallet and instance and give it its first gas; by the token's owner.
pub async fn adopt(
    chain: &Chain,
    owner: &Wallet,
    token: Token,
    wallet: Address,
    instance_id: Address,
    gas_wei: u128,
) -> Result<Sent, ChainError> {
    let adopt = Decision::Adopt {
        token,
        wallet,
        instance_id,
        gas_wei,
    };
    decide(chain, owner, &adopt).await
}

/// The same adoption as a signature, for owners that send no transactions; goes into `owner_signature`.
pub fn sign_adoption(
    owner: &Wallet,
    domain: &Domain,
    token: Token,
    wallet: Address,
    instance_id: Address,
    number: u64,
) -> Vec<u8> {
    owner.sign_digest(domain.adoption_digest(token, wallet, instance_id, number))
}

/// Sign any digest of EIP-712 with this wallet: r ‖ s ‖ v.
pub fn sign(wallet: &Wallet, digest: [u8; 32]) -> Vec<u8> {
    wallet.sign_digest(digest)
}

/// Sell or give away a token; by its owner.
pub async fn transfer(
    chain: &Chain,
    owner: &Wallet,
    token: Token,
    to: Address,
) -> Result<Sent, ChainError> {
    let from = owner.address();
    decide(chain, owner, &Decision::Transfer { from, to, token }).await
}

/// A token as its owner sees it, registered or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// Its id.
    pub token: Token,
    /// Given at minting.
    pub name: String,
    /// Who holds it.
    pub owner: Address,
    /// Registrations so far.
    pub incarnation: Incarnation,
    /// Registered now.
    pub active: bool,
    /// Counts in elections.
    pub seated: bool,
    /// The node's, of the newest registration.
    pub wallet: Address,
    /// End of the registration, unix seconds.
    pub expires_at: u64,
    /// Where the node is reached.
    pub endpoint: String,
}

/// Every token that was minted and not revoked, at one block.
pub async fn tokens(chain: &Chain) -> Result<Vec<Access>, ChainError> {
    let at = chain.head().await?.hash;
    let members = chain.all_members(at).await?;
    let access = |member: abi::Member| {
        Ok(Access {
            token: convert::token(member.tokenId)?,
            name: member.name,
            owner: convert::address(member.owner),
            incarnation: Incarnation(member.incarnation),
            active: member.active,
            seated: member.seated,
            wallet: convert::address(member.wallet),
            expires_at: member.expiresAt,
            endpoint: member.endpoint,
        })
    };
    let tokens = members.into_iter().map(access).collect::<Result<_, _>>();
    tokens.map_err(|why: String| chain.nonsense("members", why))
}

/// Owners without confidence in the leader, and members that are seated.
pub async fn votes(chain: &Chain) -> Result<(u64, u64), ChainError> {
    let office = chain.call_latest("office", &abi::officeCall {}).await?;
    Ok((office.against, office.seatedCount))
}

/// Parses an address, with or without `0x`. Mixed case must be a valid checksum (EIP-55).
pub fn account(text: &str) -> Result<Address, BadAccount> {
    let text = synod_input::value(text);
    let text = text.strip_prefix("0X").unwrap_or(text);
    let address: Address = text.parse().map_err(|_| BadAccount::NotHex)?;
    synod_input::checksum(text)?;
    Ok(address)
}

/// Why a text is not an account's address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadAccount {
    /// It is not 20 bytes of hex.
    #[error("not an address. Write 40 hex digits, with or without 0x")]
    NotHex,
    /// Its letter case does not match EIP-55.
    #[error(transparent)]
    Checksum(#[from] synod_input::WrongChecksum),
}

/// What the contract was made with, and where its first block is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Who mints and allows.
    pub owner: Address,
    /// Members that must be seated before the first election.
    pub founders: u64,
    /// Most tokens.
    pub max_nodes: u64,
    /// Everybody may mint.
    pub minting_open: bool,
    /// For this much.
    pub price_wei: u128,
    /// Nothing happened before it.
    pub deploy_block: u64,
}

/// See [`Rules`].
pub async fn rules(chain: &Chain) -> Result<Rules, ChainError> {
    let settings = chain.call_latest("settings", &abi::settingsCall {}).await?;
    Ok(Rules {
        owner: chain.owner().await?,
        founders: settings.founders,
        max_nodes: settings.maxNodes,
        minting_open: settings.mintingOpen,
        price_wei: settings.price,
        deploy_block: settings.deployBlock.saturating_to(),
    })
}
