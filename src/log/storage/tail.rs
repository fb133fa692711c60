//! The newest records, in memory: all that are not durable yet, and a bounded number of others for replication.

use crate::format::record::Record;
use std::collections::BTreeMap;
use std::ops::{Range, RangeBounds};

/// Durable records that stay in memory for replication.
pub(super) const TAIL_LEN: u64 = 1024;
/// Their entries' bytes together: twice the replication window.
const TAIL_BYTES_MAX: usize = 8 << 20;
/// This many records stay whatever their size, or a large entry would be read back from the disk to be applied.
const TAIL_LEN_MIN: usize = 2;

/// The records in memory, by Raft's index.
#[derive(Default)]
pub(super) struct Tail {
    records: BTreeMap<u64, Record>,
    /// The total size of the entries. It is cached, because each sync reads it before it is acknowledged.
    bytes: usize,
}

impl Tail {
    /// The index of the oldest record.
    pub(super) fn first(&self) -> Option<u64> {
        self.records.keys().next().copied()
    }

    /// The records in this range that are in memory, in order.
    pub(super) fn range(&self, indexes: Range<u64>) -> Vec<Record> {
        let found = self.records.range(indexes);
        found.map(|(_, record)| record.clone()).collect()
    }

    /// Inserts a record, replacing any at its index.
    pub(super) fn insert(&mut self, record: Record) {
        self.bytes += record.bytes.len();
        let replaced = self.records.insert(record.id.index, record);
        self.bytes -= replaced.map_or(0, |record| record.bytes.len());
    }

    /// Removes the records outside `indexes`.
    pub(super) fn keep(&mut self, indexes: impl RangeBounds<u64>) {
        self.records.retain(|index, _| indexes.contains(index));
        self.bytes = self.records.values().map(|r| r.bytes.len()).sum();
    }

    /// Evicts old records beyond the limits. Those from `unsynced` on are not durable, and always stay.
    pub(super) fn forget_old(&mut self, unsynced: u64) {
        while self.records.len() > TAIL_LEN_MIN
            && let Some(oldest) = self.records.first_entry()
            && *oldest.key() < unsynced
            && (self.bytes > TAIL_BYTES_MAX || unsynced - oldest.key() > TAIL_LEN)
        {
            self.bytes -= oldest.remove().bytes.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Tail;
    use crate::format::record::Record;
    use crate::format::types::{LogId, log_index};
    use synod_wire::Hash;

    fn id(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    /// How many of 3,000 records of `len` bytes stay in memory if the disk has those up to `durable`.
    fn kept(len: usize, durable: Option<u64>) -> usize {
        let record = Record::new(Hash::ZERO, id(0), vec![0; len].into());
        let mut tail = Tail::default();
        for index in 0..3_100 {
            let mut record = record.clone();
            record.id = id(index);
            tail.insert(record);
        }
        tail.keep(..3_000);
        tail.forget_old(log_index(durable.map(id)));
        tail.records.len()
    }

    #[test]
    fn durable_records_in_memory_are_bounded_in_number_and_bytes() {
        assert_eq!(kept(100, Some(2_999)), 1_024);
        assert_eq!(kept(64 * 1024, Some(2_999)), 128);
        assert_eq!(kept(8 << 20, Some(2_999)), 2);
    }

    #[test]
    fn unsynced_records_are_never_evicted() {
        assert_eq!(kept(64 * 1024, None), 3_000);
        assert_eq!(kept(64 * 1024, Some(1_999)), 1_000);
    }
}
