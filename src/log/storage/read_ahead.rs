//! Compares the entries of an append with the stored ones, reading many at a time.
//!
//! A new leader probes its followers with old entries, which a restarted follower has only on disk. Each disk read
//! scans from the previous mark of the sparse index, so one read for each entry could outlast the append's deadline.

use super::{CHUNK_BYTES_MAX, LogStore, same_id_and_bytes};
use crate::format::record::Record;
use crate::format::types::LogEntry;
use std::collections::VecDeque;
use std::io;

pub(crate) struct ReadAhead<'a> {
    store: &'a LogStore,
    records: VecDeque<Record>,
    /// The index after the append's last entry. `None` once entries are read one by one.
    end: Option<u64>,
}

impl<'a> ReadAhead<'a> {
    pub(crate) fn new(store: &'a LogStore, entries: &[LogEntry]) -> Self {
        let next = |entry: &LogEntry| entry.log_id.index.checked_add(1);
        // The request may not be validated yet, and must not cause reads of entries that it does not name.
        let is_consecutive = entries.is_sorted_by(|a, b| next(a) == Some(b.log_id.index));
        Self {
            store,
            records: VecDeque::new(),
            end: entries.last().and_then(next).filter(|_| is_consecutive),
        }
    }

    /// As [`LogStore::holds`]. Call it for the append's entries in their order.
    pub(crate) async fn holds(&mut self, entry: &LogEntry) -> io::Result<Option<(bool, bool)>> {
        let index = entry.log_id.index;
        if let Some(end) = self.end.filter(|_| self.records.is_empty()) {
            match self.store.fetch(index, end, CHUNK_BYTES_MAX).await {
                Ok(records) if !records.is_empty() => self.records = records.into(),
                // Single reads tell which entry is damaged, and still compare the others.
                Ok(_) | Err(_) => self.end = None,
            }
        }
        match self.records.pop_front_if(|own| own.id.index == index) {
            Some(own) => Ok(Some(same_id_and_bytes(&own, entry))),
            None if self.store.purged().is_some_and(|it| index <= it.index) => Ok(None),
            None => self.store.holds(entry).await,
        }
    }
}
