//! A write-ahead journal for small appends, from feature level 2 on. It lies in the padding of redb's first page, so an
//! append costs one page and one sync. The next transaction moves its entries into the tables.
//!
//! Each transaction stores a new epoch, which invalidates the journal in the same commit. The layout, big-endian:
//!
//! ```text
//! head   = epoch (u64) ‖ offset of the newest write (u16) ‖ first 8 bytes of the SHA-256 of both
//! record = length (u16) ‖ entry bytes ‖ first 8 bytes of its chain hash XOR epoch
//! ```

#[cfg(test)]
mod tests;

use crate::format::record::Record;
use crate::format::types::LogId;
use crate::storage::space::{DiskSpace, PADDING};
use crate::util::{lock, to_usize};
use redb::Error::Corrupted;
use redb::StorageBackend;
use sha2::{Digest, Sha256};
use std::io;
use std::sync::{Arc, Mutex};
use synod_wire::Hash;

/// The epoch's key in the table of metadata.
pub const EPOCH_KEY: &str = "journal";

/// The head has this much room. It shares a sector with redb's header, so a lost sector cannot take both the head and
/// records without redb noticing.
const HEAD_ROOM: usize = 32;
const CHECK_LEN: usize = 8;
/// A record's length and check.
const OVERHEAD: usize = 2 + CHECK_LEN;

/// The entries that are only in the journal, in order.
pub type Journaled = Arc<Mutex<Vec<Record>>>;

pub struct Journal {
    space: Arc<DiskSpace>,
    /// `None` if only the database has the file. Every write is a transaction then.
    file: Option<Arc<dyn StorageBackend>>,
    /// The epoch in the tables, or 0.
    epoch: u64,
    /// What this process has written in this epoch. `None` until it has begun an epoch, because a crash may have left
    /// part of a record in the last one.
    image: Option<Image>,
    pub records: Journaled,
}

impl Journal {
    /// Reads the entries that follow the chain hash `before`. It writes nothing.
    pub fn open(space: Arc<DiskSpace>, epoch: u64, before: Hash) -> Result<Self, redb::Error> {
        let (file, mut bytes) = (space.file(), vec![0; room()]);
        if let Some(file) = &file {
            file.read(PADDING.start, &mut bytes)?;
        }
        let records = parse(&bytes, epoch, before).map_err(Corrupted)?;
        Ok(Self {
            space,
            file,
            epoch,
            image: None,
            records: Arc::new(Mutex::new(records)),
        })
    }

    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    pub fn is_empty(&self) -> bool {
        lock(&self.records).is_empty()
    }

    /// Writes and syncs the records. It returns false, and writes nothing, if they do not fit.
    pub fn append(&mut self, records: &[&Record]) -> io::Result<bool> {
        let (Some(file), Some(image)) = (&self.file, &mut self.image) else {
            return Ok(false);
        };
        if !image.push(self.epoch, records) {
            return Ok(false);
        }
        // Earlier records are overwritten with the same bytes, so a torn write cannot change them.
        let write = || file.write(PADDING.start, &image.0);
        self.space.patiently(write)?;
        file.sync_data()?;
        lock(&self.records).extend(records.iter().copied().cloned());
        Ok(true)
    }

    /// Continues in a new file that has the same epoch.
    pub fn move_to(&mut self, file: Arc<dyn StorageBackend>) {
        assert!(self.is_empty(), "the new file has only the tables");
        self.file = Some(file);
    }

    /// Call it once a transaction has stored the journal's entries and this epoch.
    pub fn restart(&mut self, epoch: u64) {
        (self.epoch, self.image) = (epoch, Some(Image::new()));
        lock(&self.records).clear();
    }
}

fn room() -> usize {
    to_usize(PADDING.end - PADDING.start)
}

/// The head and the records.
struct Image(Vec<u8>);

impl Image {
    fn new() -> Self {
        Self(vec![0; HEAD_ROOM])
    }

    /// Adds all of the records, or none if they do not fit.
    fn push(&mut self, epoch: u64, records: &[&Record]) -> bool {
        let len: usize = records.iter().map(|it| it.bytes.len() + OVERHEAD).sum();
        if self.0.len() + len > room() {
            return false;
        }
        let short = |len: usize| u16::try_from(len).expect("it fits in a page");
        let head = head(epoch, short(self.0.len()));
        self.0[..head.len()].copy_from_slice(&head);
        for record in records {
            self.0.extend(short(record.bytes.len()).to_be_bytes());
            self.0.extend_from_slice(&record.bytes);
            self.0.extend(check(record, epoch));
        }
        true
    }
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
    let record = Record::new(before, id, entry.into());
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
