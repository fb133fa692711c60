//! Adapts the log store to openraft's storage traits.

use super::types::{RaftEntry, RaftLogId, RaftVote, Types};
use crate::format::types::log_index;
use crate::runtime::run_blocking;
use crate::storage::{LogStore, is_damage};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::time::Duration;

/// The pause before a damaged entry is read again.
const DAMAGE_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct RaftStore(pub LogStore);

/// Repeats a read until its damage is repaired or cannot be, because an error stops Raft.
async fn after_repair<T, F: Future<Output = io::Result<T>>>(
    store: &LogStore,
    indexes: Range<u64>,
    read: impl Fn() -> F,
) -> io::Result<T> {
    loop {
        match read().await {
            Err(why) if store.may_repair(&indexes, &why) => {}
            done => return done,
        }
        tokio::time::sleep(DAMAGE_PAUSE).await;
    }
}

impl RaftLogReader<Types> for RaftStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<RaftEntry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let start = match range.start_bound() {
            Bound::Included(i) => *i,
            Bound::Excluded(i) => i.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(i) => i.saturating_add(1),
            Bound::Excluded(i) => *i,
            Bound::Unbounded => u64::MAX,
        };
        let entries = after_repair(&self.0, start..end, || self.0.entries(start..end)).await?;
        Ok(entries.into_iter().map(Into::into).collect())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        let (store, mut len) = (&self.0, end.saturating_sub(start));
        // Only replication calls this. An error would stop Raft, and the others may need this node's vote.
        loop {
            match store.first_entries(start..start + len).await {
                Err(why) if is_damage(&why) && len > 1 => len /= 2,
                Err(why) if is_damage(&why) => {
                    // openraft then makes an empty append, at which the pipeline ends its stream.
                    tokio::time::sleep(DAMAGE_PAUSE).await;
                    return Ok(Vec::new());
                }
                entries => return Ok(entries?.into_iter().map(Into::into).collect()),
            }
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.0.vote().map(Into::into))
    }
}

impl RaftLogStorage<Types> for RaftStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: self.0.purged().map(Into::into),
            last_log_id: self.0.last().map(Into::into),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        Self(self.0.clone())
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.0.save_vote((*vote).into()).await
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        self.0.save_committed(committed.map(Into::into));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.0.committed().map(Into::into))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(Into::into).collect();
        let done = Box::new(|result| callback.io_completed(result));
        self.0.append(entries, done).await
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        // The writer reads the new last entry, and would stop for good if that is damaged.
        let end = log_index(last);
        let check = || {
            let store = self.0.clone();
            run_blocking(move || store.check_entries(end.saturating_sub(1)..end, 0))
        };
        after_repair(&self.0, end.saturating_sub(1)..end, check).await?;
        self.0.truncate_after(last.map(Into::into)).await
    }

    async fn purge(&mut self, upto: RaftLogId) -> io::Result<()> {
        self.0.purge(upto.into()).await
    }
}
