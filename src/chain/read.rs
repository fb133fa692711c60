//! Reading: one endpoint, one contract. A view is pinned to a block hash, so its parts fit together
//! even when the chain moves or turns while they are read.

use crate::abi;
use crate::convert;
use crate::error::ChainError;
use crate::rpc::Rpc;
use crate::tls::Roots;
use crate::wallet::{Pace, Way, unix_s};
use crate::witness::Endpoints;
use alloy::primitives::{B256, Bytes, U64, U256};
use alloy::sol_types::SolCall;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use synod_wire::ballot::Domain;
use synod_wire::{Address, Anchor, Ballot, BlockRef, ChainView, Hash, Incarnation, Term, Token};

/// Members per page; the contract's own limit.
const PAGE_LEN: u64 = 100;
/// A block is never later than this beyond a clock that is right, seconds.
const AHEAD_MAX_S: u64 = 120;
/// Most tokens that a view is made of.
pub const TOKENS_MAX: u64 = 2_000;

/// Where the contract is.
#[derive(Clone)]
pub struct ChainSettings {
    /// Address of the endpoint, `http://host:port` or `https://host`; or several by commas, the first of which is asked first and
    /// sends.
    pub rpc: String,
    /// How many of them have to say the same; none = the majority.
    pub agree: Option<usize>,
    /// Whose certificate it may show by TLS.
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
}

const BLOCK: &str = "eth_getBlockByNumber";

fn numbered(block: u64) -> Value {
    json!([U64::from(block), false])
}

/// The fields of a block that matter here.
#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Head {
    number: U64,
    hash: B256,
    timestamp: U64,
    /// None before London.
    pub base_fee_per_gas: Option<U256>,
}

/// At which block a function is called.
#[derive(Clone, Copy)]
pub enum At {
    /// Whatever the endpoint has.
    Newest,
    /// Exactly this block.
    Block(Hash),
}

impl Chain {
    /// Connect, and make sure that it is the right chain and the right contract.
    pub async fn connect(settings: &ChainSettings) -> Result<Self, ChainError> {
        let endpoint = |address: &str| Rpc::new(address, &settings.roots, settings.timeout);
        let endpoints = settings.rpc.split(',').map(endpoint);
        let endpoints = endpoints.collect::<Result<_, _>>()?;
        let inner = Inner {
            endpoints: Endpoints::new(endpoints, settings.agree),
            contract: settings.contract,
            chain_id: settings.chain_id,
            pace: settings.pace,
        };
        let chain = Self {
            inner: Arc::new(inner),
        };
        let mut turn = 0;
        loop {
            let asked = chain.rpc();
            let known = chain.check().await;
            if !chain.again(&mut turn, asked, &known) {
                return known.map(|()| chain.clone());
            }
        }
    }

    /// The right chain, and the right contract on it.
    async fn check(&self) -> Result<(), ChainError> {
        let (rpc, expected, contract) = (self.rpc(), self.chain_id(), self.contract());
        let found = chain_id(rpc).await?;
        if found != expected {
            return Err(ChainError::WrongChain {
                expected,
                found,
                rpc: rpc.shown(),
            });
        }
        let code: Bytes = rpc
            .ask("eth_getCode", json!([contract.to_string(), "latest"]))
            .await?;
        if code.is_empty() {
            return Err(ChainError::NoCode {
                contract,
                chain_id: found,
                rpc: rpc.shown(),
            });
        }
        self.recognise().await.map_err(|error| match error {
            ChainError::Reverted { .. } | ChainError::BadAnswer { .. } => {
                self.not_ours(&error.to_string())
            }
            other => other,
        })
    }

    /// Shall we ask again? Whoever did not answer, answered with a fault or nonsense, or whom nobody confirms, is passed over
    /// until all had their turn.
    pub(crate) fn again<T>(
        &self,
        turn: &mut usize,
        asked: &Rpc,
        answer: &Result<T, ChainError>,
    ) -> bool {
        *turn += 1;
        if answer.is_err() {
            self.inner.endpoints.pass_over(asked);
        }
        answer.is_err() && *turn < self.inner.endpoints.count()
    }

    // It answers `office` and hashes a ballot as we do: else no signature of ours would ever count.
    async fn recognise(&self) -> Result<(), ChainError> {
        self.call("office", &abi::officeCall {}, At::Newest).await?;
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
        let found = self.ballot_digest(&ballot).await?;
        let expected = self.domain().ballot_digest(&ballot);
        if found.0 == expected {
            return Ok(());
        }
        Err(self.not_ours(&format!(
            "expected ballot digest {}, found {found}",
            Hash(expected)
        )))
    }

