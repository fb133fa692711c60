//! Reads the contract. A view is pinned to a block hash, so its parts fit together even if the chain grows or
//! reorganises while they are read.

use crate::read::block::{BLOCK, Head, block_on, fresh, head, unix_s};
use crate::rpc::{Endpoints, Network, Pace, RequestCount, Rpc};
use crate::{ChainError, Roots, abi, convert};
use alloy::primitives::{Bytes, U256};
use alloy::sol_types::SolCall;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use synod_wire::ballot::Domain;
use synod_wire::{Address, Anchor, Ballot, BlockRef, ChainView, Hash, Incarnation, Term, Token};

/// Members per page; the contract's own limit.
const PAGE_LEN: u64 = 100;
/// Most tokens that a view is made of.
pub(crate) const TOKENS_MAX: u64 = 2_000;

/// A boxed future is compiled once, in this crate. An `async fn` is compiled in every crate that awaits it.
type Read<'a, T> = BoxFuture<'a, Result<T, ChainError>>;

/// Where the contract is.
#[derive(Clone)]
pub struct ChainSettings {
    /// Comma-separated URLs, `http://host:port` or `https://host`. The first is preferred at the start.
    pub rpc: String,
    /// How many endpoints must agree. `None` means a majority.
    pub agree: Option<usize>,
    /// The trust roots for TLS.
    pub roots: Roots,
    /// The membership contract.
    pub contract: Address,
    /// The chain it is on.
    pub chain_id: u64,
    /// For one call, from connecting to the last byte.
    pub timeout: Duration,
    /// For transactions.
    pub pace: Pace,
}

/// The contract, reached through one endpoint or several that agree. Clones share connections.
#[derive(Clone)]
pub struct Chain {
    inner: Arc<Inner>,
}

struct Inner {
    endpoints: Endpoints,
    contract: Address,
    chain_id: u64,
    pace: Pace,
    /// The head that was read last.
    last_head: Mutex<BlockRef>,
}

impl ChainSettings {
    pub(crate) fn endpoints(&self) -> Result<Endpoints, ChainError> {
        let endpoint = |address: &str| Rpc::new(address, &self.roots, self.timeout);
        let all = self.rpc.split(',').map(endpoint);
        let all = all.collect::<Result<_, _>>()?;
        Ok(Endpoints::new(all, self.agree).on_chain(self.chain_id))
    }
}

impl Chain {
    /// Connect, and make sure that it is the right chain and the right contract.
    pub async fn connect(settings: &ChainSettings) -> Result<Self, ChainError> {
        let inner = Inner {
            endpoints: settings.endpoints()?,
            contract: settings.contract,
            chain_id: settings.chain_id,
            pace: settings.pace,
            last_head: Mutex::default(),
        };
        let chain = Self {
            inner: Arc::new(inner),
        };
        let check = |rpc| chain.check(rpc);
        chain.endpoints().agreed(1, "eth_getCode", check).await?;
        Ok(chain)
    }

    /// Checks that the endpoint shows a Synod contract at the address.
    async fn check(&self, rpc: &Rpc) -> Result<(), ChainError> {
        let contract = self.contract();
        let code: Bytes = rpc
            .ask("eth_getCode", json!([contract.to_string(), "latest"]))
            .await?;
        if code.is_empty() {
            return Err(ChainError::NoCode {
                contract,
                chain_id: self.chain_id(),
                rpc: rpc.shown(),
            });
        }
        self.recognise(rpc).await.map_err(|error| match error {
            ChainError::Reverted { .. } | ChainError::BadAnswer { .. } => {
                self.not_ours(rpc, &error.to_string())
            }
            other => other,
        })
    }

    // The contract must answer `office` and hash ballots as we do, or it would accept none of our signatures.
    async fn recognise(&self, rpc: &Rpc) -> Result<(), ChainError> {
        let office = self.call_params(&abi::officeCall {}, json!("latest"));
        let office = call_on::<abi::officeCall>(rpc, "office", &office).await?;
        decoded::<abi::officeCall>(rpc, "office", office)?;
        let ballot = Ballot {
            term: Term(3),
            candidate: Token(2),
            incarnation: Incarnation(4),
            anchor: Anchor {
                index: 5,
                root: Hash([7; 32]),
            },
            deadline: 11,
        };
        let params = self.call_params(&digest_call(&ballot), json!("latest"));
        let found = call_on::<abi::ballotDigestCall>(rpc, "ballotDigest", &params).await?;
        let found = decoded::<abi::ballotDigestCall>(rpc, "ballotDigest", found)?;
        let found = convert::hash(found);
        let expected = self.domain().ballot_digest(&ballot);
        if found.0 == expected {
            return Ok(());
        }
        Err(self.not_ours(
            rpc,
            &format!("expected ballot digest {}, found {found}", Hash(expected)),
        ))
    }

