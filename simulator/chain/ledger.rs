//! The chain's blocks, state and journal. There is no mempool: a transaction is mined in its own block or rejected.
//!
//! Clients check deadlines against the latest block, so its timestamp must be current. A request for that block first
//! appends an empty one if the latest is from an earlier second. An idle chain therefore does not grow. Empty blocks
//! are journaled too, so a restart never removes a block that a client has seen. Callers pass in the time.

use crate::accounts::{DEV_ADDRESSES, DEV_BALANCE};
use crate::block::{BLOCK_GAS_LIMIT, Block, Mined};
use crate::evm::{self, Invalid, Place};
use crate::journal::{Journal, JournalError, Opened, RAW_LEN_MAX, Record};
use crate::state::{State, View};
use alloy::eips::{Decodable2718 as _, Encodable2718 as _};
use alloy::primitives::{Address, B256, Bytes};
use alloy_consensus::transaction::{Recovered, SignerRecoverable as _};
use alloy_consensus::{Transaction as _, TxEnvelope};
use revm::context::result::{InvalidTransaction, ResultAndState};
use std::collections::HashMap;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Maximum chain length: about four months at one block per second. An empty block takes about 100 bytes.
pub(crate) const BLOCKS_MAX: usize = 10_000_000;

/// The time in Unix seconds, for callers to pass in.
pub(crate) fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    /// The transaction cannot be mined as it is.
    #[error("{0}")]
    Transaction(String),
    /// Execution reverted with this data.
    #[error("execution reverted")]
    Reverted(Bytes),
    /// Execution halted abnormally, for example by running out of gas.
    #[error("execution stopped: {0}")]
    Halted(String),
    /// The block's state has been pruned.
    #[error("the state of block {found} was pruned; ask for block {oldest} or later")]
    TooOld {
        /// The requested block.
        found: u64,
        /// The oldest block whose state is available.
        oldest: u64,
    },
    /// The block could not be written to the journal, so it was not mined.
    #[error("not mined: {0}")]
    Journal(#[from] JournalError),
    /// The chain has reached its limit.
    #[error("not mined: the chain has reached its limit of {BLOCKS_MAX} blocks; start a new chain")]
    Full,
}

/// The chain.
pub(crate) struct Ledger {
    chain_id: u64,
    state: State,
    blocks: Vec<Block>,
    by_hash: HashMap<B256, u64>,
    by_tx: HashMap<B256, u64>,
    mined: Vec<u64>,
    journal: Option<Journal>,
}

impl Ledger {
    /// Creates a new chain, or restores the one in the journal.
    pub(crate) fn open(
        chain_id: u64,
        journal: Option<&Path>,
        now: u64,
    ) -> Result<Self, JournalError> {
        let Some(path) = journal else {
            return Ok(Self::born(chain_id, now));
        };
        let (
            journal,
            Opened {
                genesis_time,
                records,
                cut_len,
            },
        ) = Journal::open(path, chain_id, now)?;
        if cut_len > 0 {
            tracing::warn!(
                "journal {}: discarded {cut_len} bytes of an incomplete block",
                path.display()
            );
        }
        let mut ledger = Self::born(chain_id, genesis_time);
        for (offset, record) in records {
            ledger
                .replay(&record)
                .map_err(|what| JournalError::Damaged {
                    path: path.to_owned(),
                    offset,
                    what,
                })?;
        }
        ledger.journal = Some(journal);
        Ok(ledger)
    }

    fn born(chain_id: u64, time: u64) -> Self {
        let genesis = Block::new(0, B256::ZERO, time, None);
        Self {
            chain_id,
            state: State::with_balances(DEV_ADDRESSES.iter().map(Address::from), DEV_BALANCE),
            by_hash: HashMap::from([(genesis.hash, 0)]),
            blocks: vec![genesis],
            by_tx: HashMap::new(),
            mined: Vec::new(),
            journal: None,
        }
    }

    /// Appends a block that was mined earlier or elsewhere, and checks that it gets the same hash.
    pub(crate) fn replay(&mut self, record: &Record) -> Result<(), String> {
        let head = self.head();
        if record.number != head.number + 1 || record.time < head.time {
            return Err(format!(
                "expected block {} at or after {}, found {} at {}",
                head.number + 1,
                head.time,
                record.number,
                record.time
            ));
        }
        let hash = if record.raw.is_empty() {
            self.mine_empty(record.time)
                .map_err(|error| error.to_string())?;
            self.head().hash
        } else {
            self.submit(&record.raw, record.time)
                .map_err(|error| error.to_string())?;
            self.head().hash
        };
        if hash == record.hash {
            Ok(())
        } else {
            Err(format!(
                "block {}: expected hash {}, found {hash}",
                record.number, record.hash
            ))
        }
    }

