//! The stored form of operations. A chunk holds those of consecutive entries, and its head is a sparse index: the
//! range of its entries, and the range of each series. Nothing in it is trusted until it matches a Merkle leaf.

use super::recorder::{Recorded, Serials};
use crate::format::extend;
use synod_proof::{EntryLeaf, Series};
use synod_wire::bytes::{BadBytes, Reader, Writer};

const MAGIC: [u8; 8] = *b"synodop1";
pub(super) const HEAD_LEN: usize = 40;

/// What a reader looks for.
#[derive(Clone, Copy)]
pub(super) enum Query {
    Index(u64),
    Serial(Series, u64),
}

/// What precedes a chunk's [`Serials`] and its body.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub first: u64,
    pub last: u64,
    pub serials_len: u64,
    pub body_len: u64,
}

impl Head {
    pub(super) fn parse(bytes: &[u8; HEAD_LEN]) -> Option<Self> {
        let mut input = Reader::new(bytes.strip_prefix(&MAGIC)?);
        let head = Self {
            first: input.u64("first").ok()?,
            last: input.u64("last").ok()?,
            serials_len: input.u64("serials").ok()?,
            body_len: input.u64("body").ok()?,
        };
        (head.first <= head.last).then_some(head)
    }

    /// The length of the whole chunk.
    pub(super) fn chunk_len(&self) -> u64 {
        let rest = self.serials_len.saturating_add(self.body_len);
        rest.saturating_add(HEAD_LEN as u64)
    }
}

/// A chunk in memory.
#[derive(Default)]
pub(super) struct Chunk {
    first: u64,
    last: u64,
    serials: Serials,
    /// For each entry that has operations: the fields of its leaf, the length of its operations, and those.
    pub body: Vec<u8>,
}

impl Chunk {
    pub(super) fn push(&mut self, entry: &Recorded) {
        let leaf = &entry.leaf;
        if self.body.is_empty() {
            self.first = leaf.index;
        }
        self.last = leaf.index;
        self.serials.merge(&entry.serials);
        let out = Writer::from(std::mem::take(&mut self.body));
        let out = out.u64(leaf.index).u64(leaf.time_ms).u64(leaf.operations);
        let out = out.fixed(&leaf.entry_hash.0).fixed(&leaf.operations_root.0);
        self.body = out.u64(entry.bytes.len() as u64).fixed(&entry.bytes).done();
    }

    pub(super) fn covers(&self, query: Query) -> bool {
        match query {
            Query::Index(index) => {
                !self.body.is_empty() && (self.first..=self.last).contains(&index)
            }
            Query::Serial(series, serial) => self.serials.covers(series, serial),
        }
    }

    /// Its head, and the bytes that precede its body.
    pub(super) fn prefix(&self) -> (Head, Vec<u8>) {
        let serials = extend(Vec::new(), &self.serials);
        let head = Head {
            first: self.first,
            last: self.last,
            serials_len: serials.len() as u64,
            body_len: self.body.len() as u64,
        };
        let out = Writer::new().fixed(&MAGIC).u64(head.first).u64(head.last);
        let out = out.u64(head.serials_len).u64(head.body_len);
        (head, out.fixed(&serials).done())
    }
}

/// The leaf and the operations of each entry in a body. It ends early if the bytes are malformed.
pub(super) fn entries(body: &[u8]) -> impl Iterator<Item = (EntryLeaf, &[u8])> {
    let mut input = Reader::new(body);
    std::iter::from_fn(move || read_entry(&mut input).ok())
}

fn read_entry<'a>(input: &mut Reader<'a>) -> Result<(EntryLeaf, &'a [u8]), BadBytes> {
    let leaf = EntryLeaf {
        index: input.u64("index")?,
        time_ms: input.u64("time")?,
        operations: input.u64("count")?,
        entry_hash: input.hash("entry hash")?,
        operations_root: input.hash("root")?,
    };
    let len = crate::util::to_usize(input.u64("length")?);
    Ok((leaf, input.take("operations", len)?))
}
