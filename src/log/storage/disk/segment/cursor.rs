//! Reads and verifies the records of one segment, in order.

use super::header::{HEADER_LEN, Header};
use crate::format::record::Record;
use crate::format::types::LogId;
use crate::storage::folder::Page;
use crate::util::to_usize;
use std::io;
use synod_wire::Hash;

const READ_AHEAD_BYTES: u64 = 16 << 10;
/// Two numbers of up to ten bytes.
const LOG_ID_LEN_MAX: u64 = 20;

/// The outer error is the disk's. The inner one says which bytes are invalid.
pub(super) type Checked<T> = io::Result<Result<T, String>>;

/// The start of a record.
#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(super) struct Position {
    pub index: u64,
    pub offset: u64,
    /// The chain hash of the previous entry.
    pub before: Hash,
}

impl Position {
    pub(super) fn advance(&mut self, header: &Header) {
        self.index += 1;
        self.offset += header.record_len();
        self.before = header.hash;
    }
}

pub(super) struct Cursor<'a> {
    file: &'a dyn Page,
    salt: u64,
    pub position: Position,
    /// Nothing is read from this offset on.
    limit: u64,
    buffer: Vec<u8>,
    buffer_offset: u64,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(file: &'a dyn Page, salt: u64, position: Position, limit: u64) -> Self {
        Self {
            file,
            salt,
            position,
            limit,
            buffer: Vec::new(),
            buffer_offset: 0,
        }
    }

    /// Passes a record without reading its entry.
    pub(super) fn skip(&mut self) -> Checked<()> {
        Ok(self.header()?.map(|header| self.position.advance(&header)))
    }

    /// Moves from an unreadable header to the next record that can be verified. That is the second one after it, because
    /// a record is checked against the hash in the previous header. Returns whether there is such a record.
    pub(super) fn skip_damage(&mut self) -> io::Result<bool> {
        let (salt, limit) = (self.salt, self.limit);
        for offset in self.position.offset + 1..limit {
            let bytes = self.bytes(offset, HEADER_LEN as u64 + LOG_ID_LEN_MAX)?;
            if bytes.starts_with(&salt.to_be_bytes())
                && let Some(header) = Header::parse(bytes, offset)
                && header.record_len() < limit - offset
                && let Ok(id) = postcard::from_bytes::<LogId>(&bytes[HEADER_LEN..])
            {
                let next = Position {
                    index: id.index.saturating_add(1),
                    offset: offset + header.record_len(),
                    before: header.hash,
                };
                if Cursor::new(self.file, salt, next, limit).record()?.is_ok() {
                    self.position = next;
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub(super) fn record(&mut self) -> Checked<(Header, Record)> {
        let header = match self.header()? {
            Ok(header) => header,
            Err(why) => return Ok(Err(why)),
        };
        let Position {
            index,
            offset,
            before,
        } = self.position;
        let offset = offset + HEADER_LEN as u64;
        let bytes = self.bytes(offset, header.len)?;
        let id = postcard::from_bytes::<LogId>(bytes).ok();
        let record = id.map(|id| Record::new(before, id, bytes.to_vec().into()));
        let Some(record) = record.filter(|it| it.hash == header.hash && it.id.index == index)
        else {
            return Ok(Err(self.invalid(
                offset,
                header.len,
                "does not match its chain hash",
            )));
        };
        self.position.advance(&header);
        Ok(Ok((header, record)))
    }

    fn header(&mut self) -> Checked<Header> {
        let (offset, len) = (self.position.offset, HEADER_LEN as u64);
        let what = match Header::parse(self.bytes(offset, len)?, offset) {
            None => "has an unreadable header",
            Some(header) if header.salt != self.salt => "belongs to another segment",
            Some(header) if header.record_len() > self.limit - offset => "is cut short",
            Some(header) => return Ok(Ok(header)),
        };
        Ok(Err(self.invalid(offset, len, what)))
    }

    fn invalid(&self, offset: u64, len: u64, what: &str) -> String {
        let (last, entry) = (offset + len - 1, self.position.index + 1);
        format!("bytes {offset} to {last}: entry {entry} {what}")
    }

    /// Returns fewer bytes at the limit. Offsets must not decrease.
    fn bytes(&mut self, offset: u64, len: u64) -> io::Result<&[u8]> {
        let left = self.limit - offset;
        let len = len.min(left);
        if offset + len > self.buffer_offset + self.buffer.len() as u64 {
            self.buffer = vec![0; to_usize(len.max(READ_AHEAD_BYTES).min(left))];
            self.buffer_offset = offset;
            self.file.get(offset, &mut self.buffer)?;
        }
        Ok(&self.buffer[to_usize(offset - self.buffer_offset)..][..to_usize(len)])
    }
}
