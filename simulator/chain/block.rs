//! A block, which is empty or has exactly one transaction and its receipt.
//!
//! Headers have the London format, and their hashes are real and chained. The state root and the beneficiary are zero,
//! because there is no consensus.

use alloy::primitives::{Address, B256, Log};
use alloy::rpc::types::{self as rpc, BlockTransactions};
use alloy_consensus::proofs::{calculate_receipt_root, calculate_transaction_root};
use alloy_consensus::transaction::Recovered;
use alloy_consensus::{EMPTY_OMMER_ROOT_HASH, EMPTY_ROOT_HASH, Header, Transaction as _};
use alloy_consensus::{Eip658Value, Receipt, ReceiptEnvelope, TxEnvelope};

/// Gas limit of a block.
pub(crate) const BLOCK_GAS_LIMIT: u64 = 30_000_000;
/// Base fee in wei per gas. It is fixed so that costs in tests are reproducible.
pub(crate) const BASE_FEE: u64 = 1_000_000_000;

/// A block. Empty blocks use little memory, because there can be one per second.
pub(crate) struct Block {
    /// Block number.
    pub number: u64,
    /// Hash of the parent block.
    pub parent: B256,
    /// Hash of its header.
    pub hash: B256,
    /// Unix seconds.
    pub time: u64,
    /// Its transaction, if it has one.
    pub mined: Option<Box<Mined>>,
}

/// A transaction that was executed.
pub(crate) struct Mined {
    /// The transaction and its sender.
    pub tx: Recovered<TxEnvelope>,
    /// Its receipt.
    pub receipt: ReceiptEnvelope<Log>,
    /// Gas it paid for.
    pub gas_used: u64,
    /// Address of the contract that it created, if any.
    pub created: Option<Address>,
}

impl Mined {
    /// Builds the receipt from the execution result.
    pub(crate) fn new(
        tx: Recovered<TxEnvelope>,
        success: bool,
        gas_used: u64,
        logs: Vec<Log>,
        created: Option<Address>,
    ) -> Self {
        let receipt = Receipt {
            status: Eip658Value::Eip658(success),
            cumulative_gas_used: gas_used,
            logs,
        };
        let receipt = ReceiptEnvelope::from_typed(tx.inner().tx_type(), receipt.with_bloom());
        Self {
            tx,
            receipt,
            gas_used,
            created,
        }
    }

    /// Hash of the transaction.
    pub(crate) fn hash(&self) -> B256 {
        *self.tx.inner().tx_hash()
    }
}

impl Block {
    /// Creates a child of `parent` and computes its hash.
    pub(crate) fn new(number: u64, parent: B256, time: u64, mined: Option<Mined>) -> Self {
        let mut block = Self {
            number,
            parent,
            hash: B256::ZERO,
            time,
            mined: mined.map(Box::new),
        };
        block.hash = block.header().hash_slow();
        block
    }

    /// The header from which the block hash is computed.
    pub(crate) fn header(&self) -> Header {
        let mined = self.mined.as_deref();
        Header {
            parent_hash: self.parent,
            ommers_hash: EMPTY_OMMER_ROOT_HASH,
            state_root: B256::ZERO,
            transactions_root: mined.map_or(EMPTY_ROOT_HASH, |m| {
                calculate_transaction_root(std::slice::from_ref(m.tx.inner()))
            }),
            receipts_root: mined.map_or(EMPTY_ROOT_HASH, |m| {
                calculate_receipt_root(std::slice::from_ref(&m.receipt))
            }),
            logs_bloom: mined.map(|m| *m.receipt.logs_bloom()).unwrap_or_default(),
            number: self.number,
            gas_limit: BLOCK_GAS_LIMIT,
            gas_used: mined.map_or(0, |m| m.gas_used),
            timestamp: self.time,
            base_fee_per_gas: Some(BASE_FEE),
            ..Header::default()
        }
    }

    /// The block in the format of `eth_getBlockBy…`.
    pub(crate) fn shown(&self, full: bool) -> rpc::Block {
        let header = rpc::Header {
            hash: self.hash,
            inner: self.header(),
            total_difficulty: None,
            size: None,
        };
        let mined = self.mined.as_deref();
        let transactions = if full {
            BlockTransactions::Full(mined.map(|m| self.transaction(m)).into_iter().collect())
        } else {
            BlockTransactions::Hashes(mined.map(Mined::hash).into_iter().collect())
        };
        rpc::Block::new(header, transactions)
    }

    /// The transaction in the format of `eth_getTransactionByHash`.
    pub(crate) fn transaction(&self, mined: &Mined) -> rpc::Transaction {
        rpc::Transaction {
            inner: mined.tx.clone(),
            block_hash: Some(self.hash),
            block_number: Some(self.number),
            transaction_index: Some(0),
            effective_gas_price: Some(mined.tx.effective_gas_price(Some(BASE_FEE))),
            block_timestamp: Some(self.time),
        }
    }

    /// The receipt in the format of `eth_getTransactionReceipt`.
    pub(crate) fn receipt(&self, mined: &Mined) -> rpc::TransactionReceipt {
        let mut index = 0..;
        rpc::TransactionReceipt {
            inner: mined
                .receipt
                .clone()
                .map_logs(|log| self.placed(mined, index.next().unwrap_or(0), log)),
            transaction_hash: mined.hash(),
            transaction_index: Some(0),
            block_hash: Some(self.hash),
            block_number: Some(self.number),
            gas_used: mined.gas_used,
            effective_gas_price: mined.tx.effective_gas_price(Some(BASE_FEE)),
            blob_gas_used: None,
            blob_gas_price: None,
            from: mined.tx.signer(),
            to: mined.tx.to(),
            contract_address: mined.created,
        }
    }

    /// The transaction's logs, with their block and index.
    pub(crate) fn logs<'a>(&'a self, mined: &'a Mined) -> impl Iterator<Item = rpc::Log> + 'a {
        (0..)
            .zip(mined.receipt.logs())
            .map(|(index, log)| self.placed(mined, index, log.clone()))
    }

    fn placed(&self, mined: &Mined, index: u64, log: Log) -> rpc::Log {
        rpc::Log {
            inner: log,
            block_hash: Some(self.hash),
            block_number: Some(self.number),
            block_timestamp: Some(self.time),
            transaction_hash: Some(mined.hash()),
            transaction_index: Some(0),
            log_index: Some(index),
            removed: false,
        }
    }
}
