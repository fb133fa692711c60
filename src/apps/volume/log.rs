//! The operations that wait for a commit, and the records that the newest checkpoint does not replace.

use crate::item::Change;
use crate::note::Head;
use std::collections::VecDeque;

/// A record's header, tag and name, and what the cluster charges for it.
const RECORD_OVERHEAD_BYTES: u64 = 320;

/// An operation's number. They count from 1, and every commit includes all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Op(pub u64);

/// An upper bound on what an operation adds to the stored log.
pub(crate) fn cost_bytes(changes: &[Change]) -> u64 {
    RECORD_OVERHEAD_BYTES + changes.iter().map(Change::cost_bytes).sum::<u64>()
}

#[derive(Default)]
pub(crate) struct Log {
    head: Head,
    committed: Op,
    /// The operations after `committed`.
    pending: VecDeque<Vec<Change>>,
    pending_bytes: u64,
    /// The last operation of each record from `head.first` on.
    records: VecDeque<Op>,
}

impl Log {
    pub(crate) fn new(head: Head, committed: Op, records: VecDeque<Op>) -> Self {
        Self {
            head,
            committed,
            records,
            ..Self::default()
        }
    }

    pub(crate) fn head(&self) -> Head {
        self.head
    }

    pub(crate) fn committed(&self) -> Op {
        self.committed
    }

    pub(crate) fn last(&self) -> Op {
        Op(self.committed.0 + self.pending.len() as u64)
    }

    pub(crate) fn pending_bytes(&self) -> u64 {
        self.pending_bytes
    }

    pub(crate) fn push(&mut self, changes: Vec<Change>) -> Op {
        self.pending_bytes += cost_bytes(&changes);
        self.pending.push_back(changes);
        self.last()
    }

    /// The pending operations after `after`, as many as fit, but at least one.
    pub(crate) fn take(&self, after: Op, mut budget_bytes: u64) -> Vec<Vec<Change>> {
        let mut taken = Vec::new();
        for changes in self.pending.range((after.0 - self.committed.0) as usize..) {
            let cost = cost_bytes(changes);
            if cost > budget_bytes && !taken.is_empty() {
                break;
            }
            budget_bytes = budget_bytes.saturating_sub(cost);
            taken.push(changes.clone());
        }
        taken
    }

    /// The oldest record that is needed beside a checkpoint of this many operations.
    pub(crate) fn first_after(&self, checkpoint: Op) -> u64 {
        self.head.first + self.records.partition_point(|last| *last <= checkpoint) as u64
    }

    /// One more record has been committed, and with it every operation up to `last`.
    pub(crate) fn appended(&mut self, head: Head, last: Op) {
        for changes in self.pending.drain(..(last.0 - self.committed.0) as usize) {
            self.pending_bytes -= cost_bytes(&changes);
        }
        self.records.push_back(last);
        self.records
            .drain(..(head.first - self.head.first) as usize);
        (self.head, self.committed) = (head, last);
    }
}
