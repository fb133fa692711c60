//! One append-only file of consecutive entries. A synced record never changes, so readers take no lock.

mod cursor;
mod gap;
mod header;
mod repair;
mod scan;

use super::FILE;
use super::log_dir::{LogDir, segment_name};
use super::meta::committed_within;
use crate::format::record::Record;
use crate::format::types::LogId;
use crate::runtime::random_bytes;
use crate::storage::damage::damaged;
use crate::storage::folder::Page;
use crate::storage::space::DiskSpace;
use crate::util::to_usize;
use cursor::{Cursor, Position};
pub(crate) use gap::{Gap, purge_point};
pub(super) use header::{HEADER_LEN, Header};
pub(crate) use repair::DamagedSegment;
pub(crate) use scan::Span;
pub(super) use scan::chained;
use serde::{Deserialize, Serialize};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use synod_wire::Hash;

/// The distance between two records in the sparse index.
const MARK_BYTES: u64 = 256 << 10;
/// A write up to this size that extends the file also writes zeros after itself. The next syncs then change no
/// metadata. For larger writes, writing every block twice costs more than it saves.
const SMALL_WRITE_BYTES: u64 = 16 << 10;
/// Older records leave the page cache. Replication and apply read the newest ones from memory.
const CACHED_BYTES: u64 = 2 << 20;
/// A disk writes this many aligned bytes completely or not at all.
const SECTOR_BYTES: usize = 512;
/// This many zeros at the end of a record suggest that its end, and any later record, is missing.
const WIPED_BYTES: usize = 16;
const ZERO_PAGES: usize = 32;
static ZERO_PAGE: [u8; 4_096] = [0; 4_096];

/// A segment's row in the manifest.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Row {
    salt: u64,
    start: Position,
    /// The sparse index.
    marks: Vec<Position>,
    /// Everything before it is synced. The newest segment may have further records.
    end: Position,
    /// It takes no more records, and any after `end` have been truncated.
    is_closed: bool,
}

/// What a write records besides its entries.
#[derive(Clone, Copy, Default)]
pub(super) struct Stamp {
    pub epoch: u64,
    pub committed: Option<LogId>,
}

/// A clone sees the records that the segment had at that time.
#[derive(Clone)]
pub(super) struct Segment {
    dir: Arc<LogDir>,
    pub number: u64,
    pub row: Row,
    pub file: Arc<dyn Page>,
    /// The length of the file, with its zeros.
    size: u64,
}

impl Segment {
    /// An empty file with a durable name, for the entries from `index` on. `space` decides whether to wait for room.
    pub(super) fn create(
        dir: &Arc<LogDir>,
        number: u64,
        (index, before): (u64, Hash),
        space: &DiskSpace,
    ) -> io::Result<Self> {
        let file = space.patiently(|| dir.folder.open(&segment_name(number)))?;
        if file.size()? > 0 {
            file.clear()?;
        }
        file.sync()?;
        dir.sync_names(space)?;
        let start = Position {
            index,
            offset: 0,
            before,
        };
        let row = Row {
            // No header begins with a zero byte, even after one wrong bit. Recovery takes zeros for unwritten space.
            salt: u64::from_be_bytes(random_bytes().as_chunks().0[0]) | 3 << 62,
            start,
            marks: Vec::new(),
            end: start,
            is_closed: false,
        };
        Ok(Self {
            dir: Arc::clone(dir),
            number,
            row,
            file: file.into(),
            size: 0,
        })
    }

    /// A missing file is created.
    pub(super) fn open(dir: &Arc<LogDir>, number: u64, row: Row) -> io::Result<Self> {
        let file: Arc<dyn Page> = dir.folder.open(&segment_name(number))?.into();
        let (dir, size) = (Arc::clone(dir), file.size()?);
        Ok(Self {
            dir,
            number,
            row,
            file,
            size,
        })
    }

    pub(super) fn check_length(&self) -> io::Result<()> {
        let (size, len) = (self.size, self.bytes());
        match size < len {
            true => Err(self.damaged(format!("expected at least {len} bytes, found {size}"))),
            false => Ok(()),
        }
    }

    pub(super) fn indexes(&self) -> Range<u64> {
        self.row.start.index..self.row.end.index
    }

    /// The size of its records.
    pub(super) fn bytes(&self) -> u64 {
        self.row.end.offset
    }

    /// The index of the next entry, and the chain hash before it.
    pub(super) fn end(&self) -> (u64, Hash) {
        (self.row.end.index, self.row.end.before)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.row.is_closed
    }

