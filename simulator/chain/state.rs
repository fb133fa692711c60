//! Accounts, storage slots and code, with an undo list for reading the state of recent blocks.
//!
//! A read at block N returns exactly the state after block N. Reads older than the undo list are rejected. There is no
//! trie, so state roots are not computed.

use crate::block::Block;
use alloy::primitives::{Address, B256, KECCAK256_EMPTY, U256};
use revm::DatabaseRef;
use revm::state::{AccountInfo, Bytecode, EvmState};
use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;

/// Number of non-empty blocks that the undo list keeps.
pub(crate) const UNDO_LEN_MAX: usize = 256;

/// The values that one block overwrote.
struct Undo {
    block: u64,
    accounts: HashMap<Address, Option<AccountInfo>>,
    slots: HashMap<(Address, U256), U256>,
}

/// The latest state and its undo list.
pub(crate) struct State {
    accounts: HashMap<Address, AccountInfo>,
    slots: HashMap<(Address, U256), U256>,
    codes: HashMap<B256, Bytecode>,
    undo: VecDeque<Undo>,
    oldest: u64,
}

impl State {
    /// The genesis state, in which each address holds `balance`.
    pub(crate) fn with_balances(addresses: impl Iterator<Item = Address>, balance: U256) -> Self {
        let born = |address| {
            (
                address,
                AccountInfo {
                    balance,
                    code: None,
                    ..AccountInfo::default()
                },
            )
        };
        Self {
            accounts: addresses.map(born).collect(),
            slots: HashMap::new(),
            codes: HashMap::new(),
            undo: VecDeque::new(),
            oldest: 0,
        }
    }

    /// The oldest block whose state can still be read.
    pub(crate) fn oldest(&self) -> u64 {
        self.oldest
    }

    /// The account after block `at`.
    pub(crate) fn account(&self, address: Address, at: u64) -> Option<AccountInfo> {
        let undone = self.after(at).find_map(|undo| undo.accounts.get(&address));
        undone
            .cloned()
            .unwrap_or_else(|| self.accounts.get(&address).cloned())
    }

    /// The storage slot after block `at`.
    pub(crate) fn slot(&self, address: Address, key: U256, at: u64) -> U256 {
        let undone = self
            .after(at)
            .find_map(|undo| undo.slots.get(&(address, key)));
        undone
            .or_else(|| self.slots.get(&(address, key)))
            .copied()
            .unwrap_or_default()
    }

    /// Code by its hash. Code is never deleted, so no block number is needed.
    pub(crate) fn code(&self, hash: B256) -> Bytecode {
        self.codes.get(&hash).cloned().unwrap_or_default()
    }

    // Oldest first, because the first block after `at` that changed a value recorded its value at `at`.
    fn after(&self, at: u64) -> impl Iterator<Item = &Undo> {
        let first = self.undo.partition_point(|undo| undo.block <= at);
        self.undo.range(first..)
    }

    /// Applies a mined transaction's changes and records the previous values.
    pub(crate) fn commit(&mut self, block: u64, changes: EvmState) {
        let mut undo = Undo {
            block,
            accounts: HashMap::new(),
            slots: HashMap::new(),
        };
        for (address, account) in changes {
            if !account.is_touched() {
                continue;
            }
            undo.accounts
                .insert(address, self.accounts.get(&address).cloned());
            // Since Cancun, only an account created in this transaction can be destroyed, so it has no stored slots.
            if account.is_selfdestructed() || account.info.is_empty() {
                self.accounts.remove(&address);
                continue;
            }
            for (key, slot) in account.storage.iter().filter(|(_, slot)| slot.is_changed()) {
                let before = self
                    .slots
                    .insert((address, *key), slot.present_value)
                    .unwrap_or_default();
                undo.slots.insert((address, *key), before);
            }
            let mut info = account.info;
            if let Some(code) = info.code.take()
                && info.code_hash != KECCAK256_EMPTY
            {
                self.codes.insert(info.code_hash, code);
            }
            info.account_id = None;
            self.accounts.insert(address, info);
        }
        self.undo.push_back(undo);
        if self.undo.len() > UNDO_LEN_MAX
            && let Some(forgotten) = self.undo.pop_front()
        {
            self.oldest = forgotten.block;
        }
    }
}

/// The state at one block, as the EVM reads it.
pub(crate) struct View<'a> {
    /// The underlying state.
    pub state: &'a State,
    /// For BLOCKHASH.
    pub blocks: &'a [Block],
    /// The block; the caller has checked that it is readable.
    pub at: u64,
}

impl DatabaseRef for View<'_> {
    type Error = Infallible;

    fn basic_ref(&self, address: Address) -> Result<Option<AccountInfo>, Infallible> {
        Ok(self.state.account(address, self.at))
    }

    fn code_by_hash_ref(&self, hash: B256) -> Result<Bytecode, Infallible> {
        Ok(self.state.code(hash))
    }

    fn storage_ref(&self, address: Address, key: U256) -> Result<U256, Infallible> {
        Ok(self.state.slot(address, key, self.at))
    }

    fn block_hash_ref(&self, number: u64) -> Result<B256, Infallible> {
        let block = usize::try_from(number)
            .ok()
            .and_then(|index| self.blocks.get(index));
        Ok(block
            .filter(|_| number <= self.at)
            .map(|block| block.hash)
            .unwrap_or_default())
    }
}
