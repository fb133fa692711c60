//! Finds the gaps of a segment, and copies it with its gaps filled. The damaged file is never written to: a torn write
//! could harm the records in the same sector, and a file system with checksums cannot change part of a bad block.

use super::cursor::Position;
use super::gap::Gap;
use super::scan::{Found, Span, chained, verified};
use super::{HEADER_LEN, Header, Row, Segment, WIPED_BYTES, check_epoch};
use crate::format::record::Record;
use crate::storage::space::DiskSpace;
use crate::util::to_usize;
use std::io;
use synod_wire::Hash;

/// A segment that has to be written again. It has no gap if its file is damaged only where no entry is needed.
pub struct DamagedSegment {
    pub(crate) number: u64,
    pub(crate) gaps: Vec<Gap>,
}

impl DamagedSegment {
    /// Whether a copy would be better than the file.
    pub(crate) fn is_improved(&self) -> bool {
        self.gaps.is_empty() || self.gaps.iter().any(Gap::is_filled)
    }
}

impl Row {
    /// The ranges between the positions that the manifest records.
    fn spans(&self) -> Vec<[Position; 2]> {
        let starts = [&self.start].into_iter().chain(&self.marks);
        let ends = self.marks.iter().chain([&self.end]);
        starts
            .zip(ends)
            .map(|(start, end)| [*start, *end])
            .collect()
    }
}

impl Segment {
    /// Reads all records from `first` on, which is the log's first index and the chain hash before it.
    pub(crate) fn find_damage(
        &self,
        first: (u64, Hash),
        is_named: bool,
    ) -> io::Result<Option<DamagedSegment>> {
        let (number, mut gaps) = (self.number, Vec::new());
        let mut is_damaged = !is_named || self.file.size()? < self.bytes();
        for ends in self.row.spans() {
            let span = Span::read(&*self.file, ends[0].offset..ends[1].offset)?;
            is_damaged |= span.has_unreadable_block;
            gaps.extend(span.gaps(self.row.salt, ends, first));
        }
        Ok((is_damaged || !gaps.is_empty()).then_some(DamagedSegment { number, gaps }))
    }

    /// Some intact records from this index and previous hash on, whatever is damaged before them.
    pub(crate) fn read_past_damage(&self, next: (u64, Hash)) -> io::Result<Vec<Record>> {
        let Some([start, end]) = self.row.spans().into_iter().find(|it| next.0 < it[1].index)
        else {
            return Ok(Vec::new());
        };
        let span = Span::read(&*self.file, start.offset..end.offset)?;
        Ok(chained(
            &span.records(Some(self.row.salt)),
            next,
            usize::MAX,
        ))
    }

    /// A synced copy with the same salt and offsets. Gaps that are not filled keep their bytes.
    pub(crate) fn repaired(
        &self,
        number: u64,
        gaps: &[Gap],
        first: (u64, Hash),
        epoch: u64,
    ) -> io::Result<Self> {
        self.dir.check_space(self.bytes())?;
        let mut copy = Self::create(&self.dir, number, first, &DiskSpace::default())?;
        (copy.row, copy.size) = (self.row.clone(), self.bytes());
        for ends @ [start, end] in self.row.spans() {
            let mut span = Span::read(&*self.file, start.offset..end.offset)?;
            let (mut bytes, mut live) = (Vec::from(span.bytes), ends);
            // A truncation may have cut a gap since it was found.
            let is_inside =
                |it: &&Gap| start.offset <= it.start.offset && it.end.offset <= end.offset;
            for gap in gaps.iter().filter(|it| it.is_filled()).filter(is_inside) {
                let offset = gap.end.offset - gap.filled_bytes;
                let records = self.encode(gap, offset, epoch);
                bytes[to_usize(offset - start.offset)..][..records.len()].copy_from_slice(&records);
                if offset > gap.start.offset {
                    // Reads must not begin among the purged records, which stay damaged.
                    live[0] = Position {
                        offset,
                        ..gap.start
                    };
                    copy.row.marks.push(live[0]);
                }
            }
            copy.file.put(start.offset, &bytes)?;
            span.bytes = bytes
                .split_off(to_usize(live[0].offset - start.offset))
                .into();
            span.offset = live[0].offset;
            if span.has_unreadable_block && !span.gaps(self.row.salt, live, first).is_empty() {
                // The block may become readable again, and may be the last copy.
                return Err(self.damaged("no peer has supplied an unreadable block".to_owned()));
            }
        }
        copy.row.marks.sort_by_key(|mark| mark.index);
        copy.file.sync()?;
        Ok(copy)
    }