    /// Whether it has room for the entry with this index and previous hash.
    pub(super) fn accepts(&self, next: (u64, Hash)) -> bool {
        !self.is_closed() && self.end() == next && self.bytes() < self.dir.options.segment_bytes
    }

    /// One write and one sync. The records must continue the segment.
    pub(super) fn append(
        &mut self,
        records: &[&Record],
        stamp: Stamp,
        space: &DiskSpace,
    ) -> io::Result<()> {
        // A start ignores whatever follows the end of a closed segment.
        assert!(!self.is_closed(), "an append to a closed segment");
        let (synced, mut row) = (self.bytes(), self.row.clone());
        let mut headers = Vec::with_capacity(records.len());
        for record in records {
            if record.id.index != row.end.index {
                return Err(io::Error::other(format!(
                    "entry {} leaves a gap",
                    record.id
                )));
            }
            let header = Header {
                salt: row.salt,
                len: record.bytes.len() as u64,
                synced,
                epoch: stamp.epoch,
                committed: committed_within(stamp.committed, Some(record.id)),
                hash: record.hash,
            };
            headers.push(header.encode(row.end.offset));
            row.push(&header);
        }
        let pairs = headers.iter().zip(records);
        let parts = pairs.flat_map(|(header, record)| [&header[..], &record.bytes[..]]);
        let mut parts = Vec::from_iter(parts.map(IoSlice::new));
        let mut end = row.end.offset;
        if end > self.size && end - synced <= SMALL_WRITE_BYTES {
            let room = to_usize(self.dir.options.segment_bytes.saturating_sub(end));
            let pages = ZERO_PAGES.min(room.div_ceil(ZERO_PAGE.len()));
            parts.extend(std::iter::repeat_n(IoSlice::new(&ZERO_PAGE), pages));
            end += (pages * ZERO_PAGE.len()) as u64;
        }
        space.patiently(|| self.file.put_all(synced, &parts))?;
        // A failed sync is never repeated, because the kernel may have dropped the data.
        self.file.sync_data()?;
        let [from, to] = [synced, row.end.offset].map(|it| it / CACHED_BYTES * CACHED_BYTES);
        if from < to {
            self.file.uncache(from, to - from);
        }
        (self.row, self.size) = (row, self.size.max(end));
        Ok(())
    }

    /// Its verified records among `indexes`. Stop at the first error.
    pub(super) fn records(
        &self,
        indexes: Range<u64>,
    ) -> io::Result<impl Iterator<Item = io::Result<Record>>> {
        let mut cursor = self.seek(indexes.start)?;
        let indexes = cursor.position.index..indexes.end.min(self.row.end.index);
        Ok(indexes.map(move |_| Ok(cursor.record()?.map_err(|why| self.damaged(why))?.1)))
    }

    /// The chain hash before the entry at `index`, and the size of the records from there on.
    pub(super) fn suffix(&self, index: u64) -> io::Result<(Hash, u64)> {
        let position = self.seek(index)?.position;
        Ok((position.before, self.bytes() - position.offset))
    }

    /// Ends the segment for good before `index`. Only its row changes.
    pub(super) fn close_at(&mut self, index: u64) -> io::Result<()> {
        self.row.end = self.seek(index)?.position;
        self.row.marks.retain(|mark| mark.index < index);
        self.row.is_closed = true;
        Ok(())
    }

