//! Answers a peer that repairs its log. The peer checks everything against its own hashes.

use crate::format::record::Record;
use crate::format::repair::{Fetch, Fetched, SourceStatus};
use crate::snapshot::Snapshots;
use crate::storage::disk::KeptEntries;
use crate::storage::is_damage;
use crate::util::to_usize;
use std::io;
use synod_wire::Hash;
use tokio::sync::Semaphore;

/// A response holds at most this much and one more entry, whatever a peer asks for.
const LEN_MAX: u64 = 1 << 20;

pub(crate) struct Supplier {
    /// One request reads the disk at a time, so that peers cannot use up the blocking threads.
    pub turn: std::sync::Arc<Semaphore>,
    kept: KeptEntries,
}

impl Default for Supplier {
    fn default() -> Self {
        Self {
            turn: Semaphore::new(1).into(),
            kept: KeptEntries::default(),
        }
    }
}

impl Supplier {
    /// `read` returns the log's records from an index and previous hash on, and may stop after so many bytes.
    pub(crate) fn answer(
        &self,
        fetch: Fetch,
        status: SourceStatus,
        snapshots: &Snapshots,
        read: impl FnOnce((u64, Hash), usize) -> io::Result<Vec<Record>>,
    ) -> io::Result<Fetched> {
        match fetch {
            Fetch::Status => Ok(Fetched::Status(status)),
            Fetch::Entries { index, before, len } => {
                let len = to_usize(len.min(LEN_MAX));
                let mut records = read((index, before), len)?;
                if records.first().is_none_or(|it| it.check(before).is_err()) {
                    records = self.kept.read(snapshots.folder(), (index, before), len)?;
                }
                let records = crate::storage::fitting(records, len);
                Ok(match records.is_empty() {
                    true => Fetched::Missing,
                    false => Fetched::Entries(records.iter().map(|it| it.bytes.to_vec()).collect()),
                })
            }
            Fetch::Snapshot { hash, offset, len } => {
                let Some(file) = snapshots.with_hash(hash).filter(|it| offset < it.id.len) else {
                    return Ok(Fetched::Missing);
                };
                match file.chunk(offset, to_usize(len.min(LEN_MAX))) {
                    Err(why) if is_damage(&why) => Ok(Fetched::Missing),
                    bytes => Ok(Fetched::Snapshot {
                        total_len: file.id.len,
                        bytes: bytes?,
                    }),
                }
            }
        }
    }
}
