//! Finds the transaction that started a term, which every `TermStart` entry names.
//!
//! The contract records `block.number`. On Arbitrum that is the parent chain's number, not the one that RPC uses, so it
//! is only a hint. Nothing is cached, and the result always comes from the chain as it is now.

use crate::read::Chain;
use crate::read::block::BLOCK;
use crate::read::logs::{MinedLog, logs, newest_page};
use crate::read::search::first_block;
use crate::rpc::{GET_LOGS, Rpc};
use crate::{ChainError, abi, convert};
use alloy::primitives::{Address, B256, Bytes, U64, U256};
use alloy::sol_types::{SolCall as _, SolEvent as _};
use serde::Deserialize;
use serde_json::{Value, json};
use synod_wire::{Hash, Incarnation, Term, Token};

/// A recorded number that is at most this far below the head is tried first, as an RPC block number.
const RECENT_BLOCKS: u64 = 1_000;
/// How many pages of logs are searched, back from the head.
const PAGES_MAX: usize = 8;
/// How many of a block's transactions to the contract are searched when logs are unavailable.
const RECEIPTS_MAX: usize = 128;

#[derive(Deserialize, PartialEq)]
struct Body {
    transactions: Vec<Transaction>,
}

#[derive(Deserialize, PartialEq)]
struct Transaction {
    hash: B256,
    to: Option<Address>,
}

#[derive(Deserialize, PartialEq)]
struct Emitted {
    logs: Vec<MinedLog>,
}

type Found = Result<Option<ElectionRecord>, ChainError>;

/// One election as the contract recorded it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionRecord {
    /// The transaction.
    pub tx: Hash,
    /// Its block.
    pub block: u64,
    /// Hash of that block.
    pub block_hash: Hash,
    /// The term that began.
    pub term: Term,
    /// Who was elected.
    pub leader: Token,
    /// The incarnation that was elected.
    pub leader_incarnation: Incarnation,
    /// Whose ballots were counted, ascending.
    pub voters: Vec<Token>,
}

impl Chain {
    /// The election of `term`, for which the contract recorded `elected_block`. `None` if the chain has no such
    /// election, for example after a reorganisation. The record holds the block number that RPC uses.
    pub async fn election(
        &self,
        term: Term,
        elected_block: u64,
    ) -> Result<Option<ElectionRecord>, ChainError> {
        let depth = self.last_block().number.checked_sub(elected_block);
        let is_recent = depth.is_some_and(|depth| depth <= RECENT_BLOCKS);
        if is_recent && let Some(record) = self.election_in(term, elected_block).await? {
            return Ok(Some(record));
        }
        Box::pin(self.search_election(term, elected_block, is_recent)).await
    }

    async fn search_election(&self, term: Term, recorded: u64, tried: bool) -> Found {
        let head = self.head().await?;
        let at = head.hash;
        let office = self.call("office", &abi::officeCall {}, at).await?;
        if office.term < term.0 || office.term == term.0 && office.electedBlock != recorded {
            return Ok(None);
        }
        // The searches below need no logs, so they cover a failure of this one.
        let endpoints = self.endpoints();
        let ask = |rpc| self.recent_election(rpc, term, head.number);
        if let Ok(Some(record)) = endpoints.agreed(endpoints.quorum(), GET_LOGS, ask).await {
            return Ok(Some(record));
        }
        if !tried
            && recorded <= head.number
            && let Ok(Some(record)) = self.election_in(term, recorded).await
        {
            return Ok(Some(record));
        }
        let block = first_block(head.number, |number| self.has_term(term, number)).await?;
        self.election_in(term, block).await
    }

    /// Searches one endpoint's logs, newest first.
    async fn recent_election(&self, rpc: &Rpc, term: Term, head: u64) -> Found {
        let (topics, mut last) = (topics(term), head);
        for _ in 0..PAGES_MAX {
            let (logs, first) = newest_page(self, rpc, &topics, 0..=last).await?;
            let found = only(term, &logs).map_err(|why| rpc.nonsense(GET_LOGS, why))?;
            if found.is_some() || first == 0 {
                return Ok(found);
            }
            last = first - 1;
        }
        Ok(None)
    }

    /// Whether the term had started by this block. A block without state counts as earlier, because it is either
    /// before the deployment or pruned.
    async fn has_term(&self, term: Term, number: u64) -> Result<bool, ChainError> {
        let params = self.call_params(&abi::officeCall {}, json!(U64::from(number)));
        match self.endpoints().ask::<Bytes>("eth_call", params).await {
            Ok(bytes) => {
                let office = abi::officeCall::abi_decode_returns_validate(&bytes);
                Ok(office.is_ok_and(|office| office.term >= term.0))
            }
            Err(ChainError::Refused { .. }) => Ok(false),
            Err(why) => Err(why),
        }
    }

    /// Looks in one block: in its logs, or in its receipts if no quorum serves logs.
    async fn election_in(&self, term: Term, number: u64) -> Found {
        match logs(self, &topics(term), number..=number).await {
            Ok(logs) => only(term, &logs).map_err(|why| self.nonsense(GET_LOGS, why)),
            Err(_) => Box::pin(self.election_in_receipts(term, number)).await,
        }
    }

    /// Nodes call the contract directly, so only transactions to it are searched.
    async fn election_in_receipts(&self, term: Term, number: u64) -> Found {
        const RECEIPT: &str = "eth_getTransactionReceipt";
        let endpoints = self.endpoints();
        let params = json!([U64::from(number), true]);
        let body: Option<Body> = endpoints.ask(BLOCK, params).await?;
        let mut transactions = body.map(|body| body.transactions).unwrap_or_default();
        transactions.retain(|tx| tx.to == Some(convert::to_address(self.contract())));
        transactions.truncate(RECEIPTS_MAX);
        for tx in transactions {
            let receipt: Option<Emitted> = endpoints.ask(RECEIPT, json!([tx.hash])).await?;
            let mut logs = receipt.map(|receipt| receipt.logs).unwrap_or_default();
            logs.retain(|log| log.is_from(self));
            if let Some(record) = only(term, &logs).map_err(|why| self.nonsense(RECEIPT, why))? {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}

fn topics(term: Term) -> Value {
    let term = format!("{:#066x}", U256::from(term.0));
    json!([abi::LeaderElected::SIGNATURE_HASH, term])
}

/// The election of `term` among these logs. A term has at most one.
fn only(term: Term, logs: &[MinedLog]) -> Result<Option<ElectionRecord>, String> {
    let records = logs.iter().filter_map(|log| record(log).transpose());
    let mut records = records.collect::<Result<Vec<_>, _>>()?;
    records.retain(|record| record.term == term);
    if records.len() > 1 {
        return Err(format!("the logs show several elections for term {term}"));
    }
    Ok(records.pop())
}

// None: a log that is no election.
fn record(log: &MinedLog) -> Result<Option<ElectionRecord>, String> {
    let Ok(event) = abi::LeaderElected::decode_log_validate(&log.to_log()) else {
        return Ok(None);
    };
    Ok(Some(ElectionRecord {
        tx: convert::hash(log.transaction_hash),
        block: log.block_number.to(),
        block_hash: convert::hash(log.block_hash),
        term: Term(event.term),
        leader: convert::token(event.leader)?,
        leader_incarnation: Incarnation(event.incarnation),
        voters: event
            .voters
            .iter()
            .copied()
            .map(convert::token)
            .collect::<Result<_, _>>()?,
    }))
}