    fn not_ours(&self, rpc: &Rpc, why: &str) -> ChainError {
        ChainError::NotOurContract {
            contract: self.inner.contract,
            rpc: rpc.shown(),
            why: why.to_owned(),
        }
    }

    /// What ballots and adoptions are signed for.
    pub fn domain(&self) -> Domain {
        Domain {
            chain_id: self.inner.chain_id,
            contract: self.inner.contract,
        }
    }

    /// The requests that this client and its clones have made.
    pub fn requests(&self) -> Vec<RequestCount> {
        self.endpoints().requests()
    }

    /// The newest block that a quorum of endpoints has. It takes one request to each, or two if their heads differ.
    pub fn head(&self) -> Read<'_, BlockRef> {
        Box::pin(async move {
            let (endpoints, stale) = (self.endpoints(), self.inner.pace.stale);
            let latest = |rpc| async move {
                let head = head(rpc).await?;
                head.fresh(rpc, stale, unix_s()).map(|()| head)
            };
            let number = |head: &Head| head.block().number;
            let block = match endpoints.reached(BLOCK, latest, number).await? {
                (_, Some(head)) => head.block(),
                (number, None) => self.block(number).await?.ok_or_else(|| {
                    let why = format!("block {number} was reported earlier and is now missing");
                    self.rpc().unavailable(BLOCK, why)
                })?,
            };
            fresh(&block, self.rpc(), stale, unix_s())?;
            let last_head = &self.inner.last_head;
            *last_head.lock().unwrap_or_else(PoisonError::into_inner) = block;
            Ok(block)
        })
    }

    /// The canonical block with this number. `None` if a quorum says that it does not exist.
    pub fn block(&self, number: u64) -> Read<'_, Option<BlockRef>> {
        Box::pin(async move {
            let endpoints = self.endpoints();
            // A missing block needs a quorum too, or one lagging endpoint could fake a reorganisation.
            let ask = |rpc| block_on(rpc, number);
            let head = endpoints.agreed(endpoints.quorum(), BLOCK, ask).await?;
            Ok(head.as_ref().map(Head::block))
        })
    }

    /// The leadership and all members at the newest block.
    pub async fn view(&self) -> Result<ChainView, ChainError> {
        let block = self.head().await?;
        self.view_of(block).await
    }

    /// As [`Self::view`], and concurrently reads something else at the same block.
    pub async fn view_with<T, F: Future<Output = Result<T, ChainError>>>(
        &self,
        read: impl FnOnce(BlockRef) -> F,
    ) -> Result<(ChainView, T), ChainError> {
        let block = self.head().await?;
        tokio::try_join!(self.view_of(block), read(block))
    }

    /// The view at an earlier block, or `None` if it does not exist. Endpoints keep state for about a hundred blocks.
    pub async fn view_at(&self, number: u64) -> Result<Option<ChainView>, ChainError> {
        match self.block(number).await? {
            Some(block) => self.view_of(block).await.map(Some),
            None => Ok(None),
        }
    }

    pub(crate) fn view_of(&self, block: BlockRef) -> Read<'_, ChainView> {
        Box::pin(async move {
            let at = block.hash;
            let (office, members) = tokio::try_join!(
                self.call("office", &abi::officeCall {}, at),
                self.all_members(at)
            )?;
            convert::view(block, &office, members).map_err(|why| self.nonsense("members", why))
        })
    }

    /// Every token that was minted and not revoked.
    pub(crate) async fn all_members(&self, at: Hash) -> Result<Vec<abi::Member>, ChainError> {
        let mut members = self.page(U256::from(1), at).await?;
        while !members.is_empty() && (members.len() as u64).is_multiple_of(PAGE_LEN) {
            // tokens that were revoked leave gaps
            let last = members.last().map_or(U256::ZERO, |member| member.tokenId);
            let from = last.saturating_add(U256::from(1));
            if members.len() as u64 >= TOKENS_MAX {
                let why = format!("the list exceeds the limit of {TOKENS_MAX} tokens");
                return Err(self.nonsense("members", why));
            }
            let page = self.page(from, at).await?;
            if page.is_empty() {
                break;
            }
            members.extend(page);
        }
        Ok(members)
    }

    async fn page(&self, from: U256, at: Hash) -> Result<Vec<abi::Member>, ChainError> {
        let call = abi::membersCall {
            from,
            limit: U256::from(PAGE_LEN),
        };
        let page = self.call("members", &call, at).await?;
        if page.len() as u64 > PAGE_LEN {
            let why = format!("requested {PAGE_LEN} members, received {}", page.len());
            return Err(self.nonsense("members", why));
        }
        Ok(page)
    }

    /// Calls a view at the newest block that a quorum has.
    pub(crate) async fn call_latest<C: SolCall>(
        &self,
        function: &'static str,
        call: &C,
    ) -> Result<C::Return, ChainError> {
        let at = self.head().await?.hash;
        self.call(function, call, at).await
    }

    /// Calls a view at the block with this hash.
    pub(crate) async fn call<C: SolCall>(
        &self,
        function: &'static str,
        call: &C,
        at: Hash,
    ) -> Result<C::Return, ChainError> {
        self.call_to(self.contract(), function, call, at).await
    }

    /// Like [`Self::call`], for any contract.
    pub(crate) async fn call_to<C: SolCall>(
        &self,
        to: Address,
        function: &'static str,
        call: &C,
        at: Hash,
    ) -> Result<C::Return, ChainError> {
        let endpoints = self.endpoints();
        let params = &call_params(to, call, json!({ "blockHash": at.to_string() }));
        let quorum = endpoints.quorum();
        let ask = |rpc| async move {
            match call_on::<C>(rpc, function, params).await? {
                // Without a quorum to compare it with, a revert is a reason to ask the next endpoint.
                Err(reason) if quorum == 1 => Err(ChainError::Reverted { function, reason }),
                returned => Ok(returned),
            }
        };
        let returned = endpoints.agreed(quorum, "eth_call", ask).await?;
        decoded::<C>(self.rpc(), function, returned)
    }

    /// The parameters of an `eth_call` to the contract.
    pub(crate) fn call_params<C: SolCall>(&self, call: &C, block: Value) -> Value {
        call_params(self.contract(), call, block)
    }

    pub(crate) fn endpoints(&self) -> &Endpoints {
        &self.inner.endpoints
    }

    /// The head that this client or a clone of it read last, or zeros. It takes no request.
    pub fn last_block(&self) -> BlockRef {
        let last_head = &self.inner.last_head;
        *last_head.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn nonsense(&self, function: &'static str, why: String) -> ChainError {
        self.rpc().nonsense(function, why)
    }

    /// What a wallet needs to send to this chain.
    pub(crate) fn network(&self) -> Network<'_> {
        Network {
            endpoints: &self.inner.endpoints,
            chain_id: self.inner.chain_id,
            pace: self.inner.pace,
        }
    }

    pub(crate) fn rpc(&self) -> &Rpc {
        self.inner.endpoints.first()
    }

    pub(crate) fn contract(&self) -> Address {
        self.inner.contract
    }

    pub(crate) fn chain_id(&self) -> u64 {
        self.inner.chain_id
    }
}

