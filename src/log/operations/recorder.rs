//! Collects the operations of the entry that is being applied, and makes the entry's leaf from them.

use crate::format::salt::SaltSecret;
use crate::merkle::tree::Tree;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use synod_proof::{CounterAction, CounterOutcome, EntryLeaf, Operation, Series, operation_leaf};
use synod_wire::Hash;

/// Where an operation is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OperationId {
    /// The index of its entry.
    pub index: u64,
    /// Its position in the entry, from 1. It is 0 for an operation that was not recorded.
    pub position: u64,
}

impl OperationId {
    /// The operation at this position of this entry.
    pub fn new(index: u64, position: u64) -> Self {
        Self { index, position }
    }
}

/// The lowest and highest serial number of each series among some operations.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Serials(BTreeMap<Series, (u64, u64)>);

impl Serials {
    fn add(&mut self, series: Series, (low, high): (u64, u64)) {
        let known = self.0.entry(series).or_insert((low, high));
        *known = (low.min(known.0), high.max(known.1));
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (series, range) in &other.0 {
            self.add(*series, *range);
        }
    }

    pub(crate) fn covers(&self, series: Series, serial: u64) -> bool {
        let range = self.0.get(&series);
        range.is_some_and(|(low, high)| (*low..=*high).contains(&serial))
    }
}

/// An entry's leaf and its operations.
pub(crate) struct Recorded {
    pub secret: SaltSecret,
    pub leaf: EntryLeaf,
    /// Each operation follows its length as a big-endian u32.
    pub bytes: Vec<u8>,
    pub serials: Serials,
    /// The log's tree before this entry.
    pub before: Tree,
}

/// Only counts writes at feature level 1, where no entry is opened.
#[derive(Default)]
pub(crate) struct Recorder {
    /// The entry that has no leaf yet, and the tree of its operations so far.
    open: Option<(Recorded, Tree)>,
    sealed: Option<Recorded>,
    /// Operations other than reads and refused counter requests. It is not replicated.
    pub writes: u64,
}

impl Recorder {
    pub(crate) fn open(&mut self, secret: SaltSecret, index: u64, time_ms: u64, entry_hash: Hash) {
        let leaf = EntryLeaf {
            index,
            time_ms,
            operations: 0,
            entry_hash,
            operations_root: Hash::ZERO,
        };
        let recorded = Recorded {
            secret,
            leaf,
            bytes: Vec::new(),
            serials: Serials::default(),
            before: Tree::default(),
        };
        self.open = Some((recorded, Tree::default()));
    }

    /// Returns the operation's position, or 0 if no entry is open.
    pub(crate) fn record(&mut self, operation: &Operation) -> u64 {
        self.writes += u64::from(match operation {
            Operation::Read(_) => false,
            Operation::Counter(it) => {
                it.action != CounterAction::Read && it.outcome == CounterOutcome::Ok
            }
            _ => true,
        });
        let Some((entry, tree)) = &mut self.open else {
            return 0;
        };
        entry.bytes.extend([0; 4]);
        let start = entry.bytes.len();
        entry.bytes = operation.append_to(std::mem::take(&mut entry.bytes));
        let len = u32::try_from(entry.bytes.len() - start).expect("it is far below 4 GiB");
        entry.bytes[start - 4..start].copy_from_slice(&len.to_be_bytes());
        if let Some((series, serials)) = operation.serials() {
            entry.serials.add(series, serials.into_inner());
        }
        let position = tree.size() + 1;
        let salt = (entry.secret).operation_salt(&entry.leaf.entry_hash, position);
        tree.push_leaf(operation_leaf(&salt, &entry.bytes[start..]));
        position
    }

    /// Appends the open entry's leaf to the log's tree, if an entry is open.
    pub(crate) fn seal(&mut self, log: &mut Tree) {
        let Some((mut entry, tree)) = self.open.take() else {
            return;
        };
        (entry.leaf.operations, entry.leaf.operations_root) = (tree.size(), tree.root());
        entry.before = log.clone();
        log.push_leaf(entry.leaf.hash());
        self.sealed = Some(entry);
    }

    /// Takes the entry that was sealed last.
    pub(crate) fn take(&mut self) -> Option<Recorded> {
        self.sealed.take()
    }
}

/// The encoded operations in [`Recorded::bytes`]. It ends early if the bytes are malformed.
pub(crate) fn split(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (len, rest) = bytes.split_first_chunk()?;
        let operation;
        (operation, bytes) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        Some(operation)
    })
}

/// The position of the operation that uses up this serial number, and that operation's own number.
pub(crate) fn locate(bytes: &[u8], series: Series, serial: u64) -> Option<(u64, u64)> {
    let operations = split(bytes).map_while(|it| Operation::decode(it).ok());
    (1..).zip(operations).find_map(|(position, operation)| {
        let (found, serials) = operation.serials()?;
        (found == series && serials.contains(&serial)).then(|| (position, *serials.end()))
    })
}