    /// The blocks after this one, in the form that [`Self::replay`] takes.
    pub(crate) fn records_after(&self, number: u64) -> Vec<Record> {
        let blocks = (number + 1..).map_while(|number| self.block(number));
        let record = |block: &Block| Record {
            number: block.number,
            time: block.time,
            hash: block.hash,
            raw: block
                .mined
                .as_ref()
                .map(|it| it.tx.inner().encoded_2718())
                .unwrap_or_default(),
        };
        blocks.map(record).collect()
    }

    /// CHAINID.
    pub(crate) fn chain_id(&self) -> u64 {
        self.chain_id
    }

    /// The newest block.
    pub(crate) fn head(&self) -> &Block {
        self.blocks.last().expect("block 0 is never removed")
    }

    /// The block of this number.
    pub(crate) fn block(&self, number: u64) -> Option<&Block> {
        self.blocks.get(usize::try_from(number).ok()?)
    }

    /// The block with this hash.
    pub(crate) fn block_by_hash(&self, hash: B256) -> Option<&Block> {
        self.by_hash
            .get(&hash)
            .and_then(|number| self.block(*number))
    }

    /// The block that mined this transaction.
    pub(crate) fn mined(&self, tx: B256) -> Option<(&Block, &Mined)> {
        let block = self.block(*self.by_tx.get(&tx)?)?;
        block.mined.as_deref().map(|mined| (block, mined))
    }

    /// The blocks in `from..=to` that contain a transaction.
    pub(crate) fn mined_between(
        &self,
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = (&Block, &Mined)> {
        let first = self.mined.partition_point(|number| *number < from);
        let inside = self
            .mined
            .iter()
            .skip(first)
            .take_while(move |number| **number <= to);
        inside
            .filter_map(|number| self.block(*number))
            .filter_map(|block| Some((block, block.mined.as_deref()?)))
    }

    /// Mines an empty block at `now` if the latest block is older.
    pub(crate) fn refresh(&mut self, now: u64) -> Result<(), Refused> {
        if now > self.head().time {
            self.mine_empty(now)
        } else {
            Ok(())
        }
    }

    /// The state after block `at`.
    pub(crate) fn view(&self, at: u64) -> Result<View<'_>, Refused> {
        let oldest = self.state.oldest();
        if at < oldest {
            return Err(Refused::TooOld { found: at, oldest });
        }
        Ok(View {
            state: &self.state,
            blocks: &self.blocks,
            at,
        })
    }

    /// Mines a raw transaction and returns its hash.
    pub(crate) fn submit(&mut self, raw: &[u8], now: u64) -> Result<B256, Refused> {
        let tx = self.decode(raw)?;
        let parent = self.head();
        let (number, time, parent_hash) = (parent.number + 1, now.max(parent.time), parent.hash);
        let place = Place {
            chain_id: self.chain_id,
            number,
            time,
        };
        let ResultAndState { result, state } = evm::execute(self.view(parent.number)?, place, &tx)
            .map_err(|invalid| Refused::Transaction(explain(&invalid, &tx)))?;
        let hash = *tx.inner().tx_hash();
        let (success, gas_used) = (result.is_success(), result.tx_gas_used());
        let created = result.created_address();
        let mined = Mined::new(tx, success, gas_used, result.into_logs(), created);
        self.append(Block::new(number, parent_hash, time, Some(mined)), raw)?;
        self.state.commit(number, state);
        self.by_tx.insert(hash, number);
        self.mined.push(number);
        Ok(hash)
    }

    fn decode(&self, raw: &[u8]) -> Result<Recovered<TxEnvelope>, Refused> {
        let refused = |why: String| Refused::Transaction(why);
        if raw.len() > RAW_LEN_MAX {
            return Err(refused(format!(
                "transaction too long: at most {RAW_LEN_MAX} bytes, found {}",
                raw.len()
            )));
        }
        let tx = TxEnvelope::decode_2718_exact(raw)
            .map_err(|error| refused(format!("not a transaction: {error}")))?;
        if !matches!(
            tx,
            TxEnvelope::Legacy(_) | TxEnvelope::Eip2930(_) | TxEnvelope::Eip1559(_)
        ) {
            return Err(refused(format!(
                "transaction type {:?} is not supported here; send type 2 (EIP-1559)",
                tx.tx_type()
            )));
        }
        if self.by_tx.contains_key(tx.tx_hash()) {
            return Err(refused("already known".to_owned()));
        }
        if tx.chain_id() != Some(self.chain_id) {
            let found = tx.chain_id().map_or("none".to_owned(), |id| id.to_string());
            return Err(refused(format!(
                "invalid chain id for signer: expected {}, found {found}",
                self.chain_id
            )));
        }
        let signer = tx
            .recover_signer()
            .map_err(|error| refused(format!("invalid sender: {error}")))?;
        Ok(Recovered::new_unchecked(tx, signer))
    }

