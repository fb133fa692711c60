//! The newest entries' operations, in memory. Their proofs need neither the disk nor older Merkle leaves: the siblings
//! to the left of an entry are the right edge of the tree before it, and those to the right consist of newer entries.

use super::error::OperationError;
use super::recorder::{OperationId, Recorded, locate};
use super::tree::OperationTree;
use crate::merkle::proof::Proof;
use crate::merkle::tree::Tree;
use crate::util::{lock, to_usize};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, OnceLock};
use synod_proof::{Inclusion, Operation, Series};
use synod_wire::Hash;

pub(super) const ENTRIES_MAX: usize = 1_024;
/// The newest entry is kept even if it is larger.
const BYTES_MAX: usize = 2 << 20;
/// What an operation takes in an [`OperationTree`].
const TREE_BYTES: usize = 80;

struct Entry {
    recorded: Recorded,
    tree: OnceLock<Result<OperationTree, OperationError>>,
    /// The last size that was asked for, and the entry's path in the log's tree of that size.
    path: Mutex<(u64, Vec<Hash>)>,
}

impl Entry {
    fn cost_bytes(&self) -> usize {
        self.recorded.bytes.len() + TREE_BYTES * to_usize(self.recorded.leaf.operations)
    }

    /// `later` are the leaves that follow this entry.
    fn path_before(&self, later: &[Hash]) -> Vec<Hash> {
        let index = self.recorded.leaf.index;
        let mut edge = self.recorded.before.edge().iter();
        let Ok(proof) = Proof::make(index, index + later.len() as u64, |range| {
            if range.start < index {
                return Ok::<_, Infallible>(*edge.next().expect("one root for each left sibling"));
            }
            let mut tree = Tree::default();
            let leaves = &later[to_usize(range.start - index)..to_usize(range.end - index)];
            leaves.iter().for_each(|leaf| tree.push_leaf(*leaf));
            Ok(tree.root())
        });
        proof.path
    }
}

#[derive(Default)]
struct Window {
    /// The index of the first entry. The others follow without a gap.
    first: u64,
    entries: VecDeque<(Hash, Arc<Entry>)>,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct Recent(Mutex<Window>);

impl Recent {
    pub(crate) fn push(&self, recorded: Recorded) {
        let (index, leaf) = (recorded.leaf.index, recorded.leaf.hash());
        let entry = Arc::new(Entry {
            recorded,
            tree: OnceLock::new(),
            path: Mutex::default(),
        });
        let mut window = lock(&self.0);
        if window.first + window.entries.len() as u64 != index {
            *window = Window::default();
            window.first = index;
        }
        window.bytes += entry.cost_bytes();
        while (window.entries.len() >= ENTRIES_MAX || window.bytes > BYTES_MAX)
            && let Some((_, oldest)) = window.entries.pop_front()
        {
            window.bytes -= oldest.cost_bytes();
            window.first += 1;
        }
        window.entries.push_back((leaf, entry));
    }

    /// `None` unless the entries from the operation's up to `size` are all here.
    pub(crate) fn prove(
        &self,
        id: OperationId,
        size: u64,
    ) -> Option<Result<(Operation, Inclusion), OperationError>> {
        let window = lock(&self.0);
        let at = to_usize(id.index.checked_sub(window.first)?);
        let last = to_usize(size.checked_sub(window.first)?);
        if at > last || last >= window.entries.len() {
            return None;
        }
        let entry = Arc::clone(&window.entries[at].1);
        let Recorded { secret, leaf, .. } = entry.recorded;
        if !(1..=leaf.operations).contains(&id.position) {
            return Some(Err(OperationError::NoSuchOperation));
        }
        let (cached_size, mut path) = lock(&entry.path).clone();
        let later = window
            .entries
            .range(at + 1..last + 1)
            .map(|(leaf, _)| *leaf);
        let later: Option<Vec<Hash>> = (cached_size != size).then(|| later.collect());
        drop(window);
        if let Some(later) = later {
            path = entry.path_before(&later);
            *lock(&entry.path) = (size, path.clone());
        }
        let bytes = &entry.recorded.bytes;
        let tree = (entry.tree).get_or_init(|| OperationTree::new(secret, leaf, bytes));
        Some(match tree {
            Ok(tree) => tree.prove(bytes, id.position, path),
            Err(why) => Err(why.clone()),
        })
    }

    /// The operation that uses up this serial number, and its own number.
    pub(crate) fn find(&self, series: Series, serial: u64) -> Option<(OperationId, u64)> {
        let entry = {
            let window = lock(&self.0);
            let mut entries = window.entries.iter().rev().map(|(_, entry)| entry);
            Arc::clone(entries.find(|entry| entry.recorded.serials.covers(series, serial))?)
        };
        let (position, own) = locate(&entry.recorded.bytes, series, serial)?;
        Some((OperationId::new(entry.recorded.leaf.index, position), own))
    }
}
