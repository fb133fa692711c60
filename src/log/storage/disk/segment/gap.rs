//! A run of unreadable records, and the entries that replace it. The chain hashes on both sides are known, so entries
//! from any source can be checked.

use super::cursor::Position;
use super::header::HEADER_LEN;
use crate::format::record::Record;
use crate::format::types::LogId;
use bytes::Bytes;
use std::io;
use std::ops::Range;
use synod_wire::Hash;

/// A gap, with the entries that it has so far. Only [`Self::is_filled`] shows that they are the right ones.
#[derive(Clone)]
pub(crate) struct Gap {
    /// Its offset is only a lower bound if the damage begins among purged entries.
    pub(super) start: Position,
    pub(super) end: Position,
    /// The entries in the gap that have a valid header, with its hash. Each may lack only the hash before it.
    pub(super) stored: Vec<(Bytes, Hash)>,
    pub(super) records: Vec<Record>,
    /// The size of `records`, with their headers.
    pub(super) filled_bytes: u64,
}

impl Gap {
    /// A gap whose place in a file is unknown. Each end is an index and the chain hash before it.
    pub(crate) fn between(
        ends: [(u64, Hash); 2],
        bytes_max: u64,
        stored: Vec<(Bytes, Hash)>,
    ) -> Self {
        let at = |(index, before), offset| Position {
            index,
            offset,
            before,
        };
        Self {
            start: at(ends[0], 0),
            end: at(ends[1], bytes_max),
            stored,
            records: Vec::new(),
            filled_bytes: 0,
        }
    }

    /// The entries of a gap that is filled.
    pub(crate) fn verified_records(&self) -> &[Record] {
        if self.is_filled() { &self.records } else { &[] }
    }

    pub(crate) fn indexes(&self) -> Range<u64> {
        self.start.index..self.end.index
    }

    /// The index of the next entry, and the chain hash before it.
    pub(crate) fn next(&self) -> (u64, Hash) {
        let after = |last: &Record| (last.id.index + 1, last.hash);
        (self.records.last()).map_or((self.start.index, self.start.before), after)
    }

    /// The most bytes that the remaining records can have.
    pub(crate) fn missing_bytes(&self) -> u64 {
        self.end.offset - self.start.offset - self.filled_bytes
    }

    pub(crate) fn is_filled(&self) -> bool {
        self.next() == (self.end.index, self.end.before)
    }

    /// Adds those of the entries that fit, and then the stored ones that follow them. Returns whether it added any.
    pub(crate) fn extend(&mut self, entries: impl IntoIterator<Item = Bytes>) -> bool {
        let count = self.records.len();
        for bytes in entries {
            // A stored entry comes first. It may be uncommitted, so that the source has another at its index.
            if self.next_stored().is_some_and(|it| it.bytes != bytes) {
                break;
            }
            match self.record(bytes) {
                Some(record) => self.push(record),
                None => break,
            }
        }
        while let Some(record) = self.next_stored() {
            self.push(record);
        }
        self.records.len() > count
    }

    /// Adds this node's copies in memory to the stored entries.
    pub(crate) fn offer(&mut self, records: Vec<Record>) {
        self.stored
            .extend(records.into_iter().map(|it| (it.bytes, it.hash)));
        self.extend([]);
    }

    fn next_stored(&self) -> Option<Record> {
        let mut stored = self.stored.iter();
        stored.find_map(|(bytes, hash)| self.record(bytes.clone()).filter(|it| it.hash == *hash))
    }

    fn record(&self, bytes: Bytes) -> Option<Record> {
        let ((index, before), id) = (self.next(), postcard::from_bytes::<LogId>(&bytes).ok()?);
        let fits =
            index < self.end.index && (HEADER_LEN + bytes.len()) as u64 <= self.missing_bytes();
        (fits && id.index == index).then(|| Record::new(before, id, bytes))
    }

    fn push(&mut self, record: Record) {
        self.filled_bytes += (HEADER_LEN + record.bytes.len()) as u64;
        self.records.push(record);
    }
}

/// The entry up to which a purge removes as much of these ascending gaps as the snapshot covers. `read` gives an
/// entry's id and chain hash.
pub(crate) fn purge_point(
    gaps: &[Range<u64>],
    snapshot: Option<(LogId, Hash)>,
    read: impl Fn(u64) -> io::Result<Option<(LogId, Hash)>>,
) -> Option<(LogId, Hash)> {
    let last = snapshot?.0.index;
    let end = gaps.iter().rfind(|it| it.start <= last)?.end;
    (end <= last)
        .then(|| read(end).ok()?)
        .flatten()
        .or(snapshot)
}