    fn mine_empty(&mut self, time: u64) -> Result<(), Refused> {
        let parent = self.head();
        self.append(Block::new(parent.number + 1, parent.hash, time, None), &[])
    }

    // Write the journal first, so that a failed write leaves the chain unchanged.
    fn append(&mut self, block: Block, raw: &[u8]) -> Result<(), Refused> {
        assert!(
            block.number == self.blocks.len() as u64 && block.time >= self.head().time,
            "blocks are counted and time goes on"
        );
        if self.blocks.len() >= BLOCKS_MAX {
            return Err(Refused::Full);
        }
        if let Some(journal) = &mut self.journal {
            journal.append(&Record {
                number: block.number,
                time: block.time,
                hash: block.hash,
                raw: raw.to_vec(),
            })?;
        }
        self.by_hash.insert(block.hash, block.number);
        self.blocks.push(block);
        Ok(())
    }

    /// Makes every block durable. Otherwise only a transaction syncs the journal.
    pub(crate) fn sync(&mut self) -> std::io::Result<()> {
        self.journal.as_mut().map_or(Ok(()), Journal::sync)
    }

    #[cfg(test)]
    pub(crate) fn lose_power(self) {
        self.journal.unwrap().lose_power();
    }

    /// Closes the journal and releases its lock.
    pub(crate) fn close(&mut self) {
        self.journal = None;
    }
}

// The messages start as in other Ethereum nodes, because clients match on those prefixes.
fn explain(invalid: &Invalid, tx: &Recovered<TxEnvelope>) -> String {
    let Invalid::Transaction(why) = invalid else {
        return format!("cannot be executed: {invalid}");
    };
    let sender = tx.signer();
    match why {
        InvalidTransaction::NonceTooLow { tx, state } => {
            format!("nonce too low: {sender} is at {state}, found {tx}")
        }
        InvalidTransaction::NonceTooHigh { tx, state } => {
            format!(
                "nonce too high: {sender} is at {state}, found {tx}; this chain has no mempool, so send in nonce order"
            )
        }
        InvalidTransaction::LackOfFundForMaxFee { fee, balance } => {
            format!(
                "insufficient funds for gas * price + value: {sender} has {balance} wei, wants {fee}"
            )
        }
        InvalidTransaction::GasPriceLessThanBasefee => {
            format!(
                "max fee per gas less than block base fee: expected at least {}, found {}",
                crate::block::BASE_FEE,
                tx.max_fee_per_gas()
            )
        }
        InvalidTransaction::CallerGasLimitMoreThanBlock => {
            format!(
                "exceeds block gas limit: expected at most {BLOCK_GAS_LIMIT}, found {}",
                tx.gas_limit()
            )
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_whose_replay_gives_another_hash_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let (mut journal, _) = Journal::open(&path, 31_337, 1_000).unwrap();
        let record = Record {
            number: 1,
            time: 1_001,
            hash: B256::repeat_byte(1),
            raw: Vec::new(),
        };
        journal.append(&record).unwrap();
        drop(journal);
        let error = Ledger::open(31_337, Some(&path), 2_000).err().unwrap();
        assert!(matches!(error, JournalError::Damaged { .. }), "{error}");
        assert!(error.to_string().contains("expected hash"), "{error}");
    }

    #[test]
    fn failed_journal_write_leaves_the_chain_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let mut ledger = Ledger::open(31_337, Some(&path), 1_000).unwrap();
        ledger.refresh(1_001).unwrap();
        assert_eq!(ledger.head().number, 1);
        ledger.journal.as_mut().unwrap().break_for_test();
        assert!(matches!(ledger.refresh(1_002), Err(Refused::Journal(_))));
        assert_eq!(ledger.head().number, 1);
        drop(ledger);
        assert_eq!(
            Ledger::open(31_337, Some(&path), 9_999)
                .unwrap()
                .head()
                .number,
            1
        );
    }
}