pub(crate) fn call_params<C: SolCall>(to: Address, call: &C, block: Value) -> Value {
    let data = Bytes::from(call.abi_encode());
    json!([{ "to": to.to_string(), "data": data }, block])
}

/// What a call returned, or why it reverted.
type Returned = Result<Bytes, String>;

/// Calls a view on one endpoint, and rejects a result that does not decode.
pub(crate) async fn call_on<C: SolCall>(
    rpc: &Rpc,
    function: &'static str,
    params: &Value,
) -> Result<Returned, ChainError> {
    match rpc.try_ask::<Bytes>("eth_call", params.clone()).await? {
        Ok(bytes) => decoded::<C>(rpc, function, Ok(bytes.clone())).map(|_| Ok(bytes)),
        Err(fault) if fault.is_revert() => {
            Ok(Err(convert::reason(&fault.returned().unwrap_or_default())))
        }
        Err(fault) => Err(rpc.refused("eth_call", &fault)),
    }
}

pub(crate) fn decoded<C: SolCall>(
    rpc: &Rpc,
    function: &'static str,
    returned: Returned,
) -> Result<C::Return, ChainError> {
    let bytes = returned.map_err(|reason| ChainError::Reverted { function, reason })?;
    C::abi_decode_returns_validate(&bytes).map_err(|error| rpc.nonsense(function, error))
}

pub(crate) fn digest_call(ballot: &Ballot) -> abi::ballotDigestCall {
    abi::ballotDigestCall {
        term: ballot.term.0,
        candidate: convert::to_id(ballot.candidate),
        incarnation: ballot.incarnation.0,
        anchor: abi::Anchor {
            index: ballot.anchor.index,
            root: ballot.anchor.root.0.into(),
        },
        deadline: ballot.deadline,
    }
}
