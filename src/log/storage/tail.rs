//! The newest records, in memory: all that are not durable yet, and a bounded number of others for replication.

use crate::format::record::Record;
use std::collections::BTreeMap;
use std::ops::{Range, RangeBounds};

/// Durable records that stay in memory for replication.
pub const TAIL_LEN: u64 = 1024;
/// Their entries' bytes together: twice the replication window.
const TAIL_BYTES_MAX: usize = 8 << 20;
/// So many records stay whatever their size, or a large entry would be read back from the disk to be applied.
const TAIL_LEN_MIN: usize = 2;

/// By Raft's index.
#[derive(Default)]
pub struct Tail {
    records: BTreeMap<u64, Record>,
    /// Of all their entries: every flush asks, before anybody hears of it.
    bytes: usize,
}

impl Tail {
    /// Where it begins.
    pub fn first(&self) -> Option<u64> {
        self.records.keys().next().copied()
    }

    /// Those of them that are here, in order.
    pub fn range(&self, indexes: Range<u64>) -> Vec<Record> {
        let found = self.records.range(indexes);
        found.map(|(_, record)| record.clone()).collect()
    }

    /// In the place of whatever stood at its index.
    pub fn insert(&mut self, record: Record) {
        self.bytes += record.bytes.len();
        let replaced = self.records.insert(record.id.index, record);
        self.bytes -= replaced.map_or(0, |record| record.bytes.len());
    }

    /// All others go.
    pub fn keep(&mut self, indexes: impl RangeBounds<u64>) {
        self.records.retain(|index, _| indexes.contains(index));
        self.bytes = self.records.values().map(|r| r.bytes.len()).sum();
    }

    /// The disk has those before `unsynced`. What it has not stays, however much it is.
    pub fn forget_old(&mut self, unsynced: u64) {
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
    use bytes::Bytes;
    use synod_wire::Hash;

    fn id(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    /// How many of 3,000 records stay in memory, if each has so many bytes and the disk has those up to `durable`.
    fn kept(len: usize, durable: Option<u64>) -> usize {
        let (bytes, hash): (Bytes, _) = (vec![0; len].into(), Hash::ZERO);
        let mut tail = Tail::default();
        for index in 0..3_100 {
            let (id, bytes) = (id(index), bytes.clone());
            tail.insert(Record { id, bytes, hash });
        }
        tail.keep(..3_000);
        tail.forget_old(log_index(durable.map(id)));
        tail.records.len()
    }

    #[test]
    fn what_stays_in_memory_is_bounded_in_number_and_bytes() {
        assert_eq!(kept(100, Some(2_999)), 1_024);
        assert_eq!(kept(64 * 1024, Some(2_999)), 128);
        assert_eq!(kept(8 << 20, Some(2_999)), 2);
    }

    #[test]
    fn what_is_not_on_the_disk_stays_however_much_it_is() {
        assert_eq!(kept(64 * 1024, None), 3_000);
        assert_eq!(kept(64 * 1024, Some(1_999)), 1_000);
    }
}