    fn seek(&self, index: u64) -> io::Result<Cursor<'_>> {
        let Row {
            salt,
            start,
            marks,
            end,
            ..
        } = &self.row;
        let mark = marks.iter().chain([end]).rfind(|mark| mark.index <= index);
        let mut cursor = Cursor::new(&*self.file, *salt, *mark.unwrap_or(start), end.offset);
        while cursor.position.index < index.min(end.index) {
            // Damage to an earlier entry must not stop a truncation or a purge.
            if let Err(why) = cursor.skip()?
                && !(cursor.skip_damage()? && cursor.position.index <= index)
            {
                return Err(self.damaged(why));
            }
        }
        Ok(cursor)
    }

    /// Adopts the records that were written after the manifest's transaction `epoch`, and removes a torn write.
    /// Returns their commit index.
    pub(super) fn recover(&mut self, epoch: u64) -> io::Result<Option<LogId>> {
        if self.is_closed() || self.size <= self.bytes() {
            return Ok(None);
        }
        let mut cursor = Cursor::new(&*self.file, self.row.salt, self.row.end, self.size);
        let (mut committed, mut synced) = (None, self.bytes());
        let invalid = loop {
            match cursor.record()? {
                Ok((header, _)) => {
                    check_epoch(&self.dir, self.number, &header, epoch)?;
                    committed = committed.max(header.committed);
                    synced = header.synced.min(self.bytes());
                    self.row.push(&header);
                }
                Err(why) => break why,
            }
        };
        if !self.is_torn(epoch)? {
            return Err(self.damaged(invalid));
        }
        self.size = self.bytes();
        self.file.set_len(self.size)?;
        // The last write may be only in the page cache. If its sync has failed, those pages even count as clean.
        let mut last_write = vec![0; to_usize(self.size - synced)];
        self.file.get(synced, &mut last_write)?;
        self.file.put(synced, &last_write)?;
        self.file.sync()?;
        Ok(committed)
    }

    /// Whether the invalid record at the end may be from a torn write. Only the newest write can be torn, so the header
    /// of a later write proves that the record had been synced.
    fn is_torn(&self, epoch: u64) -> io::Result<bool> {
        let (end, salt) = (self.bytes(), self.row.salt);
        let mut rest = vec![0; to_usize(self.size - end)];
        self.file.get(end, &mut rest)?;
        let pages = (0..)
            .step_by(ZERO_PAGE.len())
            .zip(rest.chunks(ZERO_PAGE.len()));
        let used = pages.filter(|(_, page)| !ZERO_PAGE.starts_with(page));
        for at in used.flat_map(|(at, page)| at..at + page.len()) {
            if (at == 0 || rest[at..].starts_with(&salt.to_be_bytes()))
                && let Some(header) = Header::parse(&rest[at..], end + at as u64)
            {
                if header.salt != salt || header.synced > end {
                    return Ok(false);
                }
                check_epoch(&self.dir, self.number, &header, epoch)?;
            }
        }
        Ok(lacks_bytes(&rest, end))
    }

    fn damaged(&self, what: String) -> io::Error {
        damaged(self.dir.path.join(segment_name(self.number)), what)
    }
}

impl Row {
    pub(super) fn first_index(&self) -> u64 {
        self.start.index
    }

    fn push(&mut self, header: &Header) {
        if self.end.offset >= self.marks.last().unwrap_or(&self.start).offset + MARK_BYTES {
            self.marks.push(self.end);
        }
        self.end.advance(header);
    }
}

/// Whether a part of the record at `offset` may never have reached the disk. `bytes` are the file from there on. They
/// then end early, or are zeros in a whole sector of the record, or from the record's end on. etcd's WAL also looks
/// for a sector of zeros.
fn lacks_bytes(bytes: &[u8], offset: u64) -> bool {
    // An entry may end in a few zeros of its own. So may a header, but then its entry follows.
    let (len, zeros) = Header::parse(bytes, offset).map_or((HEADER_LEN, 1), |it| {
        (to_usize(it.record_len()), WIPED_BYTES)
    });
    if bytes.len() < len {
        return true;
    }
    let is_zero = |part: &[u8]| ZERO_PAGE.starts_with(part);
    let first_len = SECTOR_BYTES - to_usize(offset % SECTOR_BYTES as u64);
    let (first, others) = bytes.split_at(first_len.min(bytes.len()));
    let count = len.saturating_sub(first_len).div_ceil(SECTOR_BYTES);
    is_zero(first)
        || others.chunks(SECTOR_BYTES).take(count).any(is_zero)
        || bytes[len - zeros..].chunks(ZERO_PAGE.len()).all(is_zero)
}

/// Checks that a file which the manifest does not list is a leftover, and not newer than the manifest.
pub(super) fn check_unlisted(dir: &LogDir, number: u64, epoch: u64) -> io::Result<()> {
    let file = dir.folder.open(&segment_name(number))?;
    let mut bytes = vec![0; HEADER_LEN.min(to_usize(file.size()?))];
    file.get(0, &mut bytes)?;
    Header::parse(&bytes, 0).map_or(Ok(()), |header| check_epoch(dir, number, &header, epoch))
}

/// After a crash, redb silently goes back one transaction if the newest is damaged.
fn check_epoch(dir: &LogDir, number: u64, header: &Header, epoch: u64) -> io::Result<()> {
    if header.epoch <= epoch {
        return Ok(());
    }
    let (name, found) = (segment_name(number), header.epoch);
    let what = format!("{name} follows transaction {found}, which this file lacks");
    Err(damaged(dir.path.join(FILE), what))
}