    fn encode(&self, gap: &Gap, offset: u64, epoch: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for record in &gap.records {
            let header = Header {
                salt: self.row.salt,
                len: record.bytes.len() as u64,
                synced: offset,
                epoch,
                committed: None,
                hash: record.hash,
            };
            bytes.extend(header.encode(offset + bytes.len() as u64));
            bytes.extend_from_slice(&record.bytes);
        }
        bytes
    }

    /// Whether damage reaches past the recorded length of the newest segment, where acknowledged entries may have been.
    pub(crate) fn may_have_lost_its_end(&self) -> io::Result<bool> {
        let (end, salt) = (self.row.end, self.row.salt);
        if self.is_closed() || self.size < end.offset {
            return Ok(!self.is_closed());
        }
        let start = *self.row.marks.last().unwrap_or(&self.row.start);
        let recorded = Span::read(&*self.file, start.offset..end.offset)?;
        let after = Span::read(&*self.file, end.offset..self.size)?;
        let gaps = recorded.gaps(salt, [start, end], (start.index, start.before));
        let is_last_damaged = gaps
            .last()
            .is_some_and(|it| it.end.index == end.index && !it.is_filled());
        let is_overwritten = after.bytes.iter().any(|it| *it != 0);
        // Other records of the write that begins at the end prove nothing: it may pass for torn, and be cut off.
        let continues =
            |it: &Found| it.header.synced > end.offset || it.after(end.before).is_some();
        Ok(is_last_damaged && is_overwritten && !after.records(Some(salt)).iter().any(continues))
    }

    /// Whether zeros have replaced the end of the last record, and perhaps later records. An entry may itself end in
    /// zeros, which shows only once its gap is filled.
    pub(crate) fn is_end_wiped(&self, gap: &Gap) -> io::Result<bool> {
        if self.is_closed() || gap.indexes().end != self.indexes().end {
            return Ok(false);
        }
        let last = gap.records.last().filter(|_| gap.is_filled());
        let own_zeros = last.map_or(0, |it| {
            it.bytes.iter().rev().take_while(|it| **it == 0).count()
        });
        let start = self
            .bytes()
            .saturating_sub(WIPED_BYTES.max(own_zeros + 1) as u64);
        Ok(Span::read(&*self.file, start..self.bytes())?
            .bytes
            .iter()
            .all(|it| *it == 0))
    }

    /// Adopts the invalid record after the end as a gap. It must not be from a torn write. Returns false if the
    /// records after it cannot be placed.
    pub(crate) fn adopt_gap(&mut self, epoch: u64) -> io::Result<bool> {
        let span = Span::read(&*self.file, self.bytes()..self.size)?;
        let found = span.records(Some(self.row.salt));
        let Some(next) = found.first().filter(|_| !span.has_unreadable_block) else {
            return Ok(false);
        };
        (found.iter()).try_for_each(|it| check_epoch(&self.dir, self.number, &it.header, epoch))?;
        if next.offset == self.bytes() {
            self.row.push(&next.header);
            return Ok(true);
        }
        // The id of a single record cannot be verified yet. With a wrong one, no entries fit the gap.
        let most = self.row.end.index + (next.offset - self.bytes()) / HEADER_LEN as u64;
        let id = next
            .id()
            .filter(|id| (self.row.end.index + 1..=most).contains(&id.index));
        let guess = id.map(|id| Position {
            index: id.index + 1,
            offset: next.end(),
            before: next.header.hash,
        });
        let end = found.windows(2).find_map(verified).or(guess);
        self.row.end = end.unwrap_or(self.row.end);
        Ok(end.is_some())
    }
}
