//! Reads a part of a segment that may have any damage, and finds the records that are left in it.

use super::cursor::Position;
use super::gap::Gap;
use super::header::{HEADER_LEN, Header};
use crate::format::record::Record;
use crate::format::types::LogId;
use crate::storage::damage::is_damage;
use crate::storage::folder::Page;
use crate::util::to_usize;
use bytes::Bytes;
use std::io;
use std::ops::Range;
use synod_wire::Hash;

/// An unreadable block costs the records in this many bytes.
const BLOCK_BYTES: u64 = 64 << 10;

/// A range of a file. Unreadable blocks and bytes after the file's end are zeros.
pub(crate) struct Span {
    pub offset: u64,
    pub bytes: Bytes,
    pub has_unreadable_block: bool,
}

/// A valid header, and the entry after it, which may be damaged.
pub(crate) struct Found {
    pub offset: u64,
    pub header: Header,
    pub entry: Bytes,
}

impl Found {
    pub(crate) fn id(&self) -> Option<LogId> {
        postcard::from_bytes(&self.entry).ok()
    }

    pub(super) fn end(&self) -> u64 {
        self.offset + self.header.record_len()
    }

    /// The record, if it is intact and follows this chain hash.
    pub(crate) fn after(&self, before: Hash) -> Option<Record> {
        let record = Record::new(before, self.id()?, self.entry.clone());
        (record.hash == self.header.hash).then_some(record)
    }
}

impl Span {
    /// A file system with checksums fails to read a damaged block. Any other error may pass, so it is returned.
    pub(crate) fn read(file: &dyn Page, range: Range<u64>) -> io::Result<Self> {
        let mut bytes = vec![0; to_usize(range.end - range.start)];
        let (mut at, end, mut has_unreadable_block) =
            (range.start, range.end.min(file.size()?), false);
        while at < end {
            let next = (at + 1).next_multiple_of(BLOCK_BYTES).min(end);
            match file.get(
                at,
                &mut bytes[to_usize(at - range.start)..to_usize(next - range.start)],
            ) {
                Err(why) if !is_damage(&why) => return Err(why),
                read => has_unreadable_block |= read.is_err(),
            }
            at = next;
        }
        Ok(Self {
            offset: range.start,
            bytes: bytes.into(),
            has_unreadable_block,
        })
    }

    /// The records with a valid header. Without a `salt`, the first header decides it.
    pub(crate) fn records(&self, mut salt: Option<u64>) -> Vec<Found> {
        let (mut at, mut found) = (0, Vec::new());
        while at < self.bytes.len() {
            let (rest, offset) = (&self.bytes[at..], self.offset + at as u64);
            if rest[0] != 0
                && salt.is_none_or(|it| rest.starts_with(&it.to_be_bytes()))
                && let Some(header) = Header::parse(rest, offset)
                && header.record_len() <= rest.len() as u64
            {
                let end = at + to_usize(header.record_len());
                let entry = self.bytes.slice(at + HEADER_LEN..end);
                (at, salt) = (end, Some(header.salt));
                found.push(Found {
                    offset,
                    header,
                    entry,
                });
            } else {
                at += 1;
            }
        }
        found
    }

    /// The gaps between the span's two ends. `first` is the log's first index, and the chain hash before it.
    pub(super) fn gaps(
        &self,
        salt: u64,
        [mut at, end]: [Position; 2],
        first: (u64, Hash),
    ) -> Vec<Gap> {
        let (found, mut gaps) = (self.records(Some(salt)), Vec::new());
        if end.index <= first.0 {
            return gaps;
        }
        let mut rest = &found[..];
        while at.index < first.0 && rest.first().is_some_and(|it| it.offset == at.offset) {
            at.advance(&rest[0].header);
            rest = &rest[1..];
        }
        if at.index <= first.0 {
            (at.index, at.before) = first;
        }
        while at.index < end.index {
            if let Some(next) = rest.first().filter(|it| it.offset == at.offset)
                && next.after(at.before).is_some()
            {
                at.advance(&next.header);
                rest = &rest[1..];
                continue;
            }
            let is_later = |it: &Position| it.index > at.index;
            let resumed = rest
                .windows(2)
                .filter_map(verified)
                .find(is_later)
                .unwrap_or(end);
            let (inside, after) =
                rest.split_at(rest.partition_point(|it| it.offset < resumed.offset));
            gaps.push(self.gap(at, resumed, inside));
            (at, rest) = (resumed, after);
        }
        gaps
    }

    /// The gap is filled at once if only a header is damaged.
    fn gap(&self, start: Position, end: Position, inside: &[Found]) -> Gap {
        let stored = inside
            .iter()
            .map(|it| (Bytes::copy_from_slice(&it.entry), it.header.hash));
        let mut gap = Gap {
            start,
            end,
            stored: stored.collect(),
            records: Vec::new(),
            filled_bytes: 0,
        };
        let next_header = inside.first().map_or(end.offset, |it| it.offset);
        let entry =
            to_usize(start.offset - self.offset) + HEADER_LEN..to_usize(next_header - self.offset);
        let mut guess = gap.clone();
        guess.extend(self.bytes.get(entry).map(Bytes::copy_from_slice));
        gap.extend([]);
        if guess.is_filled() { guess } else { gap }
    }
}

/// The position of the second record, if it follows the hash in the first one's header.
pub(super) fn verified(pair: &[Found]) -> Option<Position> {
    let before = pair[0].header.hash;
    let index = pair[1].after(before)?.id.index;
    Some(Position {
        index,
        offset: pair[1].offset,
        before,
    })
}

/// The intact records that continue from this index and previous hash. It stops after more than `bytes_max`.
pub(crate) fn chained(found: &[Found], mut next: (u64, Hash), bytes_max: usize) -> Vec<Record> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    for stored in found {
        if bytes <= bytes_max
            && stored.id().is_some_and(|id| id.index == next.0)
            && let Some(record) = stored.after(next.1)
        {
            (next, bytes) = ((next.0 + 1, record.hash), bytes + record.bytes.len());
            records.push(record);
        }
    }
    records
}
