//! Answers a peer that repairs its log. The peer checks everything against its own hashes.

use crate::format::record::Record;
use crate::format::repair::{Fetch, Fetched, Inventory, SourceStatus};
use crate::format::types::LogId;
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
    /// `last` is the log's last entry. `read` returns its records from an index and previous hash on, and may stop
    /// after so many bytes.
    pub(crate) fn answer(
        &self,
        fetch: Fetch,
        (status, last): (SourceStatus, Option<LogId>),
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
                let part = read_snapshot(snapshots, hash, offset, len.min(LEN_MAX))?;
                let found = |(total_len, bytes)| Fetched::Snapshot { total_len, bytes };
                Ok(part.map_or(Fetched::Missing, found))
            }
            Fetch::AnyCopy { hash, offset, len } => {
                let len = len.min(LEN_MAX);
                let bytes = match snapshots.damaged().filter(|it| it.hashes().contains(&hash)) {
                    Some(damaged) => Some(damaged.read(offset, len)?),
                    None => read_snapshot(snapshots, hash, offset, len)?.map(|(_, bytes)| bytes),
                };
                Ok(bytes.map_or(Fetched::Missing, Fetched::Copy))
            }
            Fetch::Inventory => Ok(Fetched::Inventory(Inventory {
                newest: snapshots.newest().map(|it| it.id),
                known: snapshots.known(),
                last,
            })),
        }
    }
}

/// The length of the snapshot with this hash, and a part of it. `None` if this node has no readable copy.
fn read_snapshot(
    snapshots: &Snapshots,
    hash: Hash,
    offset: u64,
    len: u64,
) -> io::Result<Option<(u64, Vec<u8>)>> {
    let Some(file) = snapshots.with_hash(hash).filter(|it| offset < it.id.len) else {
        return Ok(None);
    };
    match file.chunk(offset, to_usize(len)) {
        Err(why) if is_damage(&why) => Ok(None),
        bytes => Ok(Some((file.id.len, bytes?))),
    }
}
