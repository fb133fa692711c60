//! Records that left the window before this node's ledger read them. A few entries of batches can push the whole window
//! out, and the ledger would then have to search the archive for each of its trades.
//!
//! This is no part of the replicated state: any two are equal, and a copy is empty.

use crate::TradeRecord;
use std::sync::{Mutex, PoisonError};

/// A ledger that lags further behind searches the archive.
const UNREAD_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(crate) struct Unread(Mutex<Option<Run>>);

/// Consecutive records, from the reader's position on.
#[derive(Debug)]
struct Run {
    from: usize,
    records: Vec<TradeRecord>,
}

impl Unread {
    pub(super) fn evicted(&mut self, position: usize, record: &TradeRecord) {
        let run = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(Run { from, records }) = run
            && *from + records.len() == position
            && records.len() < UNREAD_MAX
        {
            records.push(*record);
        }
    }

    /// Returns the records from position `from` on, and keeps those from `next` on for the next call.
    pub(crate) fn take(&self, from: usize, next: usize) -> Vec<TradeRecord> {
        let mut run = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = run.replace(Run {
            from: next,
            records: Vec::new(),
        });
        let taken = taken.filter(|run| run.from == from);
        taken.map(|run| run.records).unwrap_or_default()
    }
}

impl Clone for Unread {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Unread {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Unread {}
