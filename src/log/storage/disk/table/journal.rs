//! Reads the journal of release 0.2.0, which holds that release's newest small appends after a crash. It lies in the
//! padding of redb's first page.
//!
//! Each transaction stores a new epoch, which invalidates the journal in the same commit. The layout, big-endian:
//!
//! ```text
//! head   = epoch (u64) ‖ offset of the newest write (u16) ‖ first 8 bytes of the SHA-256 of both
//! record = length (u16) ‖ entry bytes ‖ first 8 bytes of its chain hash XOR epoch
//! ```

#[cfg(test)]
pub(crate) mod tests;

use crate::format::record::Record;
use crate::format::types::LogId;
use crate::util::to_usize;
use redb::Error::Corrupted;
use redb::StorageBackend;
use sha2::{Digest, Sha256};
use std::ops::Range;
use synod_wire::Hash;

/// The journal's bytes in the file.
pub(super) const PADDING: Range<u64> = 480..4_096;
/// The head has this much room. It shares a sector with redb's header, so a lost sector cannot take both the head and
/// records without redb noticing.
const HEAD_ROOM: usize = 32;
const CHECK_LEN: usize = 8;
/// A record's length and check.
const OVERHEAD: usize = 2 + CHECK_LEN;

/// The entries of this epoch that follow the chain hash `before`.
pub(crate) fn read(
    file: &dyn StorageBackend,
    epoch: u64,
    before: Hash,
) -> Result<Vec<Record>, redb::Error> {
    let mut bytes = vec![0; room()];
    file.read(PADDING.start, &mut bytes)?;
    parse(&bytes, epoch, before).map_err(Corrupted)
}

fn room() -> usize {
    to_usize(PADDING.end - PADDING.start)
}

/// Everything before `synced` was acknowledged before this head was written.
fn head(epoch: u64, synced: u16) -> Vec<u8> {
    let mut head = [&epoch.to_be_bytes()[..], &synced.to_be_bytes()].concat();
    let digest = Sha256::digest(&head);
    head.extend_from_slice(&digest[..CHECK_LEN]);
    head
}

/// `None` if the head is damaged, or was never written.
fn parse_head(bytes: &[u8]) -> Option<(u64, usize)> {
    let (epoch, rest) = bytes.split_first_chunk()?;
    let epoch = u64::from_be_bytes(*epoch);
    let synced = u16::from_be_bytes(*rest.first_chunk()?);
    let is_whole = bytes.starts_with(&head(epoch, synced));
    is_whole.then_some((epoch, synced.into()))
}

/// The chain hash covers the log's salt secret, so a client cannot make its bytes pass for a record of a later epoch.
fn check(record: &Record, epoch: u64) -> [u8; CHECK_LEN] {
    let epoch = epoch.to_be_bytes();
    std::array::from_fn(|at| record.hash.0[at] ^ epoch[at])
}

fn parse_record(bytes: &[u8], epoch: u64, before: Hash) -> Option<Record> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (entry, rest) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
    let (id, _) = postcard::take_from_bytes::<LogId>(entry).ok()?;
    let record = Record::new(before, id, entry.to_vec().into());
    rest.starts_with(&check(&record, epoch)).then_some(record)
}

/// Only the newest write can be torn. An invalid record before it is damage.
fn parse(bytes: &[u8], epoch: u64, mut before: Hash) -> Result<Vec<Record>, String> {
    let (mut records, mut end) = (Vec::new(), HEAD_ROOM);
    while let Some(record) = parse_record(&bytes[end..], epoch, before) {
        (end, before) = (end + record.bytes.len() + OVERHEAD, record.hash);
        records.push(record);
    }
    match parse_head(bytes) {
        // After a crash, redb silently goes back one transaction if the newest is damaged.
        Some((written, _)) if written > epoch => Err(format!(
            "the journal follows transaction {written}, but the tables end at transaction {epoch}"
        )),
        Some((written, synced)) if written == epoch && synced > end => {
            let [from, to] = [end, synced - 1].map(|at| PADDING.start + at as u64);
            Err(format!(
                "bytes {from} to {to}: a synced entry in the journal is unreadable"
            ))
        }
        // A disk does not tear the few bytes of the head, so they were damaged, perhaps along with the first record.
        None if epoch > 0 && records.is_empty() && bytes[..HEAD_ROOM] != [0; HEAD_ROOM] => {
            let [from, to] = [0, HEAD_ROOM - 1].map(|at| PADDING.start + at as u64);
            Err(format!(
                "bytes {from} to {to}: the head of the journal is unreadable"
            ))
        }
        Some(_) | None => Ok(records),
    }
}