    fn not_ours(&self, why: &str) -> ChainError {
        ChainError::NotOurContract {
            contract: self.inner.contract,
            rpc: self.rpc().shown(),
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

    /// The newest block that enough endpoints have.
    pub async fn head(&self) -> Result<BlockRef, ChainError> {
        let mut turn = 0;
        loop {
            let asked = self.rpc();
            let answer = self.newest().await;
            if !self.again(&mut turn, asked, &answer) {
                return answer;
            }
        }
    }

    async fn newest(&self) -> Result<BlockRef, ChainError> {
        let (rpc, endpoints) = (self.rpc(), &self.inner.endpoints);
        let newest = head(rpc).await?;
        let number = newest.block().number;
        let reached = endpoints.reached(rpc, number).await?;
        let block = if reached == number {
            endpoints
                .confirm(rpc, BLOCK, &numbered(reached), &newest)
                .await?;
            newest.block()
        } else {
            let block = self.block_at(reached).await?;
            block.ok_or_else(|| {
                self.nonsense(
                    BLOCK,
                    format!("block {reached} was reported earlier and is now missing"),
                )
            })?
        };
        fresh(&block, rpc, self.inner.pace.stale, unix_s())?;
        Ok(block)
    }

    /// The block of this number, as the chain has it now; none = enough endpoints say that it is not that long.
    pub async fn block(&self, number: u64) -> Result<Option<BlockRef>, ChainError> {
        let mut turn = 0;
        loop {
            let asked = self.rpc();
            let answer = self.block_at(number).await;
            if !self.again(&mut turn, asked, &answer) {
                return answer;
            }
        }
    }

    async fn block_at(&self, number: u64) -> Result<Option<BlockRef>, ChainError> {
        let (rpc, endpoints) = (self.rpc(), &self.inner.endpoints);
        let head: Option<Head> = rpc.ask(BLOCK, numbered(number)).await?;
        let found = head.as_ref().map(Head::block);
        if let Some(found) = found.filter(|found| found.number != number) {
            let why = format!("expected block {number}, found block {}", found.number);
            return Err(self.nonsense(BLOCK, why));
        }
        // "there is none" is an answer too: whoever lags, or lies, would take a block back
        endpoints
            .confirm(rpc, BLOCK, &numbered(number), &head)
            .await?;
        Ok(found)
    }

    /// Office and all members at one block, the newest.
    pub async fn view(&self) -> Result<ChainView, ChainError> {
        let mut turn = 0;
        loop {
            let asked = self.rpc();
            let answer = self.newest_view().await;
            if !self.again(&mut turn, asked, &answer) {
                return answer;
            }
        }
    }

    /// The same at an earlier block; none = the endpoint's chain is not that long. Endpoints keep some hundred blocks.
    pub async fn view_at(&self, number: u64) -> Result<Option<ChainView>, ChainError> {
        let mut turn = 0;
        loop {
            let asked = self.rpc();
            let answer = self.earlier_view(number).await;
            if !self.again(&mut turn, asked, &answer) {
                return answer;
            }
        }
    }

    async fn newest_view(&self) -> Result<ChainView, ChainError> {
        let block = self.newest().await?;
        self.view_of(block).await
    }

    async fn earlier_view(&self, number: u64) -> Result<Option<ChainView>, ChainError> {
        match self.block_at(number).await? {
            Some(block) => self.view_of(block).await.map(Some),
            None => Ok(None),
        }
    }

    pub(crate) async fn view_of(&self, block: BlockRef) -> Result<ChainView, ChainError> {
        let at = At::Block(block.hash);
        let (office, members) =
            tokio::try_join!(self.call("office", &abi::officeCall {}, at), self.pages(at))?;
        convert::view(block, &office, members).map_err(|why| self.nonsense("members", why))
    }

    /// Every token that was minted and not revoked.
    pub(crate) async fn pages(&self, at: At) -> Result<Vec<abi::Member>, ChainError> {
        let mut members = self.page(U256::from(1), at).await?;
        while !members.is_empty() && (members.len() as u64).is_multiple_of(PAGE_LEN) {
            // tokens that were revoked leave gaps
            let last = members.last().map_or(U256::ZERO, |member| member.tokenId);
            let from = last.saturating_add(U256::from(1));
            if members.len() as u64 >= TOKENS_MAX {
                return Err(self.nonsense(
                    "members",
                    format!("the list exceeds the limit of {TOKENS_MAX} tokens"),
                ));
            }
            let page = self.page(from, at).await?;
            if page.is_empty() {
                break;
            }
            members.extend(page);
        }
        Ok(members)
    }

    async fn page(&self, from: U256, at: At) -> Result<Vec<abi::Member>, ChainError> {
        let call = abi::membersCall {
            from,
            limit: U256::from(PAGE_LEN),
        };
        let page = self.call("members", &call, at).await?;
        if page.len() as u64 > PAGE_LEN {
            return Err(self.nonsense(
                "members",
                format!("requested {PAGE_LEN} members, received {}", page.len()),
            ));
        }
        Ok(page)
    }

    /// A view at the newest block that enough endpoints have, as enough of them answer it.
    pub(crate) async fn settled<C: SolCall>(
        &self,
        function: &'static str,
        call: &C,
    ) -> Result<C::Return, ChainError> {
        let mut turn = 0;
        loop {
            let asked = self.rpc();
            let answer = async {
                let at = At::Block(self.newest().await?.hash);
                self.call(function, call, at).await
            };
            let answer = answer.await;
            if !self.again(&mut turn, asked, &answer) {
                return answer;
            }
        }
    }

    /// Call a view.
    pub(crate) async fn call<C: SolCall>(
        &self,
        function: &'static str,
        call: &C,
        at: At,
    ) -> Result<C::Return, ChainError> {
        let block = match at {
            At::Newest => json!("latest"),
            At::Block(hash) => json!({ "blockHash": hash.to_string() }),
        };
        let request = json!({ "to": self.inner.contract.to_string(), "data": Bytes::from(call.abi_encode()) });
        let (rpc, endpoints) = (self.rpc(), &self.inner.endpoints);
        let params = json!([request, block]);
        let returned: Bytes = match rpc.try_ask("eth_call", params.clone()).await? {
            Ok(returned) => {
                // what is true now may be over a moment later: only a block's answer is one for ever
                if let At::Block(_) = at {
                    endpoints
                        .confirm(rpc, "eth_call", &params, &returned)
                        .await?;
                }
                returned
            }
            Err(fault) if fault.is_revert() => {
                let reason = convert::reason(&fault.returned().unwrap_or_default());
                return Err(ChainError::Reverted { function, reason });
            }
            Err(fault) => return Err(rpc.refused("eth_call", &fault)),
        };
        C::abi_decode_returns_validate(&returned)
            .map_err(|error| self.nonsense(function, error.to_string()))
    }

    pub(crate) fn nonsense(&self, function: &'static str, why: String) -> ChainError {
        self.rpc().nonsense(function, why)
    }

    /// How a wallet gets to it.
    pub(crate) fn way(&self) -> Way<'_> {
        Way {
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

impl Head {
    /// See [`fresh`].
    pub fn fresh(&self, rpc: &Rpc, stale: Option<Duration>, now: u64) -> Result<(), ChainError> {
        fresh(&self.block(), rpc, stale, now)
    }

    fn block(&self) -> BlockRef {
        BlockRef {
            number: self.number.to(),
            hash: convert::hash(self.hash),
            time: self.timestamp.to(),
        }
    }
}

/// Rejects a latest block that is too old, because a stalled endpoint shows outdated members. Also rejects one dated in
/// the future, because a ballot deadline derived from it would stay valid for too long.
fn fresh(block: &BlockRef, rpc: &Rpc, stale: Option<Duration>, now: u64) -> Result<(), ChainError> {
    // a development chain's time goes as its user wants
    let Some(max) = stale else { return Ok(()) };
    let (age_s, ahead_s) = (
        now.saturating_sub(block.time),
        block.time.saturating_sub(now),
    );
    if ahead_s > AHEAD_MAX_S {
        return Err(ChainError::Ahead {
            rpc: rpc.shown(),
            block: block.number,
            ahead_s,
        });
    }
    match age_s > max.as_secs() {
        false => Ok(()),
        true => Err(ChainError::Stale {
            rpc: rpc.shown(),
            block: block.number,
            age_s,
            max_s: max.as_secs(),
        }),
    }
}

/// The newest block.
pub async fn head(rpc: &Rpc) -> Result<Head, ChainError> {
    rpc.ask("eth_getBlockByNumber", json!(["latest", false]))
        .await
}

/// Which chain the endpoint is on.
pub async fn chain_id(rpc: &Rpc) -> Result<u64, ChainError> {
    let id: U64 = rpc.ask("eth_chainId", Value::Array(Vec::new())).await?;
    Ok(id.to())
}
