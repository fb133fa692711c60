//! The whole Merkle tree over one entry's operations. It is built only when somebody asks for a proof.

use super::error::OperationError;
use super::recorder::split;
use crate::format::salt::SaltSecret;
use crate::merkle::tree::above;
use crate::util::to_usize;
use std::ops::Range;
use synod_proof::{EntryLeaf, Inclusion, Operation, operation_leaf};
use synod_wire::Hash;

pub(super) struct OperationTree {
    secret: SaltSecret,
    leaf: EntryLeaf,
    /// Where each operation is in the entry's bytes.
    ranges: Vec<Range<usize>>,
    /// From the leaves up to the root. A last node without a sibling moves up as it is, which gives RFC 6962's tree.
    levels: Vec<Vec<Hash>>,
}

impl OperationTree {
    /// Fails unless `bytes` are exactly the operations that the leaf commits to.
    pub(super) fn new(
        secret: SaltSecret,
        leaf: EntryLeaf,
        bytes: &[u8],
    ) -> Result<Self, OperationError> {
        let (mut ranges, mut level, mut end) = (Vec::new(), Vec::new(), 0);
        for (position, encoded) in (1..=leaf.operations).zip(split(bytes)) {
            end += 4 + encoded.len();
            ranges.push(end - encoded.len()..end);
            let salt = secret.operation_salt(&leaf.entry_hash, position);
            level.push(operation_leaf(&salt, encoded));
        }
        let mut levels = Vec::new();
        while level.len() > 1 {
            let (pairs, odd) = level.as_chunks::<2>();
            let parents = pairs.iter().map(|[left, right]| above(*left, *right));
            let parents = parents.chain(odd.iter().copied()).collect();
            levels.push(std::mem::replace(&mut level, parents));
        }
        if level != [leaf.operations_root] || end != bytes.len() {
            return Err(OperationError::Damaged);
        }
        Ok(Self {
            secret,
            leaf,
            ranges,
            levels,
        })
    }

    /// `bytes` must be those that the tree was built from.
    pub(super) fn prove(
        &self,
        bytes: &[u8],
        position: u64,
        entry_path: Vec<Hash>,
    ) -> Result<(Operation, Inclusion), OperationError> {
        let at = to_usize(position).wrapping_sub(1);
        let range = self.ranges.get(at).ok_or(OperationError::NoSuchOperation)?;
        let operation = Operation::decode(&bytes[range.clone()]);
        let levels = self.levels.iter().enumerate();
        let siblings = levels.filter_map(|(height, level)| level.get((at >> height) ^ 1));
        let inclusion = Inclusion {
            salt: self.secret.operation_salt(&self.leaf.entry_hash, position),
            position,
            operations: self.leaf.operations,
            operation_path: siblings.copied().collect(),
            index: self.leaf.index,
            time_ms: self.leaf.time_ms,
            entry_hash: self.leaf.entry_hash,
            entry_path,
        };
        Ok((operation.map_err(|_| OperationError::Damaged)?, inclusion))
    }
}
